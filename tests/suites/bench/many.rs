//! Measures the memory and time of one node with many downloads at once.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, thread};

use clap::ValueEnum;
use dfnode_node::limits::ByteSize;
use dfnode_tests::binary::dfnode_path;
use dfnode_tests::cluster::{Cluster, Node, Options};
use dfnode_tests::files::noise;
use dfnode_tests::lab::{Job, Lab, Process, Shape, run_all};
use dfnode_tests::servers::origin::Origin;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::figures::{Report, float, length, median};

/// The options of this benchmark.
#[derive(clap::Args)]
pub(crate) struct Plan {
    /// The number of downloads, each of another URL.
    #[arg(long, default_value_t = 250, value_parser = clap::value_parser!(u32).range(1..))]
    downloads: u32,
    /// The size of each file.
    #[arg(long, default_value = "10MiB")]
    file: ByteSize,
    /// How the files are downloaded.
    #[arg(long, value_enum, default_value_t = Way::Get)]
    way: Way,
    /// The number of further downloads that begin first, the same way, and whose callers stop reading.
    #[arg(long, default_value_t = 0)]
    stalled: u32,
    /// Another build of dfnode, which is measured in turn with this one.
    #[arg(long, value_name = "PATH")]
    other_program: Option<PathBuf>,
    /// The number of runs; the median time and the highest memory are shown.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Way {
    /// `dfnode get`, from the source into the cache.
    Get,
    /// `dfnode get` of files that a neighbour holds.
    Peer,
    /// `dfnode get --source-only`.
    Direct,
    /// curl through the proxy, which shares the files.
    Proxy,
    /// curl through the proxy, which only relays them.
    Relay,
}

const TIMEOUT: Duration = Duration::from_mins(10);
/// The interval between the starts of stalled downloads, so that each fills its buffers before the next comes.
const STALL_INTERVAL: Duration = Duration::from_millis(20);
const MIB: f64 = 1024.0 * 1024.0;

/// One run's time, and the node's CPU time and peak memory.
struct Run {
    seconds: f64,
    cpu: f64,
    peak_mib: f64,
}

/// The files come from nginx over an unshaped link, and each caller is a process.
pub(crate) fn measure(plan: &Plan) -> Report {
    // nginx and this program need descriptors for every download.
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(
        Resource::Nofile,
        Rlimit {
            current: maximum,
            maximum,
        },
    )
    .unwrap();
    let mut programs = vec![("dfnode", Path::new(dfnode_path()), Vec::new())];
    programs.extend(
        plan.other_program
            .as_deref()
            .map(|other| ("other program", other, Vec::new())),
    );
    for number in 1..=plan.runs {
        for (name, program, runs) in &mut programs {
            let run = run(plan, program);
            eprintln!(
                "run {number}: {name} {:.2} s, {:.2} CPU s, {:.0} MiB",
                run.seconds, run.cpu, run.peak_mib
            );
            runs.push(run);
        }
    }
    let title = format!(
        "{} downloads of {} at once ({:?}), {} stalled, {} runs",
        plan.downloads, plan.file, plan.way, plan.stalled, plan.runs
    );
    let mut report = Report::new(title, &["s", "node CPU s", "node peak RSS MiB"]);
    for (name, _, runs) in &programs {
        let middle = |pick: fn(&Run) -> f64| Some(median(runs.iter().map(pick).collect()));
        let peak = runs.iter().map(|run| run.peak_mib).reduce(f64::max);
        report.row(
            name,
            vec![middle(|run| run.seconds), middle(|run| run.cpu), peak],
        );
    }
    report
}

fn run(plan: &Plan, program: &Path) -> Run {
    let hosts = if plan.way == Way::Peer { 2 } else { 1 };
    let lab = Lab::new(hosts, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    let content = noise(1, length(plan.file));
    origin.publish("file", &content);
    let url = |number: u32| origin.url(&format!("file?number={number}"));
    let mut options = Options::default();
    if plan.way == Way::Proxy {
        options.run = vec!["--proxy-rule".to_owned(), "/file".to_owned()];
    }
    let mut cluster = Cluster::prepare(&lab, &options);
    (0..hosts).for_each(|place| cluster.node_mut(place).set_program(program));
    cluster.start_all();
    let download_all = |node: &Node<'_>| {
        let output = |number: u32| node.host().dir().join(format!("got-{number}"));
        let jobs = (0..plan.downloads).map(|number| {
            Job::new(caller(plan.way, node, &url(number), &output(number))).within(TIMEOUT)
        });
        rustix::fs::sync();
        let all = run_all(jobs.collect());
        for (number, done) in (0..).zip(&all) {
            done.expect_success("a download");
            assert!(
                fs::read(output(number)).unwrap() == content,
                "output {number} is wrong"
            );
            fs::remove_file(output(number)).unwrap();
        }
        let ended = all.iter().map(|done| done.ended).max().unwrap();
        ended - all.iter().map(|done| done.started).min().unwrap()
    };
    let (node, neighbours) = cluster.nodes().split_last().unwrap();
    for neighbour in neighbours {
        download_all(neighbour);
    }
    let stalled = (0..plan.stalled)
        .map(|number| stall(plan.way, node, &url(plan.downloads + number), number));
    let _stalled: Vec<_> = stalled.collect();
    let before = node.usage().cpu;
    let took = download_all(node);
    let usage = node.usage();
    Run {
        seconds: took.as_secs_f64(),
        cpu: usage.cpu.saturating_sub(before).as_secs_f64(),
        peak_mib: float(usage.peak_rss_bytes) / MIB,
    }
}

fn caller(way: Way, node: &Node<'_>, url: &str, output: &Path) -> std::process::Command {
    let mut command = match way {
        Way::Get | Way::Peer => node.command(&["get", url]),
        Way::Direct => node.command(&["get", url, "--source-only"]),
        Way::Proxy | Way::Relay => {
            let mut curl = node.host().command("curl");
            curl.args([
                "-sS",
                "--fail",
                "--noproxy",
                "",
                "--proxy",
                "127.0.0.1:65001",
                url,
            ]);
            curl
        }
    };
    command.arg("-o").arg(output);
    command
}

/// Starts a download into a named pipe that is open but never read.
fn stall(way: Way, node: &Node<'_>, url: &str, number: u32) -> (Process, fs::File) {
    let pipe = node.host().dir().join(format!("pipe-{number}"));
    rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, 0o600.into()).unwrap();
    let unread = fs::File::options()
        .read(true)
        .write(true)
        .open(&pipe)
        .unwrap();
    let log = node.host().dir().join("stalled.log");
    let process = Process::start(&mut caller(way, node, url, &pipe), &log);
    thread::sleep(STALL_INTERVAL);
    (process, unread)
}

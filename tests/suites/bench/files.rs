//! All hosts download the same set of files with `curl --parallel`: through their proxies, and directly.

use std::fs;
use std::time::Duration;

use dfnode_tests::cluster::{Cluster, Options};
use dfnode_tests::files::noise;
use dfnode_tests::lab::{Host, Job, Lab, run_all};
use dfnode_tests::servers::origin::Origin;

use crate::figures::{Report, float, median};
use crate::memory::prepare_transfer;
use crate::network::Network;

/// The sizes of an image's layers, in KB: 141 MB in all.
const LAYERS_KB: [usize; 12] = [
    1, 4, 20, 100, 400, 1_000, 2_500, 5_000, 12_000, 25_000, 35_000, 60_000,
];
const SMALL_BYTES: usize = 50_000;
const TIMEOUT: Duration = Duration::from_mins(5);

/// The options of this benchmark.
#[derive(clap::Args)]
pub(crate) struct Plan {
    /// Download this many files of 50 KB, instead of twelve layers from 1 KB to 60 MB.
    #[arg(long, value_name = "FILES", value_parser = clap::value_parser!(u16).range(1..))]
    small: Option<u16>,
    /// The number of downloading hosts.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..))]
    hosts: u16,
    /// The rate of all links, both ways.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..))]
    mbit: u32,
    /// How many files each host downloads at a time.
    #[arg(long, default_value_t = 50)]
    parallel: u16,
    /// The number of runs; the medians are shown.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    #[command(flatten)]
    network: Network,
}

/// A contender's results in one run.
#[derive(Debug)]
struct Figures {
    /// From the first start to the last finish.
    seconds: f64,
    /// The processor seconds of all curls and nodes.
    cpu: f64,
    /// The bytes of the source's response bodies, divided by those of the set.
    copies: f64,
    /// The requests of all hosts to the source, for each file.
    requests: f64,
}

/// A column's title, and its value for a contender and plain curl in the same run.
type Column = (&'static str, fn(&Figures, &Figures) -> f64);

const COLUMNS: [Column; 5] = [
    ("s", |own, _| own.seconds),
    ("time x curl", |own, curl| own.seconds / curl.seconds),
    ("CPU s", |own, _| own.cpu),
    ("copies", |own, _| own.copies),
    ("requests a file", |own, _| own.requests),
];

/// Every run has a new lab with empty caches.
pub(crate) fn measure(plan: &Plan) -> Report {
    let sizes = match plan.small {
        Some(files) => vec![SMALL_BYTES; files.into()],
        None => LAYERS_KB.map(|kb| kb * 1000).to_vec(),
    };
    let files: Vec<_> = (0..).zip(sizes).map(|(n, size)| noise(n, size)).collect();
    let runs: Vec<_> = (1..=plan.runs).map(|n| run(plan, &files, n)).collect();
    let title = format!(
        "{} files, {} MB, on {} hosts at {} Mbit, {}, median of {}",
        files.len(),
        bytes(&files) / 1_000_000,
        plan.hosts,
        plan.mbit,
        plan.network,
        plan.runs
    );
    let mut report = Report::new(title, &COLUMNS.map(|(name, _)| name));
    let ratios = runs.iter().map(|[curl, own]| own.seconds / curl.seconds);
    report.fact("dfnode, worst time x curl", ratios.reduce(f64::max));
    for (place, name) in ["curl", "dfnode"].into_iter().enumerate() {
        let cells = COLUMNS.map(|(_, pick)| {
            let values = runs.iter().map(|run| pick(&run[place], &run[0]));
            Some(median(values.collect()))
        });
        report.row(name, cells.to_vec());
    }
    report
}

fn bytes(files: &[Vec<u8>]) -> u64 {
    files.iter().map(|file| file.len() as u64).sum()
}

/// Returns the figures of curl alone, and through the nodes.
fn run(plan: &Plan, files: &[Vec<u8>], number: u32) -> [Figures; 2] {
    let link = plan.network.link(plan.mbit);
    let lab = Lab::new(plan.hosts.into(), link, link);
    plan.network.select_tcp(&lab);
    let _relay = plan.network.begin_delay(&lab);
    let origin = Origin::start(lab.source());
    for (index, content) in files.iter().enumerate() {
        origin.publish(&format!("file-{index}"), content);
    }
    let direct = download(plan, &lab, &origin, files, None);
    let options = Options {
        run: vec!["--proxy-rule".to_owned(), "/file-".to_owned()],
        ..Options::default()
    };
    let cluster = Cluster::start_with(&lab, &options);
    let shared = download(plan, &lab, &origin, files, Some(&cluster));
    eprintln!("run {number}: curl {direct:.2?}\nrun {number}: dfnode {shared:.2?}");
    [direct, shared]
}

/// Has all hosts ask for the files in the same order, and checks every output.
fn download(
    plan: &Plan,
    lab: &Lab,
    origin: &Origin,
    files: &[Vec<u8>],
    proxies: Option<&Cluster<'_>>,
) -> Figures {
    let folder = |host: &Host| host.dir().join(proxies.map_or("direct", |_| "proxied"));
    let jobs = lab.hosts().iter().map(|host| {
        fs::create_dir(folder(host)).unwrap();
        let mut curl = host.command("curl");
        curl.current_dir(folder(host))
            .args(["--no-progress-meter", "--fail", "--remote-name"])
            .args(["--parallel", "--parallel-immediate", "--parallel-max"])
            .arg(plan.parallel.to_string())
            .args(["--proxy", proxies.map_or("", |_| "127.0.0.1:65001")])
            .arg(origin.url(&format!("file-[0-{}]", files.len() - 1)));
        Job::new(curl).within(TIMEOUT)
    });
    let jobs = jobs.collect();
    let nodes = proxies.map_or(&[][..], Cluster::nodes);
    let nodes_cpu = || nodes.iter().map(|node| node.usage().cpu).sum::<Duration>();
    // Each host writes a cache and an output.
    prepare_transfer(
        &origin.file("file-0"),
        2 * u64::from(plan.hosts) * bytes(files),
    );
    origin.forget();
    let before = nodes_cpu();
    let all = run_all(jobs);
    let curls_cpu: Duration = all.iter().map(|done| done.usage.cpu).sum();
    let cpu = nodes_cpu().saturating_sub(before) + curls_cpu;
    for (host, done) in lab.hosts().iter().zip(&all) {
        done.expect_success(host.name());
        for (index, content) in files.iter().enumerate() {
            let output = folder(host).join(format!("file-{index}"));
            let is_right = fs::read(&output).is_ok_and(|got| got == *content);
            assert!(is_right, "{} is wrong", output.display());
        }
    }
    let started = all.iter().map(|done| done.started).min().unwrap();
    let ended = all.iter().map(|done| done.ended).max().unwrap();
    let requests = origin.requests();
    let sent = requests.iter().map(|request| request.body_bytes).sum();
    Figures {
        seconds: (ended - started).as_secs_f64(),
        cpu: cpu.as_secs_f64(),
        copies: float(sent) / float(bytes(files)),
        requests: float(requests.len() as u64) / float(files.len() as u64),
    }
}

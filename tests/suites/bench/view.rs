//! Measures the view of a large cluster, whose nodes all run on one host.

use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use dfnode_tests::cluster::{dfnode, summary, write_key};
use dfnode_tests::lab::{Host, Job, Lab, Process, Shape};
use rustix::process::Signal;
use serde_json::Value;

use crate::figures::Report;

/// The options of this benchmark.
#[derive(clap::Args)]
pub(crate) struct Plan {
    /// How many nodes.
    #[arg(long, default_value_t = 200)]
    hosts: usize,
    /// How many are stopped, and how many are then killed.
    #[arg(long, default_value_t = 10)]
    stopped: usize,
    /// How long a page is open, in seconds.
    #[arg(long, default_value_t = 20)]
    seconds: u32,
}

const FIRST_PORT: usize = 20_000;
const TIMEOUT: Duration = Duration::from_mins(1);
const OVERVIEW: &str = "http://127.0.0.1:65002/api/v1/cluster";
/// How often a page asks.
const REFRESH: Duration = Duration::from_secs(2);

pub(crate) fn measure(plan: &Plan) -> Report {
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let host = &lab.hosts()[0];
    write_key(&host.dir().join("key"));
    let mut nodes: Vec<_> = (0..plan.hosts).map(|number| start(host, number)).collect();
    let began = Instant::now();
    let all_answer = |number| {
        let done = Job::new(command(host, number, &["top", "--json"])).run();
        let reply = (done.code == Some(0)).then(|| summary(&done));
        let reply = reply.unwrap_or_default();
        eprintln!("node-{number}: {} {}", reply["hosts"], reply["asked"]);
        reply["hosts"]["alive"] == plan.hosts
    };
    // On a machine that is too small for so many nodes, the rows show how many answer.
    while began.elapsed() < TIMEOUT && ![0, plan.hosts - 1].into_iter().all(all_answer) {
        thread::sleep(REFRESH);
    }

    let title = format!("the view of {} nodes on one host", plan.hosts);
    let mut report = Report::new(title, &["s", "answered", "silent", "down"]);
    let [at_rest, with_page] =
        [false, true].map(|is_open| cpu_percent(host, &nodes[0], plan.seconds, is_open));
    report.fact("CPU % of a node at rest", at_rest);
    report.fact("CPU % of that node with an open page", with_page);
    let mut look = |name: &str, args: &[&str]| {
        let done = Job::new(command(host, 0, &[args, &["--json"]].concat())).run();
        let reply = summary(done.expect_success(name));
        let counts = [
            &reply["asked"]["answered"],
            &reply["asked"]["missing"],
            &reply["hosts"]["down"],
        ];
        let mut row = vec![Some(done.took().as_secs_f64())];
        row.extend(counts.map(Value::as_f64));
        report.row(name, row);
    };
    look("top", &["top"]);
    look("status --all", &["status", "--all"]);
    look("ls --all", &["ls", "--all"]);
    // The lowest ids are the tree's first choice, so the first of these is an inner node.
    let id = |number| {
        summary(&Job::new(command(host, number, &["status", "--json"])).run())["peer"].to_string()
    };
    let mut others: Vec<_> = (1..plan.hosts).collect();
    others.sort_by_cached_key(|number| id(*number));
    let victims: Vec<_> = others
        .into_iter()
        .step_by(plan.hosts / plan.stopped.max(1))
        .take(plan.stopped)
        .collect();
    for number in &victims {
        nodes[*number].signal(Signal::STOP);
    }
    look("top, some stopped", &["top"]);
    look("status --all, some stopped", &["status", "--all"]);
    for number in &victims {
        nodes[*number].kill();
    }
    look("status --all, those killed", &["status", "--all"]);
    thread::sleep(Duration::from_secs(plan.seconds.into()));
    look("status --all, later", &["status", "--all"]);
    report
}

fn command(host: &Host, number: usize, args: &[&str]) -> Command {
    let mut command = dfnode(host);
    command
        .args(args)
        .arg("--data")
        .arg(host.dir().join(format!("data-{number}")));
    command
}

fn start(host: &Host, number: usize) -> Process {
    let status = if number == 0 {
        "127.0.0.1:65002"
    } else {
        "off"
    };
    let mut run = command(
        host,
        number,
        &[
            "run",
            "--no-mdns",
            "--proxy=off",
            "--containerd-root=off",
            "--status",
            status,
        ],
    );
    let addr = |number| format!("{}:{}", host.v4(), FIRST_PORT + number);
    run.args([
        "--listen",
        &addr(number),
        "--host-name",
        &format!("node-{number}"),
    ]);
    run.arg("--cluster-key").arg(host.dir().join("key"));
    if number > 0 {
        run.args(["--join", &addr(number / 8)]);
    }
    thread::sleep(Duration::from_millis(100));
    Process::start(&mut run, &host.dir().join(format!("{number}.log")))
}

/// The share of a processor that `node` takes, with or without a client that asks as the console's first screen does.
fn cpu_percent(host: &Host, node: &Process, seconds: u32, is_open: bool) -> f64 {
    let (began, before) = (Instant::now(), node.usage().cpu);
    while began.elapsed().as_secs() < seconds.into() {
        if is_open {
            let mut curl = host.command("curl");
            curl.args(["-fsS", OVERVIEW]);
            Job::new(curl).run().expect_success("the overview");
        }
        thread::sleep(REFRESH);
    }
    100.0 * node.usage().cpu.saturating_sub(before).as_secs_f64() / began.elapsed().as_secs_f64()
}

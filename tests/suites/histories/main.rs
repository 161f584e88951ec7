//! A checker of histories: every download gets one version, and one that the rule for versions allows.
//!
//! Many files live through a seeded [`story`] at once. They change, are rolled back and redirected, and their sources go
//! down, while callers come and leave. Meanwhile the [`nodes`], which are real processes, pause, restart and are cut
//! off. Afterwards the [`judge`] reads each file's [`history`]. tests/README.md lists the commands and variables.
#![expect(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    clippy::print_stderr,
    reason = "test code, which measures real time and shows what it sees"
)]

mod callers;
mod history;
mod judge;
mod namespace;
mod nodes;
mod report;
mod site;
mod source;
mod story;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;
use std::{env, fs, process};

use futures::future::join_all;
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use self::history::{Cause, Clock};
use self::nodes::{Cluster, NODES};
use self::report::{Played, Report};
use self::source::{Server, Source};
use self::story::{Step, Story};

const USUAL_DOWNLOADS: usize = 300;
const USUAL_SEED: u64 = 1;
/// The number of files whose stories run at once. A story mostly waits.
const USUAL_FILES_AT_ONCE: u16 = 160;
const FIRST_SOURCE_PORT: u16 = 22_000;
/// The number of downloads between progress lines.
const REPORT_EVERY: usize = 5000;
/// A run of this many downloads must count everything in [`EXPECTED`].
const LONG_RUN: usize = 10_000;
const EXPECTED: &[&str] = &[
    "allowed: FailedWithChange",
    "allowed: FailedWithNode",
    "allowed: FailedWithSource",
    "allowed: Unconfirmed",
    "node: Killed",
    "node: Paused",
    "node: Restarted",
    "outcome: cancelled",
    "source: new version with the same date and length",
    "source: redirect moved, with equal validators",
    "source: rollback",
    "way: proxy, resumed",
    "way: proxy, resumed with If-Range",
];

#[test]
fn every_download_obeys_the_rule_for_versions() {
    let mut causes = vec![Cause::Paused, Cause::Restarted, Cause::Killed];
    if namespace::is_inside() {
        causes.insert(2, Cause::CutOff);
    } else if namespace::is_available() {
        return namespace::run_inside("every_download_obeys_the_rule_for_versions");
    } else {
        dfnode_testkit::skip::skip_unless_ci(
            "only cutting nodes off, which needs root, iproute2 and iptables",
        );
    }
    let mut open_files = getrlimit(Resource::Nofile);
    open_files.current = open_files.maximum;
    setrlimit(Resource::Nofile, open_files).unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(check(&causes));
}

async fn check(causes: &[Cause]) {
    let seed = variable("DFNODE_HISTORIES_SEED").unwrap_or(USUAL_SEED);
    let wanted = variable("DFNODE_HISTORIES_DOWNLOADS").unwrap_or(USUAL_DOWNLOADS);
    let folder = tempfile::tempdir().unwrap();
    // A failure keeps the logs.
    let logs = tempfile::Builder::new()
        .prefix("dfnode-histories-")
        .tempdir();
    let logs = logs.unwrap().keep();
    // An address of this process's own keeps simultaneous runs apart.
    let [_, high, middle, low] = process::id().to_be_bytes();
    let ip = Ipv4Addr::new(127, 64 + high, middle, low);
    let clock = Clock::start();
    let cluster = Arc::new(Cluster::start(ip, folder.path(), &logs, clock).await);

    let stop = CancellationToken::new();
    let stories = async {
        let _stop_at_the_end = stop.drop_guard_ref();
        play_all(seed, wanted, ip, &cluster, clock).await
    };
    let hearts = join_all((0..NODES).map(|node| cluster.listen_to_heart(node, &stop)));
    let (files, _, ()) = tokio::join!(stories, hearts, cluster.disturb(seed, causes, &stop));
    let (time, absences) = (clock.now(), cluster.stop().await);

    let report = Report::new(seed, files, absences, time);
    let start = humantime::format_rfc3339_millis(clock.wall_start);
    eprintln!("seed {seed}, {time:.0?} from {start}\n{}", report.to_text());
    expect_no_violation(&report, &logs);
    for node in &cluster.nodes {
        let has_panicked = node.log_text().contains("panicked at");
        assert!(!has_panicked, "a panic in {}", node.log.display());
    }
    // The judge excuses failures beside faults, so a test that has only faults would prove nothing.
    assert!(
        report.count("outcome: done") * 4 > wanted,
        "too few succeed"
    );
    if wanted >= LONG_RUN && env::var_os("DFNODE_HISTORIES_FILE").is_none() {
        for what in EXPECTED {
            assert!(report.count(what) > 0, "the run has no `{what}`");
        }
    }
    fs::remove_dir_all(logs).unwrap();
}

/// Prints the shortest history for each kind of violation, and writes more of them beside the logs.
fn expect_no_violation(report: &Report, logs: &Path) {
    for (kind, examples) in &report.violations {
        eprintln!("{}", examples.iter().min_by_key(|text| text.len()).unwrap());
        fs::write(logs.join(format!("{kind}.txt")), examples.join("\n")).unwrap();
    }
    assert!(
        report.violations.is_empty(),
        "violations: {:?}; their histories and the nodes' logs are in {}",
        report.violations.keys(),
        logs.display()
    );
}

/// Plays stories until they have made `wanted` downloads.
async fn play_all(
    seed: u64,
    wanted: usize,
    ip: Ipv4Addr,
    cluster: &Arc<Cluster>,
    clock: Clock,
) -> Vec<Played> {
    let only: Option<u64> = variable("DFNODE_HISTORIES_FILE");
    let at_once = variable("DFNODE_HISTORIES_AT_ONCE").unwrap_or(USUAL_FILES_AT_ONCE);
    let mut free_ports: Vec<u16> = (FIRST_SOURCE_PORT..FIRST_SOURCE_PORT + at_once).collect();
    let (mut running, mut files, mut begun) = (JoinSet::new(), Vec::new(), 0);
    loop {
        while begun < wanted
            && let Some(port) = free_ports.pop()
        {
            let number = files.len() + running.len();
            let file = only.unwrap_or(number as u64);
            let story = Story::new(seed, file);
            if (begun + story.downloads()) / REPORT_EVERY > begun / REPORT_EVERY {
                eprintln!("{begun} downloads begun in {:.0?}", clock.now());
            }
            begun += story.downloads();
            let (addr, cluster) = (SocketAddr::from((ip, port)), Arc::clone(cluster));
            running.spawn(async move {
                let source = Source::new(story.setting, number, addr, clock);
                (port, play(file, story.steps, source.into(), cluster).await)
            });
        }
        let Some(ended) = running.join_next().await else {
            eprintln!("{begun} downloads of {} files", files.len());
            return files;
        };
        let (port, played) = ended.unwrap();
        free_ports.push(port);
        files.push(played);
    }
}

async fn play(file: u64, steps: Vec<Step>, source: Arc<Source>, cluster: Arc<Cluster>) -> Played {
    let mut server = Server::start(Arc::clone(&source)).await;
    let mut calls = JoinSet::new();
    for step in steps {
        match step {
            Step::Call(mut call) => {
                call.node = cluster.running_from(call.node);
                let (source, cluster) = (Arc::clone(&source), Arc::clone(&cluster));
                calls.spawn(async move {
                    callers::call(call, &source, &cluster.nodes[call.node]).await;
                });
            }
            Step::Join => drop(std::mem::take(&mut calls).join_all().await),
            Step::Wait(time) => sleep(time).await,
            Step::Edit(edit) => source.site().edit(edit),
            Step::Slow(is_slow) => source.site().is_slow = is_slow,
            Step::Down(outage) => server.go_down(outage).await,
            Step::Up => server.come_up().await,
        }
    }
    server.close().await;
    let site = source.site();
    Played {
        file,
        url: source.url(site.entry()),
        setting: site.setting.clone(),
        history: site.history.clone(),
    }
}

fn variable<T: FromStr>(name: &str) -> Option<T> {
    let parsed = env::var(name).ok()?.parse();
    Some(parsed.unwrap_or_else(|_| panic!("{name} is no number")))
}

//! Starts the nodes, plays stories amid their faults, and fails on any violation.

use std::collections::VecDeque;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::path::Path;
use std::str::FromStr;
use std::sync::{Arc, Mutex};
use std::{env, fs, process};

use dfnode_testkit::sizes::{full, rounds};
use dfnode_testkit::skip::{postpone_until_alone, skip_unless_ci};
use futures::future::join_all;
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::namespace;
use crate::nodes::{Cluster, NODES};
use crate::report::Report;
use crate::timeline::{Cause, Clock};

/// The variable with the number of downloads of both halves together.
const DOWNLOADS: &str = "DFNODE_HISTORIES_DOWNLOADS";
const USUAL_SEED: u64 = 1;
/// The number of files whose stories run at once. A story mostly waits.
const USUAL_FILES_AT_ONCE: usize = 160;
/// Each story has two of these.
const SOURCE_PORTS: Range<u16> = 22_000..24_000;
/// The number of downloads between progress lines.
const REPORT_EVERY: usize = 5000;
/// A run of this many downloads must count everything in [`EXPECTED`] and [`Checker::EXPECTED`].
const LONG_RUN: usize = 10_000;
const EXPECTED: &[&str] = &[
    "node: Killed",
    "node: Paused",
    "node: Restarted",
    "outcome: cancelled",
];

/// Runs take turns, because a busy machine makes the judges lenient. A failed run poisons the lock, which still locks.
static TURN: Mutex<()> = Mutex::new(());

/// One kind of story, with its sources and its judge.
pub(crate) trait Checker: Send + Sync + 'static {
    type Story: Send;
    /// The record of a story that has ended.
    type Played: Send;

    const EXPECTED: &'static [&'static str];

    async fn start(cluster: Arc<Cluster>) -> Self;

    /// Returns the number of downloads in the story `file`, and that story.
    fn story(seed: u64, file: u64) -> (usize, Self::Story);

    /// Plays a story with content that is unique to `number`. Its sources may listen at `port` and the next.
    fn play(
        &self,
        story: Self::Story,
        number: usize,
        port: u16,
    ) -> impl Future<Output = Self::Played> + Send;

    fn judge(played: Self::Played, file: u64, report: &mut Report);
}

/// One half of a checker's stories. The value is the number of its first story.
#[derive(Clone, Copy)]
enum Half {
    Even = 0,
    Odd = 1,
}

/// Plays the even stories, amid the faults that any user can cause.
pub(crate) fn check<C: Checker>() {
    if full() || env::var_os(DOWNLOADS).is_some() {
        postpone_until_alone();
    }
    let _turn = TURN.lock();
    run_blocking::<C>(
        Half::Even,
        &[Cause::Paused, Cause::Restarted, Cause::Killed],
    );
}

/// The body of the test `name`, which plays the odd stories and also cuts nodes off.
pub(crate) fn check_as_root<C: Checker>(name: &str) {
    if namespace::is_inside() {
        let causes = [
            Cause::Paused,
            Cause::Restarted,
            Cause::CutOff,
            Cause::Killed,
        ];
        run_blocking::<C>(Half::Odd, &causes);
    } else if namespace::is_available() {
        postpone_until_alone();
        let _turn = TURN.lock();
        namespace::run_inside(name);
    } else {
        skip_unless_ci("needs root with `ip` and `iptables` to cut nodes off");
    }
}

fn run_blocking<C: Checker>(half: Half, causes: &[Cause]) {
    let mut open_files = getrlimit(Resource::Nofile);
    open_files.current = open_files.maximum;
    setrlimit(Resource::Nofile, open_files).unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(run::<C>(half, causes));
}

async fn run<C: Checker>(half: Half, causes: &[Cause]) {
    let seed = variable("DFNODE_HISTORIES_SEED").unwrap_or(USUAL_SEED);
    let usual = usize::try_from(rounds(300, 1500)).unwrap();
    let wanted = variable(DOWNLOADS).unwrap_or(usual).div_ceil(2);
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
        let checker = C::start(Arc::clone(&cluster)).await;
        play_all(Arc::new(checker), half, seed, wanted, clock).await
    };
    let hearts = join_all((0..NODES).map(|node| cluster.listen_to_heart(node, &stop)));
    let (files, _, ()) = tokio::join!(stories, hearts, cluster.disturb(seed, causes, &stop));
    let (time, absences) = (clock.now(), cluster.stop().await);

    let mut report = Report::new(seed, absences, time);
    for (file, played) in files {
        C::judge(played, file, &mut report);
    }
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
        for what in EXPECTED.iter().chain(C::EXPECTED) {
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
async fn play_all<C: Checker>(
    checker: Arc<C>,
    half: Half,
    seed: u64,
    wanted: usize,
    clock: Clock,
) -> Vec<(u64, C::Played)> {
    let only: Option<u64> = variable("DFNODE_HISTORIES_FILE");
    let at_once = variable("DFNODE_HISTORIES_AT_ONCE").unwrap_or(USUAL_FILES_AT_ONCE);
    let mut free_ports: VecDeque<u16> = SOURCE_PORTS.step_by(2).collect();
    let (mut running, mut files, mut begun) = (JoinSet::new(), Vec::new(), 0);
    loop {
        while begun < wanted
            && running.len() < at_once
            && let Some(port) = free_ports.pop_front()
        {
            let number = files.len() + running.len();
            let file = only.unwrap_or(2 * number as u64 + half as u64);
            let (downloads, story) = C::story(seed, file);
            if (begun + downloads) / REPORT_EVERY > begun / REPORT_EVERY {
                eprintln!("{begun} downloads begun in {:.0?}", clock.now());
            }
            begun += downloads;
            let checker = Arc::clone(&checker);
            running.spawn(async move { (port, (file, checker.play(story, number, port).await)) });
        }
        let Some(ended) = running.join_next().await else {
            eprintln!("{begun} downloads of {} files", files.len());
            return files;
        };
        let (port, played) = ended.unwrap();
        free_ports.push_back(port);
        files.push(played);
    }
}

fn variable<T: FromStr>(name: &str) -> Option<T> {
    let parsed = env::var(name).ok()?.parse();
    Some(parsed.unwrap_or_else(|_| panic!("{name} is no number")))
}

//! Measures the cost of one more small file on a node with many cached files.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use dfnode_node::control::{Client, SOCKET_NAME};
use dfnode_node::get::{GetEvent, GetRequest};
use dfnode_node::limits::ByteSize;
use dfnode_tests::cluster::{Cluster, Node};
use dfnode_tests::files::noise;
use dfnode_tests::lab::{Lab, Shape};
use dfnode_tests::servers::origin::Origin;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use url::Url;

use crate::figures::{Report, float, length, median};

/// The options of this benchmark.
#[derive(clap::Args)]
pub(crate) struct Plan {
    /// The numbers of cached files at which to measure, in ascending order.
    #[arg(long, value_delimiter = ',', default_value = "1000,10000,100000")]
    files: Vec<u32>,
    /// The size of each.
    #[arg(long, default_value = "4KiB")]
    file: ByteSize,
}

/// The number of files measured at each step. Earlier files are excluded, because they include one-time costs.
const SAMPLE: u32 = 1000;
/// The number of concurrent downloads.
const READERS: u32 = 16;
/// The time allowed for cache writes and index commits, which lag behind the downloads.
const SETTLE: Duration = Duration::from_secs(2);
/// How often each command is timed.
const RUNS: u32 = 5;

/// Files that a second host downloads at each step, from all over the first one's cache.
const ELSEWHERE: u32 = 200;

/// Fills the cache of one node, and measures at each step the next files, the commands that look at all of them, and
/// whether a second host finds them.
pub(crate) fn measure(plan: &Plan) -> Report {
    let lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    origin.publish("file", &noise(1, length(plan.file)));
    let mut cluster = Cluster::start(&lab);
    let title = format!("one node with many files of {} in its cache", plan.file);
    let columns = [
        "processor ms for each new file",
        "new files/s",
        "`dfnode tasks`, ms",
        "`dfnode status`, ms",
        "RSS MiB",
        "start, ms",
        "of 200 read again for a second host",
    ];
    let mut report = Report::new(title, &columns);
    let runtime = Runtime::new().unwrap();
    let mut next = 0;
    for &files in &plan.files {
        let node = &cluster.nodes()[0];
        // The last files of a step are the sample.
        let first = files.saturating_sub(SAMPLE).max(next);
        runtime.block_on(fetch(&origin, node.data(), next..first));
        thread::sleep(SETTLE);
        let (before, began) = (node.usage().cpu, Instant::now());
        runtime.block_on(fetch(&origin, node.data(), first..files));
        let took = began.elapsed();
        thread::sleep(SETTLE);
        let cpu = node.usage().cpu.saturating_sub(before);
        let each = |time: Duration| time.as_secs_f64() / f64::from(files - first);
        let mut values = vec![each(cpu) * 1e3, 1.0 / each(took)];
        values.extend(["tasks", "status"].map(|word| time_of(node, word)));
        values.push(float(node.usage().rss_bytes) / float(1 << 20));
        next = files;
        values.push(restart(cluster.node_mut(0)).as_secs_f64() * 1e3);
        thread::sleep(SETTLE);
        origin.forget();
        let step = (files / ELSEWHERE).max(1);
        let some = (0..ELSEWHERE).map(move |n| files - 1 - n * step);
        runtime.block_on(fetch(&origin, cluster.nodes()[1].data(), some));
        // A validation reads one byte.
        values.push(float(origin.copies("file").body_bytes / plan.file.0));
        report.row(
            &format!("{files} files"),
            values.into_iter().map(Some).collect(),
        );
    }
    let log = cluster.nodes()[0].log();
    let warnings = log.lines().filter(|line| line.contains("WARN")).count();
    report.fact("warnings in the log", warnings);
    report
}

/// Downloads the numbered files through the node in `data`. They differ only in their URLs.
async fn fetch(
    origin: &Origin,
    data: &Path,
    numbers: impl Iterator<Item = u32> + Clone + Send + 'static,
) {
    let mut readers = JoinSet::new();
    for reader in 0..READERS {
        let (socket, url) = (data.join(SOCKET_NAME), origin.url("file"));
        let numbers = numbers.clone().skip(reader as usize);
        readers.spawn(async move {
            for number in numbers.step_by(READERS as usize) {
                let url = Url::parse(&format!("{url}?number={number}")).unwrap();
                let client = Client::connect(&socket).await.unwrap();
                let mut download = client.get(GetRequest::new(url)).await.unwrap();
                while !matches!(download.next().await.unwrap().unwrap(), GetEvent::Done(_)) {}
            }
        });
    }
    readers.join_all().await;
}

/// Milliseconds that `dfnode WORD` takes, from start to end.
fn time_of(node: &Node<'_>, word: &str) -> f64 {
    let run = |_| {
        let began = Instant::now();
        let output = node.command(&[word, "--json"]).output().unwrap();
        assert!(output.status.success(), "dfnode {word}:\n{}", node.log());
        began.elapsed().as_secs_f64() * 1e3
    };
    median((0..RUNS).map(run).collect())
}

/// Restarts the node and returns the time until it responds.
fn restart(node: &mut Node<'_>) -> Duration {
    node.process().signal(rustix::process::Signal::TERM);
    node.process().wait();
    node.start_and_wait()
}

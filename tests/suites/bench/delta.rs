//! Measures what the second version of a model costs, compared with the first.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use dfnode_node::limits::ByteSize;
use dfnode_tests::checks::{expect_right, output};
use dfnode_tests::cluster::{Cluster, Node};
use dfnode_tests::files::{noise, retrained, sha256};
use dfnode_tests::lab::{Job, Lab, Shape, run_all};
use dfnode_tests::servers::origin::Origin;

use crate::figures::{Report, float, length, median};
use crate::memory::Memory;

const NAME: &str = "team/model";
const COLUMNS: [&str; 8] = [
    "first s",
    "second s",
    "second / first",
    "most received %",
    "most sent %",
    "CPU s/GB",
    "share s",
    "first received %",
];

/// The options of this benchmark.
#[derive(clap::Args)]
pub(crate) struct Plan {
    /// The hosts that download.
    #[arg(long, default_value_t = 7)]
    hosts: usize,
    /// The rate of all links.
    #[arg(long, default_value_t = 100)]
    mbit: u32,
    /// A file of BF16 values, such as a model.safetensors.
    #[arg(long, value_name = "PATH")]
    model: Option<PathBuf>,
    /// The size of the generated values, without a model.
    #[arg(long, default_value = "270MB", conflicts_with = "model")]
    file: ByteSize,
    /// Publish the versions at a web server's URL, instead of sharing them from a further host.
    #[arg(long)]
    url: bool,
    /// Insert so many bytes at the start of the second version.
    #[arg(long, default_value_t = 0, value_name = "BYTES")]
    shift: usize,
    /// Compare unrelated content without a base ("first") and with one ("second").
    #[arg(long, conflicts_with_all = ["model", "shift", "url"])]
    unrelated: bool,
    /// How many clusters get both versions.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
}

/// What one version has cost.
struct Cost {
    /// From the start of all `get`s to the end of the last.
    seconds: f64,
    share_seconds: f64,
    /// The most that any host's link carried in each direction, the sharer's included, in percent of the length.
    received: f64,
    sent: f64,
    /// The daemons' processor time, for each GB that a host got.
    cpu: f64,
}

pub(crate) fn measure(plan: &Plan) -> Report {
    let first = plan.model.as_ref().map_or_else(
        || weights(1, length(plan.file)),
        |path| fs::read(path).unwrap(),
    );
    let (second, changed) = if plan.unrelated {
        (weights(2, first.len()), "all")
    } else {
        ([vec![0; plan.shift], retrained(&first, 2)].concat(), "2 %")
    };
    let runs: Vec<_> = (0..plan.runs)
        .map(|_| run(plan, [&first, &second]))
        .collect();
    let title = format!(
        "{} with {changed} of the values changed, {} hosts at {} Mbit, by {}",
        ByteSize(first.len() as u64),
        plan.hosts,
        plan.mbit,
        if plan.url { "URL" } else { "name" },
    );
    let mut report = Report::new(title, &COLUMNS);
    let column = |at: usize| runs.iter().map(move |run| run[at]);
    let columns = || (0..COLUMNS.len()).map(column);
    let medians = columns().map(|values| Some(median(values.collect())));
    report.row("median", medians.collect());
    let worst = columns().map(|values| values.reduce(f64::max));
    report.row("worst", worst.collect());
    report
}

/// BF16 values, little endian, with random signs and mantissas and eight exponents, of which larger ones are commoner.
fn weights(seed: u64, length: usize) -> Vec<u8> {
    let mut bytes = noise(seed, length);
    for [_, high] in bytes.as_chunks_mut().0 {
        *high = (*high & 0x80) | (0x3e - u8::try_from((*high | 8).trailing_zeros()).unwrap());
    }
    bytes
}

fn run(plan: &Plan, versions: [&[u8]; 2]) -> [f64; COLUMNS.len()] {
    let link = Shape::Mbit(plan.mbit);
    let lab = Lab::new(plan.hosts + usize::from(!plan.url), link, link);
    let _memory = Memory::warm(3 * (versions[0].len() * (plan.hosts + 2)) as u64);
    let (origin, cluster) = (
        plan.url.then(|| Origin::start(lab.source())),
        Cluster::start(&lab),
    );
    if plan.unrelated {
        // Both measured versions then find open links and replace an output.
        spread(
            cluster.nodes(),
            None,
            "team/other",
            &weights(3, versions[0].len()),
        );
    }
    let [first, second] =
        versions.map(|content| spread(cluster.nodes(), origin.as_ref(), NAME, content));
    [
        first.seconds,
        second.seconds,
        second.seconds / first.seconds,
        second.received,
        second.sent,
        second.cpu,
        second.share_seconds,
        first.received,
    ]
}

/// Publishes a version, and has all hosts but the sharer download it at once, each over its last output.
fn spread(nodes: &[Node<'_>], origin: Option<&Origin>, name: &str, content: &[u8]) -> Cost {
    let digest = sha256(content);
    let before: Vec<_> = nodes.iter().map(|node| node.host().counters()).collect();
    let (url, getters, share_took) = if let Some(origin) = origin {
        origin.publish("model", content);
        (origin.url("model"), nodes, Duration::ZERO)
    } else {
        let path = nodes[0].host().dir().join(&digest);
        fs::write(&path, content).unwrap();
        let share = nodes[0].command(&["share", path.to_str().unwrap(), "--name", name]);
        let took = Job::new(share).run().expect_success("share").took();
        (format!("dfnode://{name}"), &nodes[1..], took)
    };
    // The kernel would otherwise write the last version to the disk during this one.
    rustix::fs::sync();
    let cpu = || nodes.iter().map(|node| node.usage().cpu).sum::<Duration>();
    let cpu_before = cpu();
    let get = |node: &Node<'_>| node.get_with(&url, &output(node), &["--max-age", "0s"]);
    let done = run_all(getters.iter().map(get).collect());
    let cpu = cpu().saturating_sub(cpu_before);
    let traffic = nodes.iter().zip(before);
    let traffic: Vec<_> = traffic
        .map(|(node, before)| node.host().counters().since(before))
        .collect();
    for (node, done) in getters.iter().zip(&done) {
        expect_right(node, done, &digest);
    }
    let length = float(content.len() as u64);
    let percent = |bytes: Option<u64>| float(bytes.unwrap()) * 100.0 / length;
    let took = done.iter().map(dfnode_tests::lab::Finished::took).max();
    Cost {
        seconds: took.unwrap().as_secs_f64(),
        share_seconds: share_took.as_secs_f64(),
        received: percent(traffic.iter().map(|link| link.received_bytes).max()),
        sent: percent(traffic.iter().map(|link| link.sent_bytes).max()),
        cpu: cpu.as_secs_f64() * 1e9 / length / float(getters.len() as u64),
    }
}

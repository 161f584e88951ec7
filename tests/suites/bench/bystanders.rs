//! Measures the CPU time that a download costs uninvolved members.

use std::thread;
use std::time::{Duration, Instant};

use dfnode_node::limits::ByteSize;
use dfnode_tests::cluster::{Cluster, Node, Options};
use dfnode_tests::files::noise;
use dfnode_tests::lab::{Lab, Shape, run_all};
use dfnode_tests::servers::origin::Origin;

use crate::figures::{Report, length};

/// The options of this benchmark.
#[derive(clap::Args)]
pub(crate) struct Plan {
    /// How many nodes.
    #[arg(long, default_value_t = 200)]
    hosts: usize,
    /// How many of them download.
    #[arg(long, default_value_t = 5)]
    takers: usize,
    /// The size of each file.
    #[arg(long, default_value = "50MB")]
    file: ByteSize,
    /// The number of files, downloaded one after the other.
    #[arg(long, default_value_t = 5)]
    files: usize,
    /// How long the nodes are watched, at rest and then with the downloads.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
}

const TIMEOUT: Duration = Duration::from_mins(5);
/// The delay that keeps the cost of joining out of the measurement.
const SETTLE: Duration = Duration::from_secs(30);

/// Watches all nodes at rest, and for as long again while some of them download.
pub(crate) fn measure(plan: &Plan) -> Report {
    let lab = Lab::new(plan.hosts, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    for number in 0..plan.files {
        let bytes = noise(number as u64, length(plan.file));
        origin.publish(&name_of(number), &bytes);
    }
    let mut cluster = Cluster::prepare(&lab, &Options::default());
    for place in 0..plan.hosts {
        cluster.node_mut(place).start();
    }
    cluster.wait_for_members(plan.hosts, TIMEOUT);
    thread::sleep(SETTLE);

    let window = Duration::from_secs(plan.seconds);
    let (takers, others) = cluster.nodes().split_at(plan.takers);
    let at_rest = watch(takers, others, window, || {});
    let busy = watch(takers, others, window, || {
        for number in 0..plan.files {
            let url = origin.url(&name_of(number));
            let jobs = takers.iter().map(|node| {
                let output = node.host().dir().join(name_of(number));
                node.get(&url, &output)
            });
            for finished in run_all(jobs.collect()) {
                finished.expect_success("a download");
            }
        }
    });
    let [taking, looking_on] = [0, 1].map(|who| busy[who] - at_rest[who]);

    let title = format!(
        "{} of {} nodes download {} files of {}",
        plan.takers, plan.hosts, plan.files, plan.file
    );
    let columns = ["at rest, processor s", "with the downloads", "above rest"];
    let mut report = Report::new(title, &columns);
    for (name, who, above) in [
        ("those that download", 0, taking),
        ("all others", 1, looking_on),
    ] {
        report.row(name, vec![Some(at_rest[who]), Some(busy[who]), Some(above)]);
    }
    report.fact("others above rest / takers above rest", looking_on / taking);
    report
}

fn name_of(number: usize) -> String {
    format!("file-{number}")
}

/// Returns the CPU seconds that each group uses within `window`, during which `act` runs.
fn watch(
    takers: &[Node<'_>],
    others: &[Node<'_>],
    window: Duration,
    act: impl FnOnce(),
) -> [f64; 2] {
    let used = || {
        [takers, others].map(|nodes| {
            let each = nodes.iter().map(|node| node.usage().cpu.as_secs_f64());
            each.sum::<f64>()
        })
    };
    let (before, began) = (used(), Instant::now());
    act();
    let rest = window.checked_sub(began.elapsed());
    thread::sleep(rest.expect("the downloads end within the time: give more --seconds"));
    let after = used();
    [after[0] - before[0], after[1] - before[1]]
}

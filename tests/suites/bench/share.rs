//! Measures how fast a shared file or folder reaches all other hosts.

use std::fs;
use std::path::Path;
use std::time::Duration;

use dfnode_node::limits::ByteSize;
use dfnode_tests::cluster::{Cluster, Node, Options};
use dfnode_tests::files::{noise, tree};
use dfnode_tests::lab::{Job, Lab, Shape, run_all};
use dfnode_tests::servers::origin::Origin;

use crate::figures::{Report, float, length, median};
use crate::memory::Memory;

/// The options of this benchmark.
#[derive(clap::Args)]
pub(crate) struct Plan {
    /// The hosts that download.
    #[arg(long, default_value_t = 7)]
    hosts: usize,
    /// The rate of all links.
    #[arg(long, default_value_t = 200)]
    mbit: u32,
    /// The size of all files together.
    #[arg(long, default_value = "300MB")]
    size: ByteSize,
    /// The number of files; more than one make a folder.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    files: u32,
    /// Further hosts that keep a copy. The sharer is then killed, and the hosts that download start only after that.
    #[arg(long, default_value_t = 0)]
    replicas: usize,
    /// How many runs, each with a new cluster.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
}

/// The bound is the time in which the sharer's link carries one copy, at the payload rate of one curl.
pub(crate) fn measure(plan: &Plan) -> Report {
    let title = format!(
        "{} in {} files from one host to {}, {} Mbit",
        plan.size, plan.files, plan.hosts, plan.mbit
    );
    let columns = ["share s", "slowest get s", "bound s", "get × bound"];
    let mut report = Report::new(title, &columns);
    let _memory = Memory::warm(plan.size.0 * 2 * (plan.hosts as u64 + 2));
    let mut ratios = Vec::new();
    for run in 1..=plan.runs {
        let [shared, slowest, bound] = once(plan);
        ratios.push(slowest / bound);
        let figures = [shared, slowest, bound, slowest / bound];
        report.row(&format!("run {run}"), figures.map(Some).into());
    }
    report.fact("median × bound", median(ratios.clone()));
    report.fact("worst × bound", ratios.into_iter().fold(0.0, f64::max));
    report
}

/// Returns the seconds of `share`, of the slowest `get`, and of the bound.
fn once(plan: &Plan) -> [f64; 3] {
    let link = Shape::Mbit(plan.mbit);
    let holders = plan.replicas + 1;
    let lab = Lab::new(holders + plan.hosts, link, link);
    let origin = Origin::start(lab.source());
    let mut cluster = Cluster::prepare(&lab, &Options::default());
    let late = if plan.replicas > 0 { plan.hosts } else { 0 };
    let early = cluster.nodes().len() - late;
    for index in 0..early {
        cluster.node_mut(index).start();
    }
    cluster.wait_for_members(early, Duration::from_mins(1));
    // All others join the first host, so that one stays.
    let sharer = &cluster.nodes()[plan.replicas];
    origin.publish("probe", &noise(0, length(plan.size) / 4));
    let mut curl = sharer.host().command("curl");
    curl.args([
        "-sSf",
        "-o",
        "/dev/null",
        "-w",
        "%{speed_download}",
        &origin.url("probe"),
    ]);
    let rate: f64 = Job::new(curl)
        .run()
        .expect_success("curl")
        .stdout
        .parse()
        .unwrap();

    let input = sharer.host().dir().join("input");
    write(plan, &input);
    rustix::fs::sync();
    let mut share = sharer.command(&["share", input.to_str().unwrap(), "--name", "bench"]);
    if plan.replicas > 0 {
        share.args(["--replicas", &plan.replicas.to_string(), "--wait"]);
    }
    let published = Job::new(share).run();
    published.expect_success("share");
    if plan.replicas > 0 {
        cluster.node_mut(plan.replicas).kill();
    }
    for index in early..early + late {
        let node = cluster.node_mut(index);
        node.start_and_wait();
        node.wait_until_printed(&["shares", "--json"], "bench");
    }
    let others = &cluster.nodes()[holders..];
    let output = |node: &Node<'_>| node.host().dir().join("output");
    let gets = others
        .iter()
        .map(|it| it.get("dfnode://bench", &output(it)));
    let done = run_all(gets.collect());
    let expected = tree(&input);
    for (node, done) in others.iter().zip(&done) {
        done.expect_success("get");
        assert!(tree(&output(node)) == expected);
    }
    let slowest = done
        .iter()
        .map(|it| it.took().as_secs_f64())
        .fold(0.0, f64::max);
    [
        published.took().as_secs_f64(),
        slowest,
        float(plan.size.0) / rate,
    ]
}

fn write(plan: &Plan, path: &Path) {
    if plan.files == 1 {
        return fs::write(path, noise(1, length(plan.size))).unwrap();
    }
    for number in 0..plan.files {
        let folder = path.join((number / 100).to_string());
        fs::create_dir_all(&folder).unwrap();
        let bytes = noise(number.into(), length(plan.size) / plan.files as usize);
        fs::write(folder.join(number.to_string()), bytes).unwrap();
    }
}

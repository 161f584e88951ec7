//! Measures the latency of a small file that a neighbour holds.

use std::time::Duration;

use dfnode_node::limits::ByteSize;
use dfnode_tests::cluster::Cluster;
use dfnode_tests::files::noise;
use dfnode_tests::lab::{Job, Lab, Shape};
use dfnode_tests::servers::origin::Origin;

use crate::figures::{Report, length, median};

/// The options of this benchmark.
#[derive(clap::Args)]
pub(crate) struct Plan {
    /// The rate of all links.
    #[arg(long, default_value_t = 100)]
    mbit: u32,
    /// The file's size.
    #[arg(long, default_value = "4KiB")]
    file: ByteSize,
    /// How many files, each asked for once by each contender, in turn.
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    /// Add this to the round trip to the source; the neighbour stays near. Needs python3.
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    source_delay: Option<Duration>,
}

/// `dfnode get` of a file that the other node holds, and curl of the same file from nginx, in turn.
/// Both times begin before the program is started and end when it has exited.
pub(crate) fn measure(plan: &Plan) -> Report {
    let link = Shape::Mbit(plan.mbit);
    let lab = Lab::new(2, link, link);
    let _relay = plan.source_delay.map(|by| lab.delay([lab.source()], by));
    let origin = Origin::start(lab.source());
    let cluster = Cluster::start(&lab);
    let [holder, requester] = cluster.nodes() else {
        unreachable!("two hosts")
    };
    let (mut ours, mut theirs) = (Vec::new(), Vec::new());
    for run in 0..plan.runs {
        let name = format!("file-{run}");
        let url = origin.url(&name);
        origin.publish(&name, &noise(u64::from(run), length(plan.file)));
        holder
            .get(&url, &holder.host().dir().join(&name))
            .run()
            .expect_success("the holder");
        let got = requester
            .get(&url, &requester.host().dir().join(&name))
            .run();
        ours.push(got.expect_success("the requester").took().as_secs_f64() * 1e3);
        let mut curl = requester.host().command("curl");
        curl.args(["-sS", "--fail", "-o"])
            .arg(requester.host().dir().join("curled"))
            .arg(&url);
        theirs.push(
            Job::new(curl)
                .run()
                .expect_success("curl")
                .took()
                .as_secs_f64()
                * 1e3,
        );
    }
    let title = format!(
        "{} held by a neighbour, {} Mbit, {} files",
        plan.file, plan.mbit, plan.runs
    );
    let mut report = Report::new(title, &["median ms", "worst ms"]);
    let (ours_median, theirs_median) = (median(ours.clone()), median(theirs.clone()));
    if let Some(delay) = plan.source_delay {
        report.fact("round trip to the source, ms", delay.as_secs_f64() * 1e3);
    }
    report.fact("dfnode / curl", ours_median / theirs_median);
    report.row(
        "dfnode get",
        vec![Some(ours_median), ours.into_iter().reduce(f64::max)],
    );
    report.row(
        "curl",
        vec![Some(theirs_median), theirs.into_iter().reduce(f64::max)],
    );
    report
}

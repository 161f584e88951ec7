//! Daemons at several distant sites get the same content at once, compared with plain curl on the same links.
//!
//! Each site is a zone, with an uplink to the source's switch. That switch delays every frame by half the round trip, so
//! a site is as far from the source as from any other site.
//!
//! Clocks and links are slowed as in [`crate::fleet`], but from the start, because the daemons measure round trips while
//! the cluster forms. Rates and times are those that the daemons see.

use std::thread;
use std::time::Duration;

use clap::value_parser;
use dfnode_node::limits::ByteSize;
use dfnode_tests::cluster::Cluster;
use dfnode_tests::lab::{Lab, Layout, Shape};
use dfnode_tests::servers::origin::Origin;
use humantime::{format_duration, parse_duration};

use crate::figures::{Report, float, median};
use crate::flash_crowd::Capacities;
use crate::fleet::{
    Clock, Content, Figures, PAYLOAD_PER_MBIT, SETTLE, SMALL_BYTES, Work, download, fix_neighbours,
    form_cluster, lengthen_tcp_timeouts,
};
use crate::memory::Memory;

/// The options of this benchmark.
#[derive(clap::Args)]
pub(crate) struct Plan {
    /// The number of sites.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u8).range(1..=30))]
    sites: u8,
    /// The number of hosts at each site.
    #[arg(long, default_value_t = 4, value_parser = value_parser!(u8).range(1..=30))]
    hosts: u8,
    /// What the hosts download, one after the other.
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "file,image,bucket,urls"
    )]
    work: Vec<Work>,
    /// The size of the file, and of all layers together.
    #[arg(long, default_value = "10MB")]
    size: ByteSize,
    /// The number of objects in the bucket, and of URLs.
    #[arg(long, default_value_t = 500, value_parser = value_parser!(u64).range(1..=5000))]
    files: u64,
    /// The rate of a host's link, both ways.
    #[arg(long, default_value_t = 1000, value_parser = value_parser!(u32).range(1..))]
    mbit: u32,
    /// The rate of a site's uplink.
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u32).range(1..))]
    uplink_mbit: u32,
    /// The rate out of a site. Default: that of the uplink.
    #[arg(long, value_parser = value_parser!(u32).range(1..))]
    upward_mbit: Option<u32>,
    /// The rate of the source's link.
    #[arg(long, default_value_t = 1000, value_parser = value_parser!(u32).range(1..))]
    source_mbit: u32,
    /// The round trip between two sites, and between a site and the source.
    #[arg(long, value_name = "TIME", default_value = "40ms", value_parser = parse_duration)]
    delay: Duration,
    /// Slow the clocks and links down so many times. Raise it if the machine is more than 70 % busy.
    #[arg(long, value_name = "FACTOR", default_value_t = 3, value_parser = value_parser!(u32).range(1..=500))]
    slow: u32,
    /// The number of runs; the medians are shown.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    runs: u32,
}

impl Plan {
    fn upward_mbit(&self) -> u32 {
        self.upward_mbit.unwrap_or(self.uplink_mbit)
    }

    fn all_hosts(&self) -> u16 {
        u16::from(self.sites) * u16::from(self.hosts)
    }

    fn title(&self) -> String {
        format!(
            "{} sites of {} hosts at {} Mbit/s, uplinks at {} down and {} up, source at {}, round trips of {}, median of {}",
            self.sites,
            self.hosts,
            self.mbit,
            self.uplink_mbit,
            self.upward_mbit(),
            self.source_mbit,
            format_duration(self.delay),
            self.runs
        )
    }

    fn content(&self, work: Work, number: u32) -> Content {
        let size = match work {
            Work::File | Work::Image => self.size,
            Work::Bucket | Work::Urls => ByteSize(self.files * SMALL_BYTES),
        };
        Content::new(work, size, number)
    }

    /// The seconds in which the links can bring one copy to every host. Round trips and the upward rate do not count.
    fn bound_secs(&self, content: &Content) -> f64 {
        let capacities = Capacities {
            file: float(content.bytes()),
            source: PAYLOAD_PER_MBIT * f64::from(self.source_mbit),
            host: PAYLOAD_PER_MBIT * f64::from(self.mbit),
            trunk: PAYLOAD_PER_MBIT * f64::from(self.uplink_mbit),
        };
        capacities.crowd_secs(self.all_hosts().into())
    }
}

/// The results for one content.
struct Run {
    curl: Figures,
    dfnode: Figures,
    bound_secs: f64,
}

/// A column's title, and its value for a contender in a run.
type Column = (&'static str, fn(&Figures, &Run) -> f64);

const COLUMNS: [Column; 6] = [
    ("last host, s", |own, _| own.seconds),
    ("x curl", |own, run| own.seconds / run.curl.seconds),
    ("x bound", |own, run| own.seconds / run.bound_secs),
    ("into a site x size", |own, _| own.into_zone),
    ("copies", |own, _| own.copies),
    ("machine busy %", |own, _| 100.0 * own.busy),
];

/// All runs use one cluster, and each has new content.
pub(crate) fn measure(plan: &Plan) -> Report {
    let lab = build_lab(plan);
    let all = lab.hosts().iter().chain([lab.source()]);
    let _relay = lab.delay(all, plan.delay * plan.slow / 2);
    let origin = Origin::start(lab.source());
    let clock = Clock::new(lab.dir(), plan.slow);
    clock.slow_down();
    let cluster = form_cluster(&lab, &clock);
    thread::sleep(SETTLE * plan.slow);

    let mut report = Report::new(plan.title(), &COLUMNS.map(|(name, _)| name));
    report.fact("slowed by", plan.slow);
    for (place, &work) in (0..).zip(&plan.work) {
        let numbers = place * plan.runs..(place + 1) * plan.runs;
        let contents: Vec<_> = numbers.map(|number| plan.content(work, number)).collect();
        let runs = contents
            .iter()
            .map(|content| run(plan, &lab, &origin, &cluster, content));
        let runs: Vec<_> = runs.collect();
        let mut add_row = |name: &str, contender: fn(&Run) -> &Figures| {
            let cells = COLUMNS.map(|(_, pick)| {
                let values = runs.iter().map(|run| pick(contender(run), run));
                Some(median(values.collect()))
            });
            report.row(&format!("{}, {name}", contents[0]), cells.to_vec());
        };
        add_row("curl", |run| &run.curl);
        add_row("dfnode", |run| &run.dfnode);
    }
    report
}

fn build_lab(plan: &Plan) -> Lab {
    let link = |mbit| Shape::Slowed(mbit, plan.slow);
    let (down, up) = (link(plan.uplink_mbit), link(plan.upward_mbit()));
    let layout = Layout::new(
        plan.all_hosts().into(),
        link(plan.mbit),
        link(plan.source_mbit),
    );
    let lab = layout.at_sites(plan.sites.into(), down, up).build();
    fix_neighbours(&lab);
    lengthen_tcp_timeouts(&lab, plan.slow);
    // TCP would otherwise start each download with what it has learned from the one before.
    for host in lab.hosts().iter().chain([lab.source()]) {
        host.configure("echo 1 > /proc/sys/net/ipv4/tcp_no_metrics_save");
    }
    lab
}

fn run(plan: &Plan, lab: &Lab, origin: &Origin, cluster: &Cluster<'_>, content: &Content) -> Run {
    content.publish(origin);
    // Each host writes a cache and an output.
    let _memory = Memory::warm(2 * u64::from(plan.all_hosts()) * content.bytes());
    let curls = lab.hosts().iter().map(|host| content.plain(origin, host));
    let curl = download(lab, origin, content, curls.collect(), plan.slow);
    eprintln!("{content}: curl {curl:.3?}");
    let jobs = cluster.nodes().iter().map(|it| content.shared(origin, it));
    let dfnode = download(lab, origin, content, jobs.collect(), plan.slow);
    eprintln!("{content}: dfnode {dfnode:.3?}");
    Run {
        curl,
        dfnode,
        bound_secs: plan.bound_secs(content),
    }
}

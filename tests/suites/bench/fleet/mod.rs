//! Up to 200 real daemons get the same content at once, compared with plain curl.
//!
//! So many daemons would starve on one machine. Their clocks and all links therefore run K times more slowly, which
//! gives each daemon K times the processor time and disk speed in each of its seconds. Rates and times are those that
//! the daemons see. The cluster forms before that, at full speed. Plain curl needs little processor time, and runs on
//! the links at their full speed.
//!
//! The kernel's clock is not slowed. TCP's shortest retransmission timeout is multiplied by K, but its other timers
//! and nginx's keep their speed.

mod bucket;
mod clock;
mod download;
mod plot;
// Only rustfmt follows this declaration.
#[cfg(false)]
mod preload;
mod setup;
mod work;

use std::path::PathBuf;
use std::{fs, thread};

use dfnode_node::limits::ByteSize;
use dfnode_tests::cluster::Node;
use dfnode_tests::lab::{Host, Job, Lab, Shape};
use dfnode_tests::servers::origin::Origin;

pub(crate) use self::clock::Clock;
pub(crate) use self::download::{Figures, download};
use self::plot::Point;
pub(crate) use self::setup::{SETTLE, fix_neighbours, form_cluster, lengthen_tcp_timeouts};
pub(crate) use self::work::{Content, SMALL_BYTES, Work};
use crate::figures::{Report, float, median};
use crate::flash_crowd::Capacities;
use crate::memory::Memory;

/// The bytes of TCP's payload that a link carries in a second for each Mbit, in full Ethernet frames.
pub(crate) const PAYLOAD_PER_MBIT: f64 = 125_000.0 * 1448.0 / 1514.0;
const COLUMNS: [&str; 8] = [
    "slowed by",
    "last host, s",
    "x bound",
    "copies",
    "received x size",
    "links opened",
    "daemon CPU s",
    "machine busy %",
];

/// The options of this benchmark.
#[derive(clap::Args)]
pub(crate) struct Plan {
    /// The sizes of the clusters, in ascending order. Each runs once.
    #[arg(long, value_delimiter = ',', default_value = "8,32,100,200", value_parser = clap::value_parser!(u16).range(2..=1000))]
    hosts: Vec<u16>,
    /// What the hosts download.
    #[arg(long, value_enum, default_value_t = Work::Image)]
    work: Work,
    /// The size of the file, or of all layers or small files together.
    #[arg(long, default_value = "8MB")]
    size: ByteSize,
    /// The rate of a host's link, both ways.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    mbit: u32,
    /// The rate of the source's link.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..))]
    source_mbit: u32,
    /// Slow the clocks and links down so many times. Default: as many as give each host one processor.
    #[arg(long, value_name = "FACTOR", value_parser = clap::value_parser!(u32).range(1..=500))]
    slow: Option<u32>,
    /// Write a plot to this SVG file. Give an absolute path, because cargo changes the directory.
    #[arg(long, value_name = "PATH")]
    plot: Option<PathBuf>,
}

pub(crate) fn measure(plan: &Plan) -> Report {
    let content = Content::new(plan.work, plan.size, 0);
    let title = format!(
        "{content}, hosts at {} Mbit/s, source at {} Mbit/s",
        plan.mbit, plan.source_mbit
    );
    let mut report = Report::new(title.clone(), &COLUMNS);
    let capacities = Capacities {
        file: float(content.bytes()),
        source: PAYLOAD_PER_MBIT * f64::from(plan.source_mbit),
        host: PAYLOAD_PER_MBIT * f64::from(plan.mbit),
        trunk: f64::INFINITY,
    };
    let mut points = Vec::new();
    for &hosts in &plan.hosts {
        let both = run(plan, &content, hosts);
        for (name, figures) in ["curl", "dfnode"].into_iter().zip(&both) {
            eprintln!("{hosts} hosts: {name} {figures:.3?}");
            let cells = vec![
                Some(figures.factor.into()),
                Some(figures.seconds),
                Some(figures.seconds / capacities.crowd_secs(hosts.into())),
                Some(figures.copies),
                Some(figures.received),
                figures.links,
                figures.cpu,
                Some(100.0 * figures.busy),
            ];
            report.row(&format!("{hosts} hosts, {name}"), cells);
        }
        points.push(Point {
            hosts: hosts.into(),
            seconds: both.each_ref().map(|it| it.seconds),
            copies: both.each_ref().map(|it| it.copies),
        });
    }
    if let Some(path) = &plan.plot
        && let Err(error) = fs::write(path, plot::draw(&title, &points))
    {
        eprintln!("cannot write {}: {error}", path.display());
    }
    report
}

/// Returns the figures of plain curl, and of dfnode.
fn run(plan: &Plan, content: &Content, hosts: u16) -> [Figures; 2] {
    let processors = u32::try_from(thread::available_parallelism().unwrap().get()).unwrap();
    let factor = plan
        .slow
        .unwrap_or_else(|| u32::from(hosts).div_ceil(processors));
    let [link, source_link] = [plan.mbit, plan.source_mbit].map(Shape::Mbit);
    let lab = Lab::new(hosts.into(), link, source_link);
    fix_neighbours(&lab);
    let origin = Origin::start(lab.source());
    content.publish(&origin);
    // Each host writes a cache and an output.
    let _memory = Memory::warm(2 * u64::from(hosts) * content.bytes());
    let curls = lab.hosts().iter().map(|host| content.plain(&origin, host));
    let direct = download(&lab, &origin, content, curls.collect(), 1);

    let clock = Clock::new(lab.dir(), factor);
    let cluster = form_cluster(&lab, &clock);
    thread::sleep(SETTLE);
    let before: Vec<_> = lab.hosts().iter().map(links_opened).collect();
    clock.slow_down();
    slow_links(plan, &lab, factor);
    let nodes = cluster.nodes();
    let cpu = |node: &Node<'_>| node.usage().cpu.as_secs_f64();
    let cpu_before: Vec<_> = nodes.iter().map(cpu).collect();
    let jobs = nodes.iter().map(|node| content.shared(&origin, node));
    let mut shared = download(&lab, &origin, content, jobs.collect(), factor);
    let used = nodes.iter().zip(cpu_before);
    let used = used.map(|(node, before)| cpu(node) - before);
    shared.cpu = Some(median(used.collect()));
    let opened = lab.hosts().iter().zip(before);
    let opened = opened.map(|(host, before)| links_opened(host) - before);
    shared.links = Some(median(opened.collect()));
    [direct, shared]
}

fn slow_links(plan: &Plan, lab: &Lab, factor: u32) {
    for index in 0..lab.hosts().len() {
        lab.reshape(index, Shape::Slowed(plan.mbit, factor));
    }
    lab.reshape_source(Shape::Slowed(plan.source_mbit, factor));
    lengthen_tcp_timeouts(lab, factor);
}

fn links_opened(host: &Host) -> f64 {
    let mut curl = host.command("curl");
    curl.args(["-sSf", "http://127.0.0.1:65002/metrics"]);
    let done = Job::new(curl).run();
    let mut lines = done.expect_success("metrics").stdout.lines();
    let value = lines.find_map(|line| line.strip_prefix("dfnode_links_opened_total "));
    value.unwrap().parse().unwrap()
}

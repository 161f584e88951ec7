//! Up to 200 real daemons get the same content at once, compared with plain curl.
//!
//! So many daemons would starve on one machine. Their clocks and all links therefore run K times more slowly, which
//! gives each daemon K times the processor time and disk speed in each of its seconds. Rates and times are those that
//! the daemons see. The cluster forms before that, at full speed. Plain curl needs little processor time, and runs on
//! the links at their full speed.
//!
//! The kernel's clock is not slowed. TCP's shortest retransmission timeout is multiplied by K, but its other timers
//! and nginx's keep their speed.

mod clock;
mod plot;
// Only rustfmt follows this declaration.
#[cfg(false)]
mod preload;
mod work;

use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, thread};

use dfnode_node::limits::ByteSize;
use dfnode_tests::cluster::{Cluster, Node, Options};
use dfnode_tests::lab::{Host, Job, Lab, Shape, run_all};
use dfnode_tests::servers::origin::Origin;

use self::clock::Clock;
use self::plot::Point;
use self::work::{Content, Work};
use crate::figures::{Report, float, median};
use crate::flash_crowd::Capacities;
use crate::memory::Memory;

/// The bytes of TCP's payload that a link carries in a second for each Mbit, in full Ethernet frames.
const PAYLOAD_PER_MBIT: f64 = 125_000.0 * 1448.0 / 1514.0;
/// Linux's shortest retransmission timeout.
const MIN_RTO_MS: u32 = 200;
const JOIN_TIMEOUT: Duration = Duration::from_mins(5);
/// The time allowed for the gossip about the joins to end.
const SETTLE: Duration = Duration::from_secs(10);
/// The real time that a download may take.
const TIMEOUT: Duration = Duration::from_mins(30);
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
    /// The size of the file, or of all layers together.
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

/// A contender's results.
#[derive(Debug)]
struct Figures {
    factor: u32,
    /// From the first start to the last finish, by the hosts' clocks.
    seconds: f64,
    /// The bytes of the source's response bodies, divided by the content's.
    copies: f64,
    /// The bytes that the median host received, with all headers and messages, divided by the content's.
    received: f64,
    /// The links to peers that were opened on the median host.
    links: Option<f64>,
    /// The real processor seconds of the median daemon.
    cpu: Option<f64>,
    /// The share of the time in which the machine's processors worked. Near 1, they limit the result.
    busy: f64,
}

pub(crate) fn measure(plan: &Plan) -> Report {
    let content = Content::new(plan.work, plan.size);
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

/// Turns IPv6 off, and gives every host permanent ARP entries for all others.
///
/// The namespaces share one neighbour table, whose usual limit suits about 30 hosts, and permanent entries do not
/// count towards it. ARP would also give up before its request had passed a slowed queue.
fn fix_neighbours(lab: &Lab) {
    let all = || lab.hosts().iter().chain([lab.source()]);
    let mac = |host: &Host| {
        let [.., high, low] = host.v4().octets();
        format!("02:00:00:00:{high:02x}:{low:02x}")
    };
    let (batch, mut entries) = (lab.dir().join("neighbours"), String::new());
    for host in all() {
        let (ip, mac) = (host.v4(), mac(host));
        writeln!(entries, "neigh replace {ip} lladdr {mac} dev eth0").unwrap();
    }
    fs::write(&batch, entries).unwrap();
    for host in all() {
        host.configure(&format!(
            "echo 1 > /proc/sys/net/ipv6/conf/eth0/disable_ipv6
             ip link set eth0 address {}
             ip -batch {}",
            mac(host),
            batch.display()
        ));
    }
}

/// Starts one daemon after the other, because they would starve if all started at once.
fn form_cluster<'lab>(lab: &'lab Lab, clock: &Clock) -> Cluster<'lab> {
    let mut cluster = Cluster::prepare(lab, &Options::default());
    for index in 0..lab.hosts().len() {
        let node = cluster.node_mut(index);
        node.set_program(clock.program());
        node.start_and_wait();
        let is_slowed = clock.is_read_by(node.process());
        assert!(is_slowed, "dfnode must be linked dynamically with glibc");
    }
    cluster.wait_for_members(lab.hosts().len(), JOIN_TIMEOUT);
    thread::sleep(SETTLE);
    cluster
}

fn slow_links(plan: &Plan, lab: &Lab, factor: u32) {
    for index in 0..lab.hosts().len() {
        lab.reshape(index, Shape::Slowed(plan.mbit, factor));
    }
    lab.reshape_source(Shape::Slowed(plan.source_mbit, factor));
    let timeout = MIN_RTO_MS * factor;
    for host in lab.hosts().iter().chain([lab.source()]) {
        host.configure(&format!(
            "ip route change $(ip route show dev eth0) dev eth0 rto_min {timeout}ms"
        ));
    }
}

/// Runs one job for each host, and checks every output.
fn download(lab: &Lab, origin: &Origin, content: &Content, jobs: Vec<Job>, factor: u32) -> Figures {
    rustix::fs::sync();
    origin.forget();
    let counters: Vec<_> = lab.hosts().iter().map(Host::counters).collect();
    let (busy_before, all_before) = machine_ticks();
    let all = run_all(jobs.into_iter().map(|job| job.within(TIMEOUT)).collect());
    let (busy, ticks) = machine_ticks();
    let received = lab.hosts().iter().zip(counters);
    let received = received.map(|(host, before)| host.counters().since(before).received_bytes);
    let received = median(received.map(float).collect());
    for (host, done) in lab.hosts().iter().zip(&all) {
        done.expect_success(host.name());
        content.check_and_remove(host);
    }
    let started = all.iter().map(|done| done.started).min().unwrap();
    let ended = all.iter().map(|done| done.ended).max().unwrap();
    let sent = origin.requests().iter().map(|it| it.body_bytes).sum();
    Figures {
        factor,
        seconds: ((ended - started) / factor).as_secs_f64(),
        copies: float(sent) / float(content.bytes()),
        received: received / float(content.bytes()),
        links: None,
        cpu: None,
        busy: float(busy - busy_before) / float(ticks - all_before),
    }
}

fn links_opened(host: &Host) -> f64 {
    let mut curl = host.command("curl");
    curl.args(["-sSf", "http://127.0.0.1:65002/metrics"]);
    let done = Job::new(curl).run();
    let mut lines = done.expect_success("metrics").stdout.lines();
    let value = lines.find_map(|line| line.strip_prefix("dfnode_links_opened_total "));
    value.unwrap().parse().unwrap()
}

/// The ticks in which the machine's processors have worked, and all their ticks.
fn machine_ticks() -> (u64, u64) {
    let stat = fs::read_to_string("/proc/stat").unwrap();
    let fields = stat.split_whitespace().skip(1).take(8);
    let ticks: Vec<u64> = fields.map(|field| field.parse().unwrap()).collect();
    let (all, idle, waiting) = (ticks.iter().sum::<u64>(), ticks[3], ticks[4]);
    (all - idle - waiting, all)
}

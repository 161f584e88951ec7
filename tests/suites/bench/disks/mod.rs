//! Hosts whose disk is slower than their link get an image or a file: directly, and through the nodes.
//!
//! Each host has one disk for its engines, its cache and its output. The defaults are a tenth of a cloud's ordinary volume
//! and of a link of 10 Gbit/s, so that two processors keep up.

mod slow_disk;

use std::os::unix::fs::symlink;
use std::time::{Duration, Instant, SystemTime};
use std::{fs, thread};

use dfnode_node::limits::ByteSize;
use dfnode_tests::cluster::Node;
use dfnode_tests::engines::{Client, Engines, Way};
use dfnode_tests::files::noise;
use dfnode_tests::lab::{Host, Job, Lab, Shape};
use dfnode_tests::proxy_nodes;
use dfnode_tests::registries::{Registries, SITE, curl};

use self::slow_disk::{MemoryLimit, SlowDisk};
use crate::figures::{Report, float, length, median};

/// A folder on the slow disk, as the hosts see it.
const ON_DISK: &str = "/var/lib/containers";
const TIMEOUT: Duration = Duration::from_mins(30);

/// The options of this benchmark.
#[derive(clap::Args)]
pub(crate) struct Plan {
    /// How many hosts there are.
    #[arg(long, default_value_t = 2)]
    hosts: usize,
    /// How many of them have a slow disk. Default: all.
    #[arg(long)]
    slow: Option<usize>,
    /// What a slow disk writes in a second.
    #[arg(long, default_value = "12500KB")]
    disk: ByteSize,
    /// The rate of all links, both ways.
    #[arg(long, default_value_t = 1000)]
    mbit: u32,
    /// What gets the content. `file` compares `get` with curl.
    #[arg(long, default_value = "containerd")]
    work: Work,
    /// The sizes of the layers. A file has their sum.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "10MB,2MB,50MB,25MB,10MB,3MB"
    )]
    layers: Vec<ByteSize>,
    /// Measure only the first host, after the last has got the content.
    #[arg(long)]
    next: bool,
    /// A limit on each daemon's memory, with its page cache.
    #[arg(long)]
    memory: Option<ByteSize>,
    /// How much the page cache keeps for a slow disk before writes block. It needs Linux 6.2.
    #[arg(long)]
    dirty: Option<ByteSize>,
    /// The first host begins so many seconds before the others.
    #[arg(long, default_value_t = 0)]
    lead: u64,
    /// The number of runs; the medians are shown.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Work {
    Containerd,
    Docker,
    Podman,
    File,
}

impl Work {
    const fn client(self) -> Option<Client> {
        match self {
            Self::Containerd => Some(Client::Ctr),
            Self::Docker => Some(Client::Docker),
            Self::Podman => Some(Client::Podman),
            Self::File => None,
        }
    }
}

const COLUMNS: [&str; 4] = [
    "slow hosts, s",
    "other hosts, s",
    "written ÷ size",
    "copies",
];
type Figures = [Option<f64>; COLUMNS.len()];

pub(crate) fn measure(plan: &Plan) -> Report {
    let runs: Vec<[Figures; 2]> = (0..plan.runs)
        .map(|_| [Way::Proxy, Way::Native].map(|way| run(plan, way)))
        .inspect(|[ours, plain]| eprintln!("dfnode {ours:.2?}, plain {plain:.2?}"))
        .collect();
    let title = format!(
        "{:?} on {} hosts at {} Mbit whose slow disks write {} a second, median of {}",
        plan.work, plan.hosts, plan.mbit, plan.disk, plan.runs
    );
    let mut report = Report::new(title, &COLUMNS);
    let mut row = |name, cell: &dyn Fn(&[Figures; 2], usize) -> Option<f64>| {
        let middle = |column| {
            let all: Option<Vec<_>> = runs.iter().map(|run| cell(run, column)).collect();
            all.map(median)
        };
        report.row(name, (0..COLUMNS.len()).map(middle).collect());
    };
    row("dfnode", &|[ours, _], column| ours[column]);
    row("plain", &|[_, plain], column| plain[column]);
    row("ratio", &|[ours, plain], column| {
        Some(ours[column]? / plain[column]?)
    });
    report
}

/// Measures one contender in a lab of its own.
fn run(plan: &Plan, way: Way) -> Figures {
    let mut lab = Lab::new(plan.hosts, Shape::Mbit(plan.mbit), Shape::Mbit(plan.mbit));
    let mount = |host: &Host| {
        symlink(format!("{ON_DISK}/dfnode"), host.dir().join("data")).unwrap();
        let disk = SlowDisk::mount(&host.dir().join("volumes"));
        fs::create_dir_all(host.dir().join("volumes/containers/dfnode")).unwrap();
        disk
    };
    let disks: Vec<_> = lab.hosts().iter().map(mount).collect();
    let registries = Registries::open(&mut lab);
    let size = publish(plan, &registries);
    let mut limits = Vec::new();
    let mut cluster =
        proxy_nodes::prepare(&lab, &[("DFNODE_CONTAINERD_ROOT", "/var/lib/containerd")]);
    if way == Way::Proxy {
        cluster.start_all();
        for index in 0..plan.hosts {
            let pid = cluster
                .node_mut(index)
                .process()
                .pid()
                .as_raw_nonzero()
                .get();
            limits.extend(plan.memory.map(|it| MemoryLimit::of(pid, it.0)));
        }
    }
    let caller = |node| Caller::start(node, way, plan.work);
    let mut callers: Vec<_> = cluster.nodes().iter().map(caller).collect();
    let before = lab.source().counters();
    if plan.next && way == Way::Proxy {
        callers.last_mut().unwrap().get();
    }
    let measured = if plan.next { 1 } else { plan.hosts };
    let slow = plan.slow.unwrap_or(measured).min(measured);
    let written: Vec<_> = disks.iter().map(SlowDisk::written_bytes).collect();
    for disk in &disks[..slow] {
        disk.limit(plan.disk.0);
        if let Some(bytes) = plan.dirty {
            disk.limit_dirty(bytes.0);
        }
    }
    let seconds: Vec<f64> = thread::scope(|scope| {
        let mut running = Vec::new();
        for caller in &mut callers[..measured] {
            running.push(scope.spawn(move || caller.get()));
            if running.len() == 1 {
                thread::sleep(Duration::from_secs(plan.lead));
            }
        }
        running.into_iter().map(|it| it.join().unwrap()).collect()
    });
    disks[0].limit(0);
    let written = disks[0].written_bytes() - written[0];
    let sent = lab.source().counters().since(before).sent_bytes;
    let longest = |seconds: &[f64]| seconds.iter().copied().reduce(f64::max);
    [
        longest(&seconds[..slow]),
        longest(&seconds[slow.max(usize::from(plan.lead > 0))..]),
        Some(float(written) / float(size)),
        Some(float(sent) / float(size)),
    ]
}

/// Publishes the content, and a tiny image that starts an engine. Returns the content's size.
fn publish(plan: &Plan, registries: &Registries) -> u64 {
    let sizes: Vec<_> = plan.layers.iter().copied().map(length).collect();
    if plan.work.client().is_none() {
        let content = noise(1, sizes.iter().sum());
        let path = registries.site().join("file");
        fs::write(&path, &content).unwrap();
        // dfnode reads a file that has only just changed as a single response.
        let a_day_ago = SystemTime::now() - Duration::from_hours(24);
        let file = fs::File::open(path).unwrap();
        file.set_modified(a_day_ago).unwrap();
        return content.len() as u64;
    }
    let storage = registries.storage();
    storage.image("test/tiny", storage.layers(1, &[1000]));
    let image = storage.image("test/large", storage.layers(2, &sizes));
    image.wire_bytes()
}

/// What gets the content on one host.
struct Caller<'a> {
    node: &'a Node<'a>,
    way: Way,
    work: Work,
    engines: Engines<'a>,
}

impl<'a> Caller<'a> {
    fn start(node: &'a Node<'a>, way: Way, work: Work) -> Self {
        let mut engines = Engines::new(node.host(), way);
        if let Some(client) = work.client() {
            engines
                .pull(client, "registry.test/test/tiny", None)
                .unwrap();
        }
        Self {
            node,
            way,
            work,
            engines,
        }
    }

    /// Returns the seconds that it took.
    fn get(&mut self) -> f64 {
        let began = Instant::now();
        if let Some(client) = self.work.client() {
            let pulled = self.engines.pull(client, "registry.test/test/large", None);
            pulled.unwrap();
        } else {
            let (url, output) = (format!("https://{SITE}/file"), format!("{ON_DISK}/file"));
            let mut command = curl(self.node.host());
            command.args(["--fail", "--max-time", "0", "-o", &output, &url]);
            if self.way == Way::Proxy {
                command = self.node.get_command(&url, output.as_ref());
            }
            Job::new(command).within(TIMEOUT).run().expect_success(&url);
        }
        began.elapsed().as_secs_f64()
    }
}

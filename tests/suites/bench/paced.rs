//! Measures reads from a store that limits each connection, compared with aria2 and s5cmd.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use dfnode_node::limits::ByteSize;
use dfnode_tests::cluster::Cluster;
use dfnode_tests::files::noise;
use dfnode_tests::lab::{Lab, Shape};
use dfnode_tests::stores::{ENDPOINT, Kind, Store};

use crate::figures::{Report, float, length};

/// The options of this benchmark.
#[derive(clap::Args)]
pub(crate) struct Plan {
    /// What one connection brings in a second.
    #[arg(long, default_value = "2MB")]
    rate: ByteSize,
    /// The size of the large file.
    #[arg(long, default_value = "1GB")]
    file: ByteSize,
    /// The number of shards.
    #[arg(long, default_value_t = 30)]
    shards: u64,
    /// The size of each.
    #[arg(long, default_value = "50MB")]
    shard: ByteSize,
    /// Confine the daemon to this much memory, by a cgroup.
    #[arg(long)]
    memory: Option<ByteSize>,
}

/// A cgroup with a limit on memory. Drop it after its process has ended.
struct Confinement(PathBuf);

impl Confinement {
    fn new(bytes: u64) -> Self {
        let own = fs::read_to_string("/proc/self/cgroup").unwrap();
        let version_1 = own.lines().find_map(|line| line.split_once(":memory:"));
        let (parent, file) = version_1.map_or_else(
            || (String::new(), "memory.max"),
            |(_, path)| (format!("/memory{path}"), "memory.limit_in_bytes"),
        );
        let group = format!("/sys/fs/cgroup{parent}/dfnode-bench-{}", std::process::id());
        let this = Self(group.into());
        fs::create_dir(&this.0).unwrap();
        fs::write(this.0.join(file), bytes.to_string()).unwrap();
        this
    }
}

/// Moves a process of the lab into `group`. Its host has a `/sys` of its own, in which it must be able to read its limit.
fn confine(pid: &str, group: &Path) {
    fs::write(group.join("cgroup.procs"), pid).unwrap();
    let mount = if group.starts_with("/sys/fs/cgroup/memory") {
        "mount -t tmpfs none $0; mkdir $0/memory; mount -t cgroup -o memory none $0/memory"
    } else {
        "mount -t cgroup2 none $0"
    };
    let script = format!("if [ -z \"$(ls $0)\" ]; then {mount}; fi");
    let mut shell = Command::new("nsenter");
    shell.args(["-m", "-t", pid, "sh", "-ec", &script, "/sys/fs/cgroup"]);
    assert!(shell.status().unwrap().success());
}

impl Drop for Confinement {
    fn drop(&mut self) {
        drop(fs::remove_dir(&self.0));
    }
}

/// One host reads in each way once, with an empty cache. The copies include all headers, and the peak is that so far.
pub(crate) fn measure(plan: &Plan) -> Report {
    let title = format!(
        "a file of {}, and {} shards of {}, at {}/s for each connection",
        plan.file, plan.shards, plan.shard, plan.rate
    );
    let mut report = Report::new(title, &["s", "copies", "requests", "daemon's peak MiB"]);
    let confinement = plan.memory.map(|limit| Confinement::new(limit.0));
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let (store, mut cluster) = (Store::start(&lab, Kind::PacedS3), Cluster::start(&lab));
    if let Some(Confinement(group)) = &confinement {
        let daemon = cluster.node_mut(0).process().pid().as_raw_nonzero();
        confine(&daemon.to_string(), group);
    }
    let node = &cluster.nodes()[0];
    store.put(&[("file", &noise(0, length(plan.file)))]);
    for index in 1..=plan.shards {
        store.put(&[(
            &format!("shards/{index}"),
            &noise(index, length(plan.shard)),
        )]);
    }
    store.run(
        node,
        &format!("curl -fsS -X PUT {ENDPOINT}/rate/{}", plan.rate.0),
    );
    let mut time = |name, script: &str, bytes| {
        store.run(node, "dfnode rm --all; rm -rf out");
        let (before, seen) = (lab.source().counters(), store.log().lines().count());
        let seconds = store.run(node, script).took().as_secs_f64();
        let sent = lab.source().counters().since(before).sent_bytes;
        let requests = (store.log().lines().count() - seen) as u64;
        let peak = float(node.usage().peak_rss_bytes >> 20);
        let figures = [seconds, float(sent) / float(bytes), float(requests), peak];
        report.row(name, figures.map(Some).into());
    };
    let (file, shards) = (plan.file.0, plan.shards * plan.shard.0);
    let url = format!("{ENDPOINT}/bucket/file");
    time("aria2c", &format!("aria2c -q -x16 -s16 -o out {url}"), file);
    let digest = store.run(node, "sha256sum out").stdout;
    time("by URL", &format!("dfnode get -q {url} -o out"), file);
    let layer = format!("{ENDPOINT}/v2/app/blobs/sha256:{digest:.64}");
    time(
        "as a layer",
        &format!("curl -fsSL -x 127.0.0.1:65001 {layer} -o out"),
        file,
    );
    let s5cmd = format!("s5cmd --log error --endpoint-url {ENDPOINT} cp \"$URL/shards/*\" out/");
    time("s5cmd", &s5cmd, shards);
    time("shards", "dfnode get -q $URL/shards/ -o out", shards);
    time(
        "as a pin",
        "dfnode pin $URL/shards/ --hosts all --wait",
        shards,
    );
    report
}

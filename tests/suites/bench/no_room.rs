//! Hosts pull the layers of an image that another host has: first without any room in their caches, and then with room.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use dfnode_node::limits::ByteSize;
use dfnode_tests::cluster::Node;
use dfnode_tests::engines::PROXY;
use dfnode_tests::files::{noise, sha256_of};
use dfnode_tests::lab::{Job, Lab, Shape, run_all};
use dfnode_tests::proxy_nodes;
use dfnode_tests::registries::{Registries, curl};

use crate::figures::{Report, float, length};

const TIMEOUT: Duration = Duration::from_mins(30);
const REPOSITORY: &str = "test/large";
/// A layer is made in parts of this length, because it may be larger than the memory.
const PART_BYTES: usize = 16 << 20;

/// The options of this benchmark.
#[derive(clap::Args)]
pub(crate) struct Plan {
    /// How many hosts pull.
    #[arg(long, default_value_t = 4)]
    hosts: usize,
    /// The rate of all links, both ways; 0 leaves them unshaped.
    #[arg(long, default_value_t = 200)]
    mbit: u32,
    /// The sizes of the layers.
    #[arg(long, value_delimiter = ',', default_value = "200MB,60MB,20MB,100KB")]
    layers: Vec<ByteSize>,
    /// The program of the host that has the image, such as an older release.
    #[arg(long, value_name = "PATH")]
    holder: Option<PathBuf>,
    /// Leave out the hosts with room, which need the disk space.
    #[arg(long)]
    only_without: bool,
}

pub(crate) fn measure(plan: &Plan) -> Report {
    let shape = if plan.mbit == 0 {
        Shape::Unshaped
    } else {
        Shape::Mbit(plan.mbit)
    };
    let mut lab = Lab::new(plan.hosts + 1, shape, shape);
    let registries = Registries::open(&mut lab);
    let layers = (1..).zip(&plan.layers);
    let urls: Vec<String> = layers
        .map(|(seed, size)| publish(&registries, seed, length(*size)))
        .collect();
    let bytes: u64 = plan.layers.iter().map(|size| size.0).sum();
    let mut cluster = proxy_nodes::prepare(&lab, &[]);
    if let Some(program) = &plan.holder {
        cluster.node_mut(0).set_program(program);
    }
    cluster.node_mut(0).set_env("DFNODE_CACHE_SIZE", "1T");
    cluster.start_all();
    pull(&cluster.nodes()[..1], &urls);
    let title = format!(
        "{} hosts pull {} that another has, at {} Mbit",
        plan.hosts,
        ByteSize(bytes),
        plan.mbit
    );
    let mut report = Report::new(
        title,
        &["s", "registry's copies", "holder's copies", "peak RSS MiB"],
    );
    let mut times = Vec::new();
    for (name, cache_size) in [("without room", "1"), ("with room", "1T")] {
        for index in 1..=plan.hosts {
            let node = cluster.node_mut(index);
            node.set_env("DFNODE_CACHE_SIZE", cache_size);
            node.kill();
            node.start_and_wait();
        }
        cluster.wait_for_members(plan.hosts + 1, Duration::from_mins(1));
        let pullers = &cluster.nodes()[1..];
        let senders = [lab.source(), &lab.hosts()[0]].map(|host| (host, host.counters()));
        let seconds = pull(pullers, &urls);
        let [registry, holder] = senders
            .map(|(host, before)| float(host.counters().since(before).sent_bytes) / float(bytes));
        let peak = pullers.iter().map(|node| node.usage().peak_rss_bytes).max();
        let peak = peak.map(|bytes| float(bytes) / float(1 << 20));
        report.row(
            name,
            vec![Some(seconds), Some(registry), Some(holder), peak],
        );
        times.push(seconds);
        if plan.only_without {
            return report;
        }
    }
    report.fact("time without room / with room", times[0] / times[1]);
    report
}

/// Puts a blob into the registry's storage, and returns its URL.
fn publish(registries: &Registries, seed: u64, bytes: usize) -> String {
    let storage = registries.storage();
    let draft = storage.dir().join("draft");
    let mut file = File::create(&draft).unwrap();
    for at in (0..bytes).step_by(PART_BYTES) {
        file.write_all(&noise(seed + at as u64, PART_BYTES.min(bytes - at)))
            .unwrap();
    }
    let digest = format!("sha256:{}", sha256_of(&draft).unwrap());
    let path = storage.file(&digest);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::rename(draft, path).unwrap();
    let mut layer = storage.layer(Vec::new());
    layer.blob.digest.clone_from(&digest);
    storage.image(REPOSITORY, vec![layer]);
    format!("https://registry.test/v2/{REPOSITORY}/blobs/{digest}")
}

/// The seconds until all nodes have sent all layers to a client. A proxy ends a layer only if it has its digest.
fn pull(nodes: &[Node<'_>], urls: &[String]) -> f64 {
    let mut jobs = Vec::new();
    for node in nodes {
        for url in urls {
            let mut command = curl(node.host());
            command.args(["--fail", "--max-time", "0", "-o", "/dev/null", "--proxy"]);
            command.arg(format!("http://{PROXY}")).arg(url);
            jobs.push(Job::new(command).within(TIMEOUT));
        }
    }
    let all = run_all(jobs);
    for done in &all {
        done.expect_success("curl");
    }
    let started = all.iter().map(|done| done.started).min().unwrap();
    (all.iter().map(|done| done.ended).max().unwrap() - started).as_secs_f64()
}

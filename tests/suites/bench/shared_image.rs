//! Measures the import of an image, its pull on all other hosts, and what a new top layer costs.

use std::fs;
use std::path::PathBuf;

use dfnode_node::limits::ByteSize;
use dfnode_tests::cluster::{Cluster, Node};
use dfnode_tests::files::{noise, sha256, sha256_of};
use dfnode_tests::lab::{Host, Job, Lab, Shape, run_all};
use dfnode_tests::servers::origin::Origin;
use serde_json::json;

use crate::figures::{Report, float, length, median};
use crate::memory::Memory;

/// The percentages of the image's layers.
const LAYERS: [usize; 5] = [60, 20, 10, 7, 3];
const TOP_BYTES: usize = 5_000_000;
const MIB: f64 = 1_048_576.0;

/// The options of this benchmark.
#[derive(clap::Args)]
pub(crate) struct Plan {
    /// The hosts that pull. With none, only the import is measured.
    #[arg(long, default_value_t = 6)]
    hosts: usize,
    /// The rate of all links.
    #[arg(long, default_value_t = 100)]
    mbit: u32,
    /// The size of the image.
    #[arg(long, default_value = "200MB")]
    size: ByteSize,
    /// How many runs, each with a new cluster.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
}

/// An OCI folder that grows.
struct Layout {
    folder: PathBuf,
    layers: Vec<serde_json::Value>,
}

impl Layout {
    fn blob(&self, kind: &str, content: &[u8]) -> serde_json::Value {
        let (digits, blobs) = (sha256(content), self.folder.join("blobs/sha256"));
        fs::create_dir_all(&blobs).unwrap();
        fs::write(blobs.join(&digits), content).unwrap();
        let kind = format!("application/vnd.oci.image.{kind}");
        json!({"mediaType": kind, "digest": format!("sha256:{digits}"), "size": content.len()})
    }

    fn add_layer(&mut self, bytes: usize) {
        let layer = self.blob("layer.v1.tar", &noise(self.layers.len() as u64, bytes));
        self.layers.push(layer);
    }

    /// Shares its archive under `tag`. Returns the seconds, and the command's peak memory in MiB.
    fn share(&self, node: &Node<'_>, tag: &str, flags: &[&str]) -> [f64; 2] {
        let config = self.blob("config.v1+json", br#"{"os": "linux"}"#);
        let manifest = json!({"schemaVersion": 2, "config": config, "layers": self.layers});
        let manifest = self.blob("manifest.v1+json", manifest.to_string().as_bytes());
        let index = json!({"schemaVersion": 2, "manifests": [manifest]});
        fs::write(self.folder.join("index.json"), index.to_string()).unwrap();
        let archive = self.folder.with_extension("tar");
        let mut writer = tar::Builder::new(fs::File::create(&archive).unwrap());
        writer.append_dir_all(".", &self.folder).unwrap();
        writer.into_inner().unwrap().sync_all().unwrap();
        let mut share = node.command(&["share", "--image", &format!("app:{tag}")]);
        share.args(flags).arg(archive);
        let done = Job::new(share).run();
        done.expect_success("share");
        let peak = float(done.usage.peak_rss_bytes) / MIB;
        [done.took().as_secs_f64(), peak]
    }

    /// All `nodes` ask their mirrors for the manifest, and then for three layers at a time. Returns the longest time.
    fn pull(&self, nodes: &[Node<'_>], tag: &str) -> f64 {
        let digests = || self.layers.iter().map(|it| it["digest"].as_str().unwrap());
        let url = |path: String| format!("http://127.0.0.1:65001/v2/app/{path}?ns=dfnode.invalid");
        let output = |node: &Node<'_>, name: &str| node.host().dir().join(name);
        let pull = |node: &Node<'_>| {
            let mut shell = node.host().command("sh");
            let script =
                r#"curl -sSf "$0" && exec curl -sSfZ --parallel-immediate --parallel-max 3 "$@""#;
            shell.args(["-c", script, &url(format!("manifests/{tag}"))]);
            for digest in digests() {
                shell.arg("-o").arg(output(node, digest));
                shell.arg(url(format!("blobs/{digest}")));
            }
            Job::new(shell)
        };
        let mut slowest = 0.0_f64;
        for (node, done) in nodes.iter().zip(run_all(nodes.iter().map(pull).collect())) {
            slowest = slowest.max(done.expect_success("curl").took().as_secs_f64());
            for digest in digests() {
                assert!(digest.ends_with(&sha256_of(&output(node, digest)).unwrap()));
            }
        }
        slowest
    }
}

/// The bound is the time in which the sharer's link carries one copy, at the payload rate of one curl.
pub(crate) fn measure(plan: &Plan) -> Report {
    let title = format!(
        "an image of {} from one host to {}, {} Mbit",
        plan.size, plan.hosts, plan.mbit
    );
    let columns = [
        "import s",
        "command MiB",
        "daemon MiB",
        "pull × bound",
        "MB beyond a new layer",
    ];
    let mut report = Report::new(title, &columns);
    let _memory = Memory::warm(plan.size.0 * 2 * (plan.hosts as u64 + 2));
    let mut ratios = Vec::new();
    for run in 1..=plan.runs {
        let figures = once(plan);
        ratios.extend(figures[3]);
        report.row(&format!("run {run}"), figures.into());
    }
    if !ratios.is_empty() {
        report.fact("median × bound", median(ratios.clone()));
        report.fact("worst × bound", ratios.into_iter().fold(0.0, f64::max));
    }
    report
}

fn once(plan: &Plan) -> [Option<f64>; 5] {
    let link = Shape::Mbit(plan.mbit);
    let lab = Lab::new(1 + plan.hosts, link, link);
    let cluster = Cluster::start(&lab);
    let (sharer, others) = cluster.nodes().split_first().unwrap();
    let mut layout = Layout {
        folder: sharer.host().dir().join("image"),
        layers: Vec::new(),
    };
    for percent in LAYERS {
        layout.add_layer(length(plan.size) / 100 * percent);
    }
    let [import, command] = layout.share(sharer, "1", &["--replicas=0"]).map(Some);
    let daemon = Some(float(sharer.usage().peak_rss_bytes) / MIB);
    if others.is_empty() {
        return [import, command, daemon, None, None];
    }
    let bound = float(plan.size.0) / rate(&lab, sharer, length(plan.size) / 8);
    let ratio = layout.pull(others, "1") / bound;

    layout.add_layer(TOP_BYTES);
    let before: Vec<_> = lab.hosts().iter().map(Host::counters).collect();
    layout.share(sharer, "2", &[]);
    layout.pull(others, "2");
    let hosts = lab.hosts().iter().zip(before);
    let received = hosts.map(|(host, before)| host.counters().since(before).received_bytes);
    let beyond = (float(received.max().unwrap()) - float(TOP_BYTES as u64)) / 1e6;
    [import, command, daemon, Some(ratio), Some(beyond)]
}

/// The bytes a second that one curl gets over the node's link.
fn rate(lab: &Lab, node: &Node<'_>, bytes: usize) -> f64 {
    let origin = Origin::start(lab.source());
    origin.publish("probe", &noise(0, bytes));
    let mut curl = node.host().command("curl");
    curl.args(["-sSf", "-w", "%{speed_download}", "-o", "/dev/null"]);
    curl.arg(origin.url("probe"));
    let done = Job::new(curl).run();
    done.expect_success("curl").stdout.parse().unwrap()
}

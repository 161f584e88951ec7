//! The content that a fleet downloads, and the commands that do it.

use std::path::PathBuf;
use std::process::Command;
use std::{fmt, fs};

use dfnode_node::limits::ByteSize;
use dfnode_tests::cluster::Node;
use dfnode_tests::files::{noise, sha256};
use dfnode_tests::lab::{Host, Job};
use dfnode_tests::servers::origin::Origin;

use crate::figures::length;

const LAYERS: usize = 30;
/// Each layer has this percentage of the bytes that the larger ones leave. Most are small, as in real images.
const LAYER_PERCENT: usize = 28;
/// Every seventh layer by size follows next, so that large and small ones are mixed.
const STRIDE: usize = 7;
/// How many layers a host pulls at a time, as docker does.
const PARALLEL: &str = "3";

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(super) enum Work {
    /// One file, with `dfnode get`.
    File,
    /// 30 layers by their digests, with curl through the proxy, three at a time.
    Image,
}

pub(super) struct Content {
    work: Work,
    size: ByteSize,
    /// Each file's SHA-256, which is also its name, and its bytes.
    files: Vec<(String, Vec<u8>)>,
}

impl Content {
    pub(super) fn new(work: Work, size: ByteSize) -> Self {
        let lengths = match work {
            Work::File => vec![length(size)],
            Work::Image => layer_lengths(length(size)),
        };
        let files = (0..).zip(lengths).map(|(seed, bytes)| noise(seed, bytes));
        let files = files.map(|bytes| (sha256(&bytes), bytes)).collect();
        Self { work, size, files }
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.size.0
    }

    pub(super) fn publish(&self, origin: &Origin) {
        for (name, bytes) in &self.files {
            origin.publish(name, bytes);
        }
    }

    /// The download without dfnode.
    pub(super) fn plain(&self, origin: &Origin, host: &Host) -> Job {
        Job::new(self.curl(origin, host, ""))
    }

    /// The download with dfnode.
    pub(super) fn shared(&self, origin: &Origin, node: &Node<'_>) -> Job {
        let (name, _) = &self.files[0];
        match self.work {
            Work::File => node.get(&origin.url(name), &output(node.host(), name)),
            Work::Image => Job::new(self.curl(origin, node.host(), "127.0.0.1:65001")),
        }
    }

    pub(super) fn check_and_remove(&self, host: &Host) {
        for (name, bytes) in &self.files {
            let output = output(host, name);
            let is_right = fs::read(&output).is_ok_and(|got| got == *bytes);
            assert!(is_right, "{} is wrong", output.display());
            fs::remove_file(output).unwrap();
        }
    }

    fn curl(&self, origin: &Origin, host: &Host, proxy: &str) -> Command {
        let mut curl = host.command("curl");
        curl.args(["--no-progress-meter", "--fail", "--proxy", proxy]);
        curl.args(["--parallel", "--parallel-immediate"]);
        curl.args(["--parallel-max", PARALLEL]);
        for (name, _) in &self.files {
            let url = match self.work {
                Work::File => origin.url(name),
                Work::Image => origin.url(&format!("v2/many/app/blobs/sha256:{name}")),
            };
            curl.arg(url).arg("-o").arg(output(host, name));
        }
        curl
    }
}

impl fmt::Display for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.work {
            Work::File => write!(f, "a file of {}", self.size),
            Work::Image => write!(f, "an image of {} in {LAYERS} layers", self.size),
        }
    }
}

fn output(host: &Host, name: &str) -> PathBuf {
    host.dir().join(name)
}

/// The layers' lengths, in the order of the pull.
fn layer_lengths(mut left: usize) -> Vec<usize> {
    let mut by_size = Vec::new();
    for _ in 1..LAYERS {
        let layer = left * LAYER_PERCENT / 100;
        by_size.push(layer);
        left -= layer;
    }
    by_size.push(left);
    let order = (0..LAYERS).map(|place| place * STRIDE % LAYERS);
    order.map(|rank| by_size[rank]).collect()
}

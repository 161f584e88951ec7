//! The content that a fleet downloads, and the commands that do it.

use std::path::PathBuf;
use std::process::Command;
use std::{fmt, fs};

use dfnode_node::limits::ByteSize;
use dfnode_tests::cluster::Node;
use dfnode_tests::files::{noise, sha256};
use dfnode_tests::lab::{Host, Job, SOURCE_NAME};
use dfnode_tests::servers::origin::Origin;

use super::bucket;
use crate::figures::length;

pub(crate) const SMALL_BYTES: u64 = 10_000;
/// The start of the name of each folder of small files.
pub(super) const SMALL_FOLDER: &str = "small-";
const LAYERS: usize = 30;
/// Each layer has this percentage of the bytes that the larger ones leave. Most are small, as in real images.
const LAYER_PERCENT: usize = 28;
/// Every seventh layer by size follows next, so that large and small ones are mixed.
const STRIDE: usize = 7;

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum Work {
    /// One file, with `dfnode get`.
    File,
    /// 30 layers by their digests, with curl through the proxy, three at a time.
    Image,
    /// Objects of 10 KB in a public bucket, with `dfnode get s3://…`. Plain curl needs no listing, and gets 16 at a time.
    Bucket,
    /// Files of 10 KB by their URLs, with curl through the proxy, 16 at a time.
    Urls,
}

impl Work {
    /// How many files curl downloads at a time. docker pulls three layers.
    const fn parallel(self) -> &'static str {
        match self {
            Self::File | Self::Image => "3",
            // More connections overflow the queue of a slow uplink, and make plain curl slower.
            Self::Bucket | Self::Urls => "16",
        }
    }
}

pub(crate) struct Content {
    work: Work,
    size: ByteSize,
    /// The folder of the small files, which is also their bucket.
    folder: String,
    /// Each file's path at the source, and its bytes. The path of a single file or a layer is its SHA-256.
    files: Vec<(String, Vec<u8>)>,
}

impl Content {
    /// Contents with different numbers have different paths and bytes.
    pub(crate) fn new(work: Work, size: ByteSize, number: u32) -> Self {
        let folder = format!("{SMALL_FOLDER}{number}");
        let seeds = u64::from(number) << 32..;
        let by_digest = |(length, seed)| {
            let bytes = noise(seed, length);
            (sha256(&bytes), bytes)
        };
        let files = match work {
            Work::File => vec![by_digest((length(size), seeds.start))],
            Work::Image => {
                let lengths = layer_lengths(length(size)).into_iter();
                lengths.zip(seeds).map(by_digest).collect()
            }
            Work::Bucket | Work::Urls => {
                let all = noise(seeds.start, length(size));
                let parts = all.chunks(length(ByteSize(SMALL_BYTES))).enumerate();
                let file =
                    |(index, part): (_, &[u8])| (format!("{folder}/{index:05}.jpg"), part.into());
                parts.map(file).collect()
            }
        };
        Self {
            work,
            size,
            folder,
            files,
        }
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.size.0
    }

    pub(crate) fn publish(&self, origin: &Origin) {
        fs::create_dir(origin.file(&self.folder)).unwrap();
        for (name, bytes) in &self.files {
            origin.publish(name, bytes);
        }
        if matches!(self.work, Work::Bucket) {
            bucket::publish_listing(origin, &self.folder);
        }
    }

    /// The bytes of the response bodies in the source's log, without those of listings.
    pub(super) fn logged_bytes(&self, origin: &Origin) -> u64 {
        let listing = format!("/{}", bucket::listing_path(&self.folder));
        let requests = origin.requests();
        let of_files = requests.iter().filter(|it| it.path != listing);
        of_files.map(|it| it.body_bytes).sum()
    }

    /// The download without dfnode.
    pub(crate) fn plain(&self, origin: &Origin, host: &Host) -> Job {
        Job::new(self.curl(origin, host, ""))
    }

    /// The download with dfnode.
    pub(crate) fn shared(&self, origin: &Origin, node: &Node<'_>) -> Job {
        let (name, _) = &self.files[0];
        match self.work {
            Work::File => node.get(&origin.url(name), &output(node.host(), name)),
            Work::Image | Work::Urls => Job::new(self.curl(origin, node.host(), "127.0.0.1:65001")),
            Work::Bucket => node.get_with(
                &format!("s3://{}/", self.folder),
                &output(node.host(), &self.folder),
                &[
                    "--anonymous",
                    "--endpoint",
                    &format!("http://{SOURCE_NAME}"),
                ],
            ),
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
        curl.args(["--parallel-max", self.work.parallel(), "--create-dirs"]);
        for (name, _) in &self.files {
            let url = match self.work {
                Work::File | Work::Bucket | Work::Urls => origin.url(name),
                Work::Image => origin.url(&format!("v2/many/app/blobs/sha256:{name}")),
            };
            curl.arg(url).arg("-o").arg(output(host, name));
        }
        curl
    }
}

impl fmt::Display for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = self.files.len();
        match self.work {
            Work::File => write!(f, "a file of {}", self.size),
            Work::Image => write!(f, "an image of {} in {LAYERS} layers", self.size),
            Work::Bucket => write!(f, "a bucket of {count} objects of 10 KB"),
            Work::Urls => write!(f, "{count} URLs of 10 KB"),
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

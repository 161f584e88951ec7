//! What readers of ranges cost their source.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use bytes::Bytes;
use dfnode_proxy::Tools;

use crate::registry::{content, digest_of};
use crate::scripted::{Scripted, file, reply};
use crate::world::{Got, World, collect, eventually};

const RULE: &str = "/table.parquet";
const STORE: &str = "/bucket/table";
const HUB: &str = "/o/r/resolve/main/table";
const CHUNK: usize = 2000;
const GROUPS: usize = 10;
/// The number of a commit with which the server fails.
const DOWN: usize = 503;

/// One server that has the same file as a web server, a store, a hub and a registry.
struct Site {
    world: World,
    server: Scripted,
    bytes: Bytes,
    blob: String,
    /// The number of the hub's commit. With zero, the hub refuses its clients.
    commit: Arc<AtomicUsize>,
}

impl Site {
    async fn start(hosts: usize, length: usize) -> Self {
        let (bytes, commit) = (content(1, length), Arc::new(AtomicUsize::new(1)));
        let (copy, current, digest) = (bytes.clone(), Arc::clone(&commit), digest_of(&bytes));
        let blob = format!("/v2/a/blobs/{digest}");
        let server = Scripted::start(move |request| match current.load(SeqCst) {
            DOWN => reply(503, &[], ""),
            number if request.uri().path() == RULE => {
                file(request, &copy, &format!("\"{number}\""))
            }
            _ if !request.uri().path().contains("/resolve/") => file(request, &copy, "\"1\""),
            0 => reply(401, &[], ""),
            number => {
                let (commit, size) = (format!("{number:040}"), length.to_string());
                let headers = [
                    ("x-repo-commit", &*commit),
                    ("x-linked-etag", &digest[7..]),
                    ("x-linked-size", &size),
                    ("location", "/cdn"),
                ];
                reply(302, &headers, "")
            }
        })
        .await;
        let world =
            World::start_with(hosts, |it| it.rules = vec!["parquet".parse().unwrap()]).await;
        let mut tools = Tools::default();
        tools.hub = server.url.parse().ok();
        tools.stores = vec![server.url.parse().unwrap()];
        world.set_tools(&tools);
        Self {
            world,
            server,
            bytes,
            blob,
            commit,
        }
    }

    async fn get(&self, host: usize, path: &str, ranges: &str) -> Got {
        let host = self.world.host(host);
        let url = match path {
            HUB => format!("http://{}/hf{path}", host.addr()),
            _ => format!("{}{path}", self.server.url),
        };
        let request = host.client().get(url);
        collect(request.header("range", format!("bytes={ranges}")))
            .await
            .unwrap()
    }

    async fn read(&self, host: usize, path: &str, range: Range<usize>) {
        let asked = format!("{}-{}", range.start, range.end - 1);
        let got = self.get(host, path, &asked).await;
        assert!(got.status == 206 && got.body == self.bytes[range], "{path}");
    }

    /// Reads a narrow column, and returns the bytes and the requests that this has cost.
    async fn query(&self, host: usize, path: &str) -> (usize, usize) {
        let (bytes, requests) = (self.server.bytes(), self.server.seen().len());
        for group in (0..GROUPS).rev() {
            let at = 4 + group * self.bytes.len() / GROUPS;
            self.read(host, path, at..at + CHUNK).await;
        }
        (
            self.server.bytes() - bytes,
            self.server.seen().len() - requests,
        )
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_column_costs_only_its_own_bytes() {
    let site = Site::start(2, 2_000_000).await;
    for (path, requests) in [(RULE, GROUPS), (STORE, GROUPS), (HUB, 2 * GROUPS + 2)] {
        // One of the hosts must ask the other, which coordinates the file.
        for host in 0..2 {
            let cost = site.query(host, path).await;
            assert!(
                cost.0 == GROUPS * CHUNK && cost.1 <= requests,
                "{path}: {cost:?}"
            );
        }
    }
    let page = site.world.host(0).node().metrics().render();
    assert!(page.contains("proxy_bypasses_total{reason=\"sparse\"} 30"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_column_comes_from_the_files_holder() {
    let site = Site::start(3, 2_000_000).await;
    for path in [RULE, STORE, HUB] {
        assert!(site.get(0, path, "0-").await.body == site.bytes);
        for host in 0..3 {
            let is_shared = async || site.query(host, path).await.0 < CHUNK;
            eventually("the column comes from the cluster", is_shared).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_range_outlives_its_source() {
    let site = Site::start(2, 2_000_000).await;
    assert!(site.get(0, RULE, "0-").await.body == site.bytes);
    site.commit.store(DOWN, SeqCst);
    site.read(0, RULE, 1_000_000..1_002_000).await;
    // A client of the other host may have begun with another version elsewhere.
    site.read(1, RULE, 0..2000).await;
    assert_eq!(site.get(1, RULE, "1000000-1001999").await.status, 503);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shared_version_replaces_a_relayed_one() {
    let site = Site::start(2, 2_000_000).await;
    site.read(1, RULE, 1_900_000..1_902_000).await;
    site.commit.store(2, SeqCst);
    assert!(site.get(1, RULE, "0-").await.body == site.bytes);
    site.commit.store(DOWN, SeqCst);
    site.read(1, RULE, 1_000_000..1_002_000).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_other_version_continues_a_relayed_range() {
    let site = Site::start(2, 2_000_000).await;
    site.read(1, RULE, 1_900_000..1_902_000).await;
    site.commit.store(2, SeqCst);
    assert!(site.get(0, RULE, "0-").await.body == site.bytes);
    site.commit.store(DOWN, SeqCst);
    assert_eq!(site.get(1, RULE, "1000000-1001999").await.status, 503);
    site.read(1, RULE, 0..2000).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn short_ranges_in_order_are_shared() {
    let site = Site::start(2, 20 << 17).await;
    for host in 0..2 {
        for part in 0..20 {
            site.read(host, RULE, part << 17..(part + 1) << 17).await;
        }
    }
    assert!(site.server.bytes() < 25 << 17, "{}", site.server.bytes());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_small_file_in_one_range_is_not_sparse() {
    let site = Site::start(1, 50_000).await;
    site.read(0, RULE, 0..50_000).await;
    let page = site.world.host(0).node().metrics().render();
    assert!(!page.contains("proxy_bypasses_total{reason=\"sparse\"} 1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_hub_judges_each_sparse_range() {
    let site = Site::start(1, 1_000_000).await;
    for commit in 1..3 {
        site.commit.store(commit, SeqCst);
        let got = site.get(0, HUB, "-8").await;
        assert_eq!(got.headers["x-repo-commit"], format!("{commit:040}"));
    }
    site.commit.store(0, SeqCst);
    assert_eq!(site.get(0, HUB, "-8").await.status, 401);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lazy_layer_takes_blocks_only_beside_peers() {
    let alone = Site::start(1, 21_000_000).await;
    assert!(alone.query(0, &alone.blob).await.0 < (GROUPS + 1) * CHUNK);
    let site = Site::start(2, 21_000_000).await;
    let (first, _) = site.query(0, &site.blob).await;
    let (second, _) = site.query(1, &site.blob).await;
    assert!(second < CHUNK, "{first}, {second}");
}

#[tokio::test(flavor = "multi_thread")]
async fn scattered_ranges_of_one_request_cost_their_blocks() {
    let site = Site::start(1, 12_000_000).await;
    let starts = (10..40).map(|n| n * 300_000);
    let asked: Vec<_> = starts
        .clone()
        .map(|at| format!("{at}-{}", at + 19))
        .collect();
    let got = site.get(0, &site.blob, &asked.join(",")).await;
    let mut rest = got.body.windows(20);
    for at in starts {
        assert!(rest.any(|it| *it == site.bytes[at..at + 20]));
    }
    assert!(site.server.bytes() < 1_500_000, "{}", site.server.bytes());
}

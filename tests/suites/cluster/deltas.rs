//! A node that has an earlier version gets the next one as deltas, and whole blocks wherever that fails.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use dfnode_node::get::{Fetch, GetRequest};
use dfnode_node::internal_api::{ReplicaName, ReplicaRequest};
use dfnode_tests::files::{retrained, sha256};
use dfnode_tests::servers::counting::{Origin, Resource, noise};

use crate::fixture::{Cluster, ME, collect, counter, eventually};

const LENGTH: usize = 2 << 20;
const ALICE: &str = "Bearer alice";
const BOB: &str = "Bearer bob";

fn current(origin: &Origin, path: &str) -> Fetch {
    let mut request = GetRequest::new(origin.url(path));
    request.max_age = Some(Duration::ZERO);
    request.into()
}

fn signed(mut request: Fetch, authorization: &str) -> Fetch {
    request.headers = vec![("Authorization".to_owned(), authorization.to_owned())];
    request
}

fn saved(cluster: &Cluster, node: usize) -> u64 {
    counter(&cluster.node(node), "delta_saved_received_bytes_total")
}

fn fallbacks(cluster: &Cluster, node: usize, reason: &str) -> u64 {
    let series = format!("delta_fallbacks_total{{reason=\"{reason}\"}}");
    counter(&cluster.node(node), &series)
}

/// Downloads `content` on a node. Returns what deltas saved, in percent of the length.
async fn fetch(cluster: &Cluster, node: usize, request: Fetch, content: &[u8]) -> u64 {
    let before = saved(cluster, node);
    let download = cluster.node(node).fetch(ME, request).await.unwrap();
    assert!(collect(download).await.unwrap().bytes == content);
    (saved(cluster, node) - before) * 100 / content.len() as u64
}

/// Has node 0 download `content`, and then node 1. Returns what deltas saved the second.
async fn fetch_in_turn(cluster: &Cluster, request: Fetch, content: &[u8]) -> u64 {
    fetch(cluster, 0, request.clone(), content).await;
    fetch(cluster, 1, request, content).await
}

/// Publishes `content` at `/f`, and goes on like [`fetch_in_turn`].
async fn publish(cluster: &Cluster, origin: &Origin, content: &[u8]) -> u64 {
    origin.put("/f", Resource::file(content));
    fetch_in_turn(cluster, current(origin, "/f"), content).await
}

#[tokio::test(flavor = "multi_thread")]
async fn each_version_costs_its_difference() {
    let (origin, mut cluster) = (Origin::start(&[]).await, Cluster::start(2).await);
    let mut content = noise(LENGTH, 1);
    assert_eq!(publish(&cluster, &origin, &content).await, 0);
    for seed in [2, 3] {
        content = retrained(&content, seed);
        let saved = publish(&cluster, &origin, &content).await;
        assert!(saved >= 90, "{saved} %");
    }
    let tasks = cluster.node(1).tasks().await;
    assert!(tasks.len() == 1 && tasks[0].compression_saved >= saved(&cluster, 1));

    let newcomer = cluster.add().await;
    cluster.meet().await;
    assert_eq!(
        fetch(&cluster, newcomer, current(&origin, "/f"), &content).await,
        0
    );
    assert_eq!(fallbacks(&cluster, newcomer, "mismatch"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn versions_may_differ_in_their_block_size() {
    let (origin, cluster) = (Origin::start(&[]).await, Cluster::start(2).await);
    // Blocks have 32 KiB below 20 MiB, and 64 KiB from there on.
    let longer = noise(20 << 20, 1);
    let shorter = &longer[..(19 << 20) + 1000];
    publish(&cluster, &origin, shorter).await;
    for content in [&longer[..], shorter] {
        let saved = publish(&cluster, &origin, content).await;
        assert!(saved >= 90, "{saved} %");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn moved_bytes_cost_only_their_difference() {
    let (origin, cluster) = (Origin::start(&[]).await, Cluster::start(2).await);
    let mut content = noise(LENGTH, 1);
    publish(&cluster, &origin, &content).await;
    for (seed, replaced, length) in [(2, 0..0, 8), (3, 900_001..905_000, 64), (4, 9..9, 100_000)] {
        content = retrained(&content, u64::from(seed));
        content.splice(replaced, noise(length, seed));
        let saved = publish(&cluster, &origin, &content).await;
        assert!(saved >= 90, "{length} new bytes: {saved} %");
    }
    assert_eq!(fallbacks(&cluster, 1, "mismatch"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unrelated_version_travels_whole() {
    let (origin, cluster) = (Origin::start(&[]).await, Cluster::start(2).await);
    for seed in [1, 2] {
        assert_eq!(publish(&cluster, &origin, &noise(LENGTH, seed)).await, 0);
    }
    assert!(fallbacks(&cluster, 0, "no_gain") >= 64);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_base_blames_nobody() {
    for (node, damaged, expected) in [(1, 1, 90..100), (1, LENGTH, 0..1), (0, 1, 90..100)] {
        let (origin, cluster) = (Origin::start(&[]).await, Cluster::start(2).await);
        let old = noise(LENGTH, 1);
        publish(&cluster, &origin, &old).await;
        let files = fs::read_dir(cluster.config(node).data.join("cache")).unwrap();
        let mut paths = files.map(|file| file.unwrap().path());
        let path = paths.find(|path| path.file_name().unwrap().len() > 64);
        let file = fs::OpenOptions::new().write(true).open(path.unwrap());
        let wrong: Vec<u8> = old[..damaged].iter().map(|byte| !byte).collect();
        file.unwrap().write_all_at(&wrong, 0).unwrap();

        // A caller of the same URL might find the damage before the deltas do.
        let new = retrained(&old, 2);
        origin.put("/new", Resource::file(&new));
        let request = current(&origin, "/new").after(origin.url("/f"));
        let saved = fetch_in_turn(&cluster, request, &new).await;
        assert!(expected.contains(&saved), "node {node}: {saved} %");
        assert!(fallbacks(&cluster, 0, "no_base") + fallbacks(&cluster, 1, "mismatch") > 0);
        assert!(!cluster.node(1).peers().await[0].isolated);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_private_version_is_a_base_for_its_readers() {
    for (reader, expected) in [(ALICE, 90..100), (BOB, 0..1)] {
        let old = noise(LENGTH, 1);
        let origin = Origin::start(&[("/f", Resource::file(&old).only_for(ALICE))]).await;
        let (cluster, request) = (Cluster::start(2).await, current(&origin, "/f"));
        fetch_in_turn(&cluster, signed(request.clone(), ALICE), &old).await;
        let new = retrained(&old, 2);
        origin.put("/f", Resource::file(&new).only_for(ALICE).only_for(BOB));
        fetch(&cluster, 0, signed(request.clone(), ALICE), &new).await;
        let saved = fetch(&cluster, 1, signed(request, reader), &new).await;
        assert!(expected.contains(&saved), "{reader}: {saved} %");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caller_names_only_a_base_it_may_read() {
    let old = noise(LENGTH, 1);
    let origin = Origin::start(&[("/old", Resource::file(&old).only_for(ALICE))]).await;
    let cluster = Cluster::start(2).await;
    fetch_in_turn(&cluster, signed(current(&origin, "/old"), ALICE), &old).await;
    for (seed, reader, expected) in [(2, BOB, 0..1), (3, ALICE, 90..100)] {
        let (path, new) = (format!("/{seed}"), retrained(&old, seed));
        origin.put(&path, Resource::file(&new));
        let request = signed(current(&origin, &path), reader);
        fetch(&cluster, 0, request.clone(), &new).await;
        let saved = fetch(&cluster, 1, request.after(origin.url("/old")), &new).await;
        assert!(expected.contains(&saved), "{reader}: {saved} %");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_takes_deltas_against_its_base() {
    let old = noise(LENGTH, 1);
    let (origin, cluster) = (Origin::start(&[]).await, Cluster::start(2).await);
    publish(&cluster, &origin, &old).await;
    let (base, new) = (cluster.node(1).tasks().await[0].task, retrained(&old, 2));
    origin.put("/new", Resource::file(&new));
    fetch(&cluster, 0, current(&origin, "/new"), &new).await;
    let mut tasks = cluster.node(0).tasks().await.into_iter();
    let view = tasks.find(|view| view.task != base).unwrap();
    let replica = ReplicaRequest {
        job: None,
        name: ReplicaName::Task(view.task),
        version: view.version.unwrap(),
        url: origin.url("/new"),
        wants_newest: false,
        offered: None,
        base: Some(base),
    };
    cluster.node(1).hooks().replicate(replica).await.unwrap();
    assert!(saved(&cluster, 1) > LENGTH as u64 * 9 / 10);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hubs_file_follows_its_last_commit() {
    let (origin, cluster) = (Origin::start(&[]).await, Cluster::start(2).await);
    let url = format!("hf://team/model/weights?endpoint={}", origin.url(""));
    let mut request = Fetch::new(url.parse().unwrap());
    request.max_age = Some(Duration::ZERO);
    let old = noise(LENGTH, 1);
    for (digit, content, expected) in [("1", &old, 0..1), ("2", &retrained(&old, 2), 90..100)] {
        let (commit, mut file) = (digit.repeat(40), Resource::file(content).only_for(ALICE));
        file.headers = vec![
            ("x-repo-commit", commit.clone()),
            ("x-linked-etag", sha256(content)),
        ];
        for revision in ["main", &commit] {
            origin.put(
                &format!("/team/model/resolve/{revision}/weights"),
                file.clone(),
            );
        }
        let saved = fetch_in_turn(&cluster, signed(request.clone(), ALICE), content).await;
        assert!(expected.contains(&saved), "{saved} %");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_cache_evicts_other_files_before_the_base() {
    let old = noise(LENGTH, 1);
    let origin = Origin::start(&[("/other", Resource::file(&old))]).await;
    let two_files = 2 * LENGTH as u64;
    let cluster = Cluster::start_with(2, |_, config| config.store.cache_bytes = two_files).await;
    fetch_in_turn(&cluster, current(&origin, "/other"), &old).await;
    publish(&cluster, &origin, &old).await;
    for node in [0, 1].map(|node| cluster.node(node)) {
        let is_idle = async || node.tasks().await.iter().all(|task| task.readers == 0);
        eventually("the callers have left", is_idle).await;
    }
    let saved = publish(&cluster, &origin, &retrained(&old, 2)).await;
    assert!(saved >= 90, "{saved} %");
}

//! Hosts without room, which stream from their peers.

use dfnode_node::get::{ByteStream, ContentName, GetRequest, SourcePolicy};
use dfnode_node::{Config, Handle};
use dfnode_tests::servers::counting::{Origin, Resource, noise};
use dfnode_tracker::Digest;
use ring::digest::{SHA256, digest};

use crate::fixture::{Cluster, ME, TIMEOUT, counter, eventually, get};

/// More than a stream fetches ahead.
const LONG: usize = 48 << 20;
const AHEAD_BYTES: u64 = 32 << 20;
const BYPASSES: &str = "download_bypasses_total{reason=\"no-space\"}";

pub(crate) fn without_room(config: &mut Config) {
    config.store.cache_bytes = 0;
    config.store.spare_bytes = None;
}

pub(crate) async fn open(node: &Handle, mut request: GetRequest) -> ByteStream {
    request.pipe = true;
    ByteStream::new(node.get(ME, request).await.unwrap(), None, TIMEOUT)
}

pub(crate) async fn rest_of(mut stream: ByteStream) -> Vec<u8> {
    let mut all = Vec::new();
    while let Some(bytes) = stream.next().await.unwrap() {
        all.extend_from_slice(&bytes);
    }
    all
}

/// Only the first host has room.
async fn start(hosts: usize, file: Resource) -> (Cluster, Origin, GetRequest) {
    let origin = Origin::start(&[("/file", file)]).await;
    let cluster = Cluster::start_with(hosts, |index, config| {
        if index > 0 {
            without_room(config);
        }
    })
    .await;
    let request = GetRequest::new(origin.url("/file"));
    (cluster, origin, request)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paused_caller_holds_up_nobody() {
    let file = noise(LONG, 1);
    let (cluster, origin, mut request) = start(3, Resource::file(&file)).await;
    get(&cluster.node(0), request.clone()).await.unwrap();
    request.source = SourcePolicy::Never;
    let paused = open(&cluster.node(1), request.clone()).await;
    let received = || counter(&cluster.node(1), "received_peer_bytes_total");
    eventually("the window is full", async || received() >= AHEAD_BYTES).await;
    assert!(rest_of(open(&cluster.node(2), request.clone()).await).await == file);
    assert!(received() <= AHEAD_BYTES + (1 << 20));
    assert!(rest_of(open(&cluster.node(1), request).await).await == file);
    assert!(rest_of(paused).await == file);
    assert_eq!(origin.body_bytes(), LONG as u64);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_source_continues_where_a_holder_vanishes() {
    let file = noise(LONG, 2);
    let (mut cluster, origin, request) = start(2, Resource::file(&file)).await;
    get(&cluster.node(0), request.clone()).await.unwrap();
    let node = cluster.node(1);
    let stream = open(&node, request).await;
    eventually("the window is full", async || {
        counter(&node, "received_peer_bytes_total") >= AHEAD_BYTES
    })
    .await;
    cluster.kill(0).await;
    assert!(rest_of(stream).await == file);
    assert!(origin.body_bytes() <= 2 * LONG as u64 - AHEAD_BYTES + (1 << 20));
    assert_eq!(counter(&node, BYPASSES), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_source_overtakes_a_slow_peer() {
    let file = noise(8_000_000, 3);
    let (cluster, _origin, request) = start(2, Resource::file(&file)).await;
    let mut limited = request.clone();
    limited.local_limit = Some(50_000);
    let _slow = cluster.node(0).get(ME, limited).await.unwrap();
    eventually("the peer has a block", async || {
        cluster
            .node(0)
            .tasks()
            .await
            .iter()
            .any(|task| task.done > 0)
    })
    .await;
    assert!(rest_of(open(&cluster.node(1), request).await).await == file);
    let from_peers = counter(&cluster.node(1), "received_peer_bytes_total");
    assert!((1..2_000_000).contains(&from_peers), "{from_peers}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_needs_authorization_and_the_current_version() {
    let [old, new] = [4, 5].map(|seed| noise(1_000_000, seed));
    let (cluster, origin, anonymous) = start(2, Resource::file(&old).only_for("Bearer a")).await;
    let mut request = anonymous.clone();
    request
        .headers
        .push(("Authorization".to_owned(), "Bearer a".to_owned()));
    get(&cluster.node(0), request.clone()).await.unwrap();
    let node = cluster.node(1);
    assert!(open(&node, anonymous).await.next().await.is_err());
    assert!(rest_of(open(&node, request.clone()).await).await == old);
    assert_eq!(origin.body_bytes(), old.len() as u64);
    origin.put("/file", Resource::file(&new).only_for("Bearer a"));
    request.max_age = Some(std::time::Duration::ZERO);
    assert!(rest_of(open(&node, request).await).await == new);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guest_reads_its_own_source() {
    let file = noise(1_000_000, 6);
    let (cluster, first, _) = start(2, Resource::file(&file)).await;
    let own = Origin::start(&[("/file", Resource::file(&file))]).await;
    let by_digest = |origin: &Origin| {
        let digest = Digest::Sha256(digest(&SHA256, &file).as_ref().try_into().unwrap());
        let mut request = GetRequest::new(origin.url("/file"));
        request.content = Some(ContentName::new(digest, &request.url));
        request
    };
    get(&cluster.node(0), by_digest(&first)).await.unwrap();
    let node = cluster.node(1);
    let (mut stream, mut all) = (open(&node, by_digest(&own)).await, Vec::new());
    while let Some(bytes) = stream.next().await.unwrap() {
        assert_eq!(stream.progress().from_peers, 0);
        all.extend_from_slice(&bytes);
    }
    assert!(all == file);
    assert_eq!(own.body_bytes() / file.len() as u64, 1);
    assert_eq!(counter(&node, BYPASSES), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_file_never_reaches_its_end() {
    let file = noise(1_000_000, 7);
    let (cluster, _origin, mut request) = start(2, Resource::file(&file)).await;
    get(&cluster.node(0), request.clone()).await.unwrap();
    request.source = SourcePolicy::Never;
    request.digest = Some(Digest::Sha256([1; 32]));
    let mut stream = open(&cluster.node(1), request).await;
    while let Ok(Some(_)) = stream.next().await {}
    assert!((1..file.len() as u64).contains(&stream.position()));
}

//! Content without a validator or a length, which must come from a single response.

use std::time::Duration;

use dfnode_node::get::{GetEvent, GetRequest, SourcePolicy};
use dfnode_tests::servers::counting::{Origin, Resource, noise};
use dfnode_tracker::Digest;

use crate::fixture::{Cluster, ME, eventually, get};

/// The time for a node's last registration to reach the coordinator.
const REPORT_TIME: Duration = Duration::from_millis(300);

/// Each kind of response that cannot be validated.
const KINDS: [fn(&[u8]) -> Resource; 2] =
    [Resource::stream, |body| Resource::file(body).without_etag()];

/// A request that accepts no cached copy.
fn uncached(origin: &Origin) -> GetRequest {
    let mut request = GetRequest::new(origin.url("/page"));
    request.max_age = Some(Duration::ZERO);
    request.timeout = Some(Duration::from_secs(30));
    request
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fresh_response_serves_every_host_repeatedly() {
    for kind in KINDS {
        let page = noise(300_000, 1);
        let origin = Origin::start(&[("/page", kind(&page))]).await;
        let cluster = Cluster::start(3).await;
        let mut request = uncached(&origin);
        request.max_age = None;
        cluster.get(0, origin.url("/page")).await.unwrap();
        let requests = origin.requests();
        for node in [1, 1, 0, 2, 2, 1] {
            let got = get(&cluster.node(node), request.clone()).await.unwrap();
            assert!(got.bytes == page, "on node {node}");
        }
        assert_eq!(origin.requests(), requests);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_host_gets_an_expired_response() {
    for kind in KINDS {
        let origin = Origin::start(&[]).await;
        let cluster = Cluster::start(3).await;
        for (version, node) in (0..).zip([0, 0, 1, 2, 2, 0, 1, 1]) {
            let page = noise(300_000, version);
            origin.put("/page", kind(&page));
            let got = get(&cluster.node(node), uncached(&origin)).await.unwrap();
            assert!(got.bytes == page, "version {version} on node {node}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn simultaneous_hosts_share_one_response() {
    let page = noise(1_000_000, 1);
    let origin = Origin::start(&[("/page", Resource::stream(&page).slowly(1_000_000))]).await;
    let cluster = Cluster::start(3).await;
    for got in cluster.get_all(&origin.url("/page")).await {
        assert!(got.bytes == page);
    }
    // One lease may time out on a busy machine.
    assert!(origin.requests() <= 2, "{} requests", origin.requests());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abandoned_response_reaches_no_later_caller() {
    let old = Resource::stream(&noise(20_000_000, 1)).slowly(1_000_000);
    let origin = Origin::start(&[("/page", old)]).await;
    let cluster = Cluster::start(1).await;
    let node = cluster.node(0);
    let mut versions = Vec::new();
    for _ in 0..2 {
        let mut download = node
            .get(ME, GetRequest::new(origin.url("/page")))
            .await
            .unwrap();
        let GetEvent::Started(started) = download.next().await.unwrap().unwrap() else {
            panic!("a start comes first");
        };
        versions.push(started.version);
        let event = download.next().await.unwrap().unwrap();
        assert!(matches!(event, GetEvent::Progress(_)), "{event:?}");
        drop(download);
        let has_left = async || node.tasks().await.iter().all(|task| task.readers == 0);
        eventually("the caller has left", has_left).await;
    }
    assert_ne!(versions[0], versions[1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shared_private_response_expires_too() {
    let origin = Origin::start(&[]).await;
    let cluster = Cluster::start(2).await;
    let mut request = uncached(&origin);
    let login = ("Authorization".to_owned(), "Bearer one".to_owned());
    request.headers.push(login);
    let publish = |version| {
        let page = noise(1000, version);
        let resource = Resource::stream(b"log in").but_for("Bearer one", &page);
        origin.put("/page", resource);
        page
    };
    // The public response moves both hosts' callers to a private task, whose response they share.
    let old = publish(1);
    cluster.get(0, origin.url("/page")).await.unwrap();
    request.max_age = None;
    assert!(get(&cluster.node(0), request.clone()).await.unwrap().bytes == old);
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert!(get(&cluster.node(1), request.clone()).await.unwrap().bytes == old);
    tokio::time::sleep(REPORT_TIME).await;
    let new = publish(2);
    request.max_age = Some(Duration::from_secs(2));
    assert!(get(&cluster.node(1), request).await.unwrap().bytes == new);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_outlives_a_failed_renewal() {
    let page = noise(1000, 1);
    let origin = Origin::start(&[("/page", Resource::stream(&page))]).await;
    let cluster = Cluster::start(3).await;
    cluster.get(0, origin.url("/page")).await.unwrap();
    tokio::time::sleep(Duration::from_secs(3)).await;
    origin.put("/page", Resource::stream(&page).only_for("Bearer one"));
    assert!(get(&cluster.node(1), uncached(&origin)).await.is_err());
    tokio::time::sleep(REPORT_TIME).await;
    let mut request = uncached(&origin);
    (request.max_age, request.source) = (None, SourcePolicy::Never);
    assert!(get(&cluster.node(2), request).await.unwrap().bytes == page);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_host_finishes_beside_a_poller() {
    let page = noise(2_400_000, 1);
    let origin = Origin::start(&[("/page", Resource::stream(&page))]).await;
    let cluster = Cluster::start(2).await;
    cluster.get(0, origin.url("/page")).await.unwrap();
    let mut request = GetRequest::new(origin.url("/page"));
    request.local_limit = Some(600_000);
    request.digest = Some(Digest::Blake3(*blake3::hash(&page).as_bytes()));
    let (poller, slow) = (cluster.node(0), cluster.node(1));
    let polls = async {
        loop {
            tokio::time::sleep(REPORT_TIME).await;
            assert!(get(&poller, uncached(&origin)).await.unwrap().bytes == page);
        }
    };
    tokio::select! {
        () = polls => {}
        got = get(&slow, request) => assert!(got.unwrap().summary.digest_checked),
    }
}

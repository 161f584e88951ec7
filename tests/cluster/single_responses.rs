//! Content without a validator or a length, which must come from a single response.

use std::time::Duration;

use dfnode_node::get::{GetEvent, GetRequest};
use futures::future::join_all;

use crate::cluster::{Cluster, ME, eventually, get};
use crate::origin::{Origin, Resource, noise};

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
            // The coordinator must have heard that this download is over, or the next would count as concurrent.
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn simultaneous_hosts_share_one_response() {
    let origin = Origin::start(&[]).await;
    let cluster = Cluster::start(3).await;
    let nodes: Vec<_> = (0..3).map(|node| cluster.node(node)).collect();
    for version in 0..3 {
        let page = noise(1_000_000, version);
        origin.put("/page", Resource::stream(&page).slowly(1_000_000));
        let before = origin.requests();
        let gets = nodes.iter().map(|node| get(node, uncached(&origin)));
        for got in join_all(gets).await {
            assert!(got.unwrap().bytes == page, "version {version}");
        }
        assert!(origin.requests() - before < 3, "version {version}");
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abandoned_response_reaches_no_later_caller() {
    let old = Resource::stream(&noise(20_000_000, 1)).slowly(1_000_000);
    let origin = Origin::start(&[("/page", old)]).await;
    let cluster = Cluster::start(1).await;
    let node = cluster.node(0);
    let mut versions = Vec::new();
    for _ in 0..2 {
        let mut download = node.get(ME, uncached(&origin)).await.unwrap();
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

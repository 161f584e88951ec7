//! Small files that match a rule cost each host one request, and the source one copy.

use std::sync::atomic::Ordering::SeqCst;

use reqwest::StatusCode;

use crate::registry::{Kind, Registry, content};
use crate::world::{World, collect};

async fn start(hosts: usize, kind: Kind) -> (World, Registry) {
    let rule = |config: &mut dfnode_proxy::Config| config.rules = vec!["shared".parse().unwrap()];
    let world = World::start_with(hosts, rule).await;
    let is_plain = true;
    let registry = world.registry(Kind { is_plain, ..kind }).await;
    (world, registry)
}

#[tokio::test(flavor = "multi_thread")]
async fn each_host_asks_once_for_a_small_file() {
    for modified in [None, Some("Wed, 21 Oct 2015 07:28:00 GMT")] {
        let kind = Kind {
            modified,
            ..Kind::default()
        };
        let (world, registry) = start(3, kind).await;
        let bytes = content(50, 50_000);
        registry.put_as("a", "shared", &bytes);
        let url = registry.blob_url("a", "shared");
        for host in 0..3 {
            let request = world.host(host).client().get(&url);
            let got = collect(request.header("user-agent", "curl/8")).await;
            assert!(got.unwrap().body == bytes);
            let requests = registry.counts().requests.load(SeqCst);
            assert_eq!(requests, host as u64 + 1, "{modified:?}");
        }
        assert_eq!(registry.counts().blob_bytes.load(SeqCst), 50_002);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_larger_file_is_sent_once() {
    let (world, registry) = start(1, Kind::default()).await;
    let bytes = content(51, 300_000);
    registry.put_as("a", "shared", &bytes);
    let got = world.host(0).get(&registry.blob_url("a", "shared")).await;
    assert!(got.body == bytes);
    assert_eq!(registry.counts().blob_bytes.load(SeqCst), 300_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_private_response_stays_private() {
    let kind = Kind {
        reader: Some("Bearer alice".to_owned()),
        ..Kind::default()
    };
    let (world, registry) = start(2, kind).await;
    let bytes = content(52, 50_000);
    registry.put_as("private/a", "shared", &bytes);
    let url = registry.blob_url("private/a", "shared");
    let refused = world.host(0).get_as(&url, "Bearer bob").await;
    assert_eq!(refused.status, StatusCode::UNAUTHORIZED);
    for host in 0..2 {
        assert!(world.host(host).get_as(&url, "Bearer alice").await.body == bytes);
    }
    assert_eq!(registry.counts().requests.load(SeqCst), 3);
    registry.stop();
    for host in 0..2 {
        assert!(world.host(host).get(&url).await.status.is_server_error());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_answers_only_a_like_request() {
    let (world, registry) = start(1, Kind::default()).await;
    let url = registry.blob_url("a", "shared");
    let headers = [
        ("accept-encoding", "identity", 1),
        ("accept-encoding", "gzip", 2),
        ("range", "bytes=5-", 2),
    ];
    for (name, value, requests) in headers {
        let before = registry.counts().requests.load(SeqCst);
        let got = collect(world.host(0).client().get(&url).header(name, value)).await;
        assert_eq!(got.unwrap().status, StatusCode::NOT_FOUND);
        let after = registry.counts().requests.load(SeqCst);
        assert_eq!(after - before, requests, "{name}: {value}");
    }
}

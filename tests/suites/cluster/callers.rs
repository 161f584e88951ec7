//! One caller's headers and rate limit do not affect other callers.

use std::time::Duration;

use dfnode_node::get::{Download, GetError, GetRequest, WaitReason};
use dfnode_node::limits::ByteRate;
use dfnode_tests::servers::counting::{Origin, Resource, noise};

use crate::fixture::{Cluster, ME, collect, eventually, get};

fn with_header(origin: &Origin, (name, value): (&str, &str)) -> GetRequest {
    let mut request = GetRequest::new(origin.url("/file"));
    request.headers.push((name.to_owned(), value.to_owned()));
    request
}

#[tokio::test(flavor = "multi_thread")]
async fn each_caller_gets_its_own_variant() {
    let (plain, chosen) = (noise(300_000, 60), noise(300_000, 61));
    for header in [("User-Agent", "Mozilla/5.0"), ("X-Device", "phone")] {
        let resource = Resource::file(&plain).varying_by(header.0, header.1, &chosen);
        let origin = Origin::start(&[("/file", resource)]).await;
        let cluster = Cluster::start(2).await;
        // Alternate the variants on both nodes. The second turn finds both cached.
        for turn in 0..2 {
            for node in 0..2 {
                let got = get(&cluster.node(node), with_header(&origin, header)).await;
                assert!(
                    got.unwrap().bytes == chosen,
                    "{header:?}, turn {turn}, node {node}"
                );
                let got = cluster.get(node, origin.url("/file")).await;
                assert!(
                    got.unwrap().bytes == plain,
                    "{header:?}, turn {turn}, node {node}"
                );
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cached_default_does_not_hide_variants() {
    let (plain, chosen) = (noise(300_000, 62), noise(300_000, 63));
    let header = ("User-Agent", "Mozilla/5.0");
    let resource = Resource::file(&plain).varying_by(header.0, header.1, &chosen);
    let origin = Origin::start(&[("/file", resource)]).await;
    let cluster = Cluster::start(2).await;
    assert!(cluster.get(0, origin.url("/file")).await.unwrap().bytes == plain);
    for node in 0..2 {
        let got = get(&cluster.node(node), with_header(&origin, header)).await;
        assert!(got.unwrap().bytes == chosen, "node {node}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_private_response_requires_the_credentials() {
    let (secret, login) = (noise(200_000, 66), noise(200_000, 67));
    let resource = Resource::file(&login).but_for("Bearer one", &secret);
    let resource = resource.with_separate_etag();
    let origin = Origin::start(&[("/file", resource)]).await;
    let cluster = Cluster::start(2).await;
    let agent = ("User-Agent", "Mozilla/5.0");
    let mut both = with_header(&origin, ("Authorization", "Bearer one"));
    for node in [0, 1, 0] {
        let node = cluster.node(node);
        let ask = async |request| get(&node, request).await.unwrap().bytes;
        let token = with_header(&origin, ("Authorization", "Bearer one"));
        assert!(ask(token).await == secret);
        assert!(ask(both.clone()).await == secret, "with a name, too");
        assert!(ask(with_header(&origin, agent)).await == login);
        assert!(ask(GetRequest::new(origin.url("/file"))).await == login);
        // The next round begins with other headers than the last.
        both.headers.push((agent.0.to_owned(), agent.1.to_owned()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn vary_applies_to_authorized_requests() {
    let (plain, chosen) = (noise(200_000, 68), noise(200_000, 69));
    let header = ("User-Agent", "Mozilla/5.0");
    let resource = Resource::file(&plain).varying_by(header.0, header.1, &chosen);
    let origin = Origin::start(&[("/file", resource.only_for("Bearer one"))]).await;
    let cluster = Cluster::start(1).await;
    let token = with_header(&origin, ("Authorization", "Bearer one"));
    let mut browser = token.clone();
    browser
        .headers
        .push((header.0.to_owned(), header.1.to_owned()));
    for _ in 0..2 {
        assert!(get(&cluster.node(0), token.clone()).await.unwrap().bytes == plain);
        assert!(get(&cluster.node(0), browser.clone()).await.unwrap().bytes == chosen);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_irrelevant_header_costs_no_extra_copy() {
    let file = noise(1_000_000, 64);
    let origin = Origin::start(&[("/file", Resource::file(&file))]).await;
    let cluster = Cluster::start(2).await;
    for (node, agent) in [(0, "Mozilla/5.0"), (1, "Wget/1.21"), (0, "curl/8.5.0")] {
        let got = get(
            &cluster.node(node),
            with_header(&origin, ("User-Agent", agent)),
        )
        .await;
        assert!(got.unwrap().bytes == file, "{agent}");
    }
    assert!(cluster.get(1, origin.url("/file")).await.unwrap().bytes == file);
    assert_eq!(origin.body_bytes(), file.len() as u64);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_callers_limit_does_not_slow_others() {
    let file = noise(4_000_000, 65);
    let origin = Origin::start(&[("/file", Resource::file(&file))]).await;
    let cluster = Cluster::start(1).await;
    let node = cluster.node(0);
    let mut modest = GetRequest::new(origin.url("/file"));
    // At this rate the download would take more than three minutes.
    modest.local_limit = Some(20_000);
    let first = tokio::spawn({
        let (node, modest) = (node.clone(), modest.clone());
        async move { get(&node, modest).await }
    });
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert!(!first.is_finished());
    let other = get(&node, GetRequest::new(origin.url("/file")));
    let got = tokio::time::timeout(Duration::from_secs(30), other).await;
    assert!(got.expect("as fast as without the other").unwrap().bytes == file);
    first.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_refuses_too_many_headers() {
    let origin = Origin::start(&[]).await;
    let cluster = Cluster::start(1).await;
    let mut request = GetRequest::new(origin.url("/file"));
    request.headers = (0..40_000)
        .map(|it| (format!("x-{it}"), "b".to_owned()))
        .collect();
    let refused = get(&cluster.node(0), request).await.err();
    assert!(
        matches!(refused, Some(GetError::Usage { .. })),
        "{refused:?}"
    );
}

/// At this rate the files below would take minutes, and `get` gives up long before.
const TRICKLE: u64 = 20_000;

fn limited(origin: &Origin, bytes_per_sec: Option<u64>) -> GetRequest {
    let mut request = GetRequest::new(origin.url("/file"));
    request.local_limit = bytes_per_sec;
    request
}

/// Starts a download on the first node and waits until a limit holds it back.
async fn throttled(cluster: &Cluster, request: GetRequest) -> Download {
    let download = cluster.node(0).get(ME, request).await.unwrap();
    eventually("the limit is reached", async || {
        download.wait_reason().get() == Some(WaitReason::Limit)
    })
    .await;
    download
}

#[tokio::test(flavor = "multi_thread")]
async fn a_limited_reader_binds_no_other_host() {
    let (small, large) = (noise(3_000_000, 66), noise(9_000_000, 67));
    let mut without_ranges = Resource::file(&small);
    without_ranges.ranges = false;
    let cases = [
        (Resource::file(&small), None),
        (Resource::file(&large), Some(50_000_000)),
        (Resource::file(&large).without_etag(), None),
        (Resource::stream(&small), None),
        (without_ranges, None),
    ];
    let cluster = &Cluster::start(2).await;
    let runs = cases.map(|(resource, other_limit)| async move {
        let body = resource.body.clone();
        let origin = Origin::start(&[("/file", resource)]).await;
        let slow = throttled(cluster, limited(&origin, Some(TRICKLE))).await;
        let got = get(&cluster.node(1), limited(&origin, other_limit)).await;
        assert!(got.unwrap().bytes == body);
        eventually("the limit still holds", async || {
            slow.wait_reason().get() == Some(WaitReason::Limit)
        })
        .await;
        // An unlimited caller on the same host lifts the limit for both.
        let (slow, _) = tokio::join!(collect(slow), cluster.get(0, origin.url("/file")));
        assert!(slow.unwrap().bytes == body);
    });
    futures::future::join_all(runs).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hosts_total_limit_binds_no_other_host() {
    let file = noise(9_000_000, 68);
    let origin = Origin::start(&[("/file", Resource::file(&file))]).await;
    let cluster = Cluster::start_with(2, |index, config| {
        let rate = std::num::NonZeroU64::new(TRICKLE).filter(|_| index == 0);
        config.limits.total = rate.map(ByteRate::per_sec);
    })
    .await;
    let _slow = throttled(&cluster, limited(&origin, None)).await;
    assert!(cluster.get(1, origin.url("/file")).await.unwrap().bytes == file);
}

//! The requests that the proxy makes beyond those of its client.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures::future::join_all;
use hyper::Response;

use crate::registry::{Kind, content};
use crate::scripted::Scripted;
use crate::world::{World, collect, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn a_cold_layers_authorization_is_its_first_read() {
    for (hosts, length, requests) in [(1, 30_000_000, 1), (2, 3_000_000, 1), (2, 10_000_000, 2)] {
        let world = World::start(hosts).await;
        let kind = Kind {
            is_cdn: true,
            ..Kind::default()
        };
        let cdn = world.registry(kind).await;
        let kind = Kind {
            cdn: Some(cdn.url("")),
            reader: Some("Bearer alice".to_owned()),
            ..Kind::default()
        };
        let (registry, bytes) = (world.registry(kind).await, content(1, length));
        let url = registry.blob_url("private/a", &registry.put("private/a", &bytes));
        cdn.put("private/a", &bytes);
        assert!(world.host(0).get_as(&url, "Bearer alice").await.body == bytes);
        let (at_cdn, at_registry) = (cdn.counts(), registry.counts());
        assert_eq!(at_cdn.requests.load(SeqCst), requests, "{hosts} {length}");
        assert_eq!(at_cdn.blob_bytes.load(SeqCst), length as u64);
        assert_eq!(at_cdn.authorized_cdn.load(SeqCst), 0);
        // A second request asks without the login, to learn whether the layer is public.
        assert!(at_registry.blob_requests.load(SeqCst) <= 2);
        for host in 0..hosts {
            let refused = world.host(host).get_as(&url, "Bearer eve").await;
            assert_eq!(refused.status, 401);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_client_does_not_waste_the_first_read() {
    let world = World::start(2).await;
    let kind = Kind {
        delay: Duration::from_millis(200),
        ..Kind::default()
    };
    let registry = world.registry(kind).await;
    for round in 1..=5 {
        let (bytes, repository) = (content(round, 1_000_000), format!("r{round}"));
        let url = registry.blob_url(&repository, &registry.put(&repository, &bytes));
        for got in join_all((0..4).map(|_| world.host(0).get(&url))).await {
            assert!(got.body == bytes);
        }
    }
    let sent = registry.counts().blob_bytes.load(SeqCst);
    assert!(sent <= 5_000_100, "{sent} bytes left the registry");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_that_is_told_to_wait_holds_up_no_other() {
    let world = World::start(2).await;
    let (registry, bytes) = (world.registry(Kind::default()).await, content(1, 100_000));
    let url = registry.blob_url("a", &registry.put("a", &bytes));
    world.host(0).get(&registry.url("/v2/")).await;
    let requests = || registry.counts().requests.load(SeqCst);
    let refused = requests() + 1;
    registry.configure(|kind| kind.busy = (refused, "4"));
    let (first, second) = (format!("{url}?first"), format!("{url}?second"));
    let other = async {
        eventually("the registry has refused", async || requests() >= refused).await;
        world.host(1).get(&second).await
    };
    tokio::select! {
        got = other => assert!(got.body == bytes),
        _ = world.host(0).get(&first) => panic!("the refused host has come first"),
    }
    assert!(!registry.counts().queries.lock().unwrap().contains("first"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cache_gives_the_ranges_that_a_server_ignores() {
    let bytes = content(1, 2_000_000);
    let whole = bytes.clone();
    let server = Scripted::start(move |_| {
        let response = Response::builder().header("etag", "\"1\"");
        response.body(whole.clone()).unwrap()
    })
    .await;
    let world = World::start_with(1, |it| it.rules = vec!["parquet".parse().unwrap()]).await;
    for at in [1_900_000, 1_200_000, 500_000] {
        let request = world
            .host(0)
            .client()
            .get(format!("{}/t.parquet", server.url));
        let request = request.header("range", format!("bytes={at}-{}", at + 1999));
        let got = collect(request).await.unwrap();
        assert!(
            got.status == 206 && got.body == bytes[at..at + 2000],
            "{at}"
        );
    }
}

//! Source and node failures during a pull.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use bytes::Bytes;
use reqwest::StatusCode;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::registry::{Kind, Registry, ToNodes, content};
use crate::world::{TIMEOUT, World, collect, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn pulls_survive_broken_source_connections() {
    let world = World::start(2).await;
    let registry = world
        .registry(Kind {
            breaks: Some((100_000, 4)),
            ..Kind::default()
        })
        .await;
    let bytes = content(30, 5_000_000);
    let digest = registry.put("a", &bytes);
    for host in 0..2 {
        let got = world.host(host).get(&registry.blob_url("a", &digest)).await;
        assert_eq!(got.status, StatusCode::OK);
        assert!(got.body == bytes);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn responses_fail_over_when_the_node_dies() {
    let mut world = World::start(1).await;
    let registry = world
        .registry(Kind {
            pause: Duration::from_millis(5),
            ..Kind::default()
        })
        .await;
    let bytes = content(31, 8_000_000);
    let digest = registry.put("a", &bytes);
    let client = world.host(0).client();
    let mut answer = client
        .get(registry.blob_url("a", &digest))
        .send()
        .await
        .unwrap();
    let mut seen = answer.chunk().await.unwrap().unwrap().to_vec();
    world.kill_node(0).await;
    while let Some(chunk) = answer.chunk().await.unwrap() {
        seen.extend_from_slice(&chunk);
    }
    assert!(seen == bytes);
    // The next response comes entirely from the registry.
    let again = collect(client.get(registry.blob_url("a", &digest))).await;
    assert!(again.unwrap().body == bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn authorized_clients_survive_a_registry_outage() {
    let world = World::start(1).await;
    let registry = world.registry(Kind::default()).await;
    registry.configure(|kind| kind.reader = Some("Bearer alice".to_owned()));
    let bytes = content(32, 900_000);
    let digest = registry.put("private/a", &bytes);
    let url = registry.blob_url("private/a", &digest);
    let client = world.host(0).client();
    let get = async |login| {
        let request = client.get(&url).header("authorization", login);
        collect(request).await.unwrap()
    };
    assert!(get("Bearer alice").await.body == bytes);
    registry.stop();
    assert!(get("Bearer alice").await.body == bytes);
    assert_eq!(get("Bearer bob").await.status, StatusCode::BAD_GATEWAY);
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_blobs_are_not_cached() {
    let world = World::start(1).await;
    let registry = world.registry(Kind::default()).await;
    let bytes = content(33, 700_000);
    let digest = registry.put("a", &bytes);
    let mut wrong = bytes.to_vec();
    wrong[350_000] ^= 1;
    registry.put_as("a", &digest, &wrong.into());
    let url = registry.blob_url("a", &digest);
    let client = world.host(0).client();
    let got = timeout(Duration::from_secs(30), collect(client.get(&url))).await;
    assert!(got.unwrap().is_err());
    registry.put_as("a", &digest, &bytes);
    eventually("the registry's better bytes arrive", async || {
        collect(client.get(&url))
            .await
            .is_ok_and(|got| got.body == bytes)
    })
    .await;
}

/// Shorter than the default timeouts, but ample for a test machine.
const SHORT: Duration = Duration::from_secs(1);
/// A deadline that any wait for a default timeout would miss.
const SOON: Duration = Duration::from_secs(5);
const DATE: &str = "Wed, 21 Oct 2015 07:28:00 GMT";
const LATER: &str = "Wed, 21 Oct 2015 07:28:01 GMT";

/// Starts a host that shares files and treats its node as stalled after one second.
async fn short_timeout_world() -> World {
    world_with_stall_timeout(SHORT).await
}

/// The same with a custom stall timeout.
async fn world_with_stall_timeout(stall: Duration) -> World {
    let rule = "/shared$".parse().unwrap();
    World::start_with(1, |config| {
        config.rules = vec![Clone::clone(&rule)];
        config.timeouts.node = stall;
    })
    .await
}

/// Starts a registry whose bodies stall after a few blocks.
async fn stalling_registry(world: &World, modified: Option<&'static str>) -> Registry {
    let kind = Kind {
        is_plain: true,
        stalls: Some(300_000),
        modified,
        ..Kind::default()
    };
    world.registry(kind).await
}

/// Sends a GET and returns the response and its first bytes.
async fn begin(world: &World, url: &str) -> (reqwest::Response, Vec<u8>) {
    let mut answer = world.host(0).client().get(url).send().await.unwrap();
    assert_eq!(answer.status(), StatusCode::OK);
    let seen = answer.chunk().await.unwrap().unwrap().to_vec();
    (answer, seen)
}

/// Reads the rest of a response. Returns whether it completed in time.
async fn rest(answer: reqwest::Response, seen: &mut Vec<u8>) -> bool {
    rest_within(SOON, answer, seen).await
}

async fn rest_within(limit: Duration, mut answer: reqwest::Response, seen: &mut Vec<u8>) -> bool {
    let reading = async {
        while let Some(chunk) = answer.chunk().await? {
            seen.extend_from_slice(&chunk);
        }
        Ok::<_, reqwest::Error>(())
    };
    timeout(limit, reading).await.is_ok_and(|end| end.is_ok())
}

#[tokio::test(flavor = "multi_thread")]
async fn files_fail_over_when_the_date_matches() {
    let world = short_timeout_world().await;
    let registry = stalling_registry(&world, Some(DATE)).await;
    let bytes = content(34, 2_000_000);
    registry.put_as("a", "shared", &bytes);
    let (answer, mut seen) = begin(&world, &registry.blob_url("a", "shared")).await;
    registry.configure(|kind| kind.stalls = None);
    assert!(rest(answer, &mut seen).await);
    assert!(seen == bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn failover_never_mixes_versions() {
    let world = short_timeout_world().await;
    let registry = stalling_registry(&world, Some(DATE)).await;
    let bytes = content(35, 2_000_000);
    registry.put_as("a", "shared", &bytes);
    let (answer, mut seen) = begin(&world, &registry.blob_url("a", "shared")).await;
    registry.put_as("a", "shared", &content(36, 2_000_000));
    registry.configure(|kind| {
        kind.stalls = None;
        kind.modified = Some(LATER);
    });
    let is_whole = rest(answer, &mut seen).await;
    assert!(bytes.starts_with(&seen), "bytes of another version");
    assert!(!is_whole, "the node stands still, and only it has the rest");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovered_node_overtakes_a_silent_registry() {
    let world = short_timeout_world().await;
    let registry = stalling_registry(&world, None).await;
    let bytes = content(37, 2_000_000);
    let digest = registry.put("a", &bytes);
    let (answer, mut seen) = begin(&world, &registry.blob_url("a", &digest)).await;
    let asked = registry.counts().requests.load(SeqCst);
    registry.configure(|kind| kind.is_silent = true);
    eventually("the registry is asked to go on", async || {
        registry.counts().requests.load(SeqCst) > asked
    })
    .await;
    registry.resume();
    assert!(rest(answer, &mut seen).await);
    assert!(seen == bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_node_completes_its_download_after_failover() {
    let world = short_timeout_world().await;
    let registry = stalling_registry(&world, None).await;
    let bytes = content(40, 2_000_000);
    let digest = registry.put("a", &bytes);
    let url = registry.blob_url("a", &digest);
    let (answer, mut seen) = begin(&world, &url).await;
    registry.configure(|kind| kind.stalls = None);
    assert!(rest(answer, &mut seen).await);
    assert!(seen == bytes);
    registry.resume();
    eventually("the node is at rest", async || {
        world.host(0).node().status().await.downloads == 0
    })
    .await;
    let sent = registry.counts().blob_bytes.load(SeqCst);
    assert!(world.host(0).get(&url).await.body == bytes);
    assert_eq!(registry.counts().blob_bytes.load(SeqCst), sent);
}

#[tokio::test(flavor = "multi_thread")]
async fn unanswered_requests_do_not_block_other_clients() {
    let rule = "/shared$".parse().unwrap();
    let world = World::start_with(1, |config| {
        config.rules = vec![Clone::clone(&rule)];
        config.timeouts.response = SHORT;
        config.timeouts.node = SHORT;
    })
    .await;
    let registry = world.registry(Kind::default()).await;
    registry.configure(|kind| {
        kind.reader = Some("Bearer alice".to_owned());
        kind.realm = Some(registry.url("/token"));
    });
    let digest = registry.put("a", &content(38, 1000));
    registry.put_as("a", "shared", &content(38, 1000));
    let host = world.host(0);
    let refused = host.get(&registry.blob_url("private/a", &digest)).await;
    assert_eq!(refused.status, StatusCode::UNAUTHORIZED);
    for url in [
        registry.blob_url("a", &digest),
        registry.blob_url("a", "shared"),
        registry.url("/token?service=registry"),
    ] {
        registry.configure(|kind| kind.is_silent = true);
        let asked = registry.counts().requests.load(SeqCst);
        let second = async {
            eventually("the registry is asked", async || {
                registry.counts().requests.load(SeqCst) > asked
            })
            .await;
            registry.configure(|kind| kind.is_silent = false);
            // This request queues behind the first, but only for a while.
            timeout(SOON, host.get(&url)).await
        };
        // It never gives up. A late request of the round before can end the silence early, and then it is answered.
        let first = async {
            host.get(&url).await;
            std::future::pending().await
        };
        let got = tokio::select! {
            never = first => never,
            got = second => got,
        };
        assert_eq!(got.expect(&url).status, StatusCode::OK, "{url}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_requests_are_not_retried() {
    let world = World::start(1).await;
    let registry = world
        .registry(Kind {
            is_plain: true,
            ..Kind::default()
        })
        .await;
    let host = world.host(0);
    let url = registry.url("/v2/a/tags/list");
    host.get(&url).await;
    let asked = registry.counts().requests.load(SeqCst);
    registry.configure(|kind| kind.is_silent = true);
    // Longer than the ACK timeout of a pooled connection.
    let thinking = timeout(Duration::from_secs(6), host.get(&url)).await;
    assert!(thinking.is_err(), "it has no answer yet");
    assert_eq!(registry.counts().requests.load(SeqCst), asked + 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_left_holds_up_nobody() {
    let world = World::start(1).await;
    let registry = world
        .registry(Kind {
            is_plain: true,
            is_silent: true,
            ..Kind::default()
        })
        .await;
    let bytes = content(39, 100_000);
    let digest = registry.put("a", &bytes);
    let url = registry.blob_url("a", &digest);
    let mut left = TcpStream::connect(world.host(0).addr()).await.unwrap();
    let request = format!("GET {url} HTTP/1.1\r\nHost: {}\r\n\r\n", registry.addr());
    left.write_all(request.as_bytes()).await.unwrap();
    eventually("the registry is asked", async || {
        registry.counts().requests.load(SeqCst) > 0
    })
    .await;
    registry.configure(|kind| kind.is_silent = false);
    // An end that follows a request at once counts as a half-close.
    tokio::time::sleep(Duration::from_millis(200)).await;
    drop(left);
    let got = timeout(SOON, world.host(0).get(&url)).await;
    assert!(got.expect("it waits behind who left").body == bytes);
}

/// The kind of resource that a late node takes over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Resource {
    File,
    Blob,
    /// A blob whose manifest the client fetched first.
    ListedBlob,
}

/// Starts a registry that does not respond to nodes. Returns it with the resource's URL.
async fn slow_to_nodes(world: &World, resource: Resource, bytes: &Bytes) -> (Registry, String) {
    let kind = Kind {
        is_plain: true,
        to_nodes: ToNodes::Silent,
        ..Kind::default()
    };
    let registry = world.registry(kind).await;
    let name = match resource {
        Resource::File => {
            registry.put_as("a", "shared", bytes);
            "shared".to_owned()
        }
        Resource::Blob | Resource::ListedBlob => registry.put("a", bytes),
    };
    if resource == Resource::ListedBlob {
        registry.put_manifest("a", &[&name]);
        let manifest = registry.url("/v2/a/manifests/latest");
        assert_eq!(world.host(0).get(&manifest).await.status, StatusCode::OK);
    }
    let url = registry.blob_url("a", &name);
    (registry, url)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_node_takes_over_the_response() {
    for resource in [Resource::File, Resource::Blob, Resource::ListedBlob] {
        // The node has this long to start once the registry responds.
        let world = world_with_stall_timeout(3 * SHORT).await;
        let bytes = content(41, 40_000_000);
        let (registry, url) = slow_to_nodes(&world, resource, &bytes).await;
        let (answer, mut seen) = begin(&world, &url).await;
        registry.resume();
        assert!(
            rest_within(TIMEOUT, answer, &mut seen).await,
            "{resource:?}"
        );
        assert!(seen == bytes, "{resource:?}");
        // At most two upstream ranges, of 4 and 8 MiB.
        let counts = registry.counts();
        let of_node = counts.node_bytes.load(SeqCst);
        let given = counts.blob_bytes.load(SeqCst) - of_node;
        assert!(given < 13 << 20, "{given} bytes of {resource:?}");
        assert!(of_node > 20_000_000, "{of_node} bytes of {resource:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unstarted_downloads_fail_over_in_two_requests() {
    let world = short_timeout_world().await;
    let bytes = content(47, 40_000_000);
    let (registry, url) = slow_to_nodes(&world, Resource::File, &bytes).await;
    let (answer, mut seen) = begin(&world, &url).await;
    assert!(rest_within(TIMEOUT, answer, &mut seen).await);
    assert!(seen == bytes);
    // The check, the first 4 MiB, and the rest.
    assert_eq!(registry.counts().blob_requests.load(SeqCst), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn responses_beyond_the_budget_are_kept_alive() {
    let world = short_timeout_world().await;
    let bytes = content(48, 10_000);
    let (registry, url) = slow_to_nodes(&world, Resource::Blob, &bytes).await;
    let client = world.host(0).client();
    let reads = (0..100).map(async |_| {
        let mut answer = client.get(&url).send().await.unwrap();
        let mut seen = answer.chunk().await.unwrap().unwrap().to_vec();
        if seen.len() == 1 {
            registry.resume();
        }
        assert!(rest_within(TIMEOUT, answer, &mut seen).await);
        assert!(seen == bytes);
    });
    futures::future::join_all(reads).await;
    let copies = registry.counts().blob_bytes.load(SeqCst) / 10_000;
    assert!(copies < 100, "{copies} copies");
}

#[tokio::test(flavor = "multi_thread")]
async fn files_replaced_before_failover_are_relayed_whole() {
    let world = short_timeout_world().await;
    let (registry, url) = slow_to_nodes(&world, Resource::File, &content(44, 2_000_000)).await;
    let newer = content(45, 3_000_000);
    let replaces = async {
        eventually("the registry is asked what it has", async || {
            registry.counts().blob_requests.load(SeqCst) > 0
        })
        .await;
        registry.put_as("a", "shared", &newer);
        registry.configure(|kind| kind.modified = Some(LATER));
    };
    let host = world.host(0);
    let (got, ()) = tokio::join!(host.get(&url), replaces);
    assert_eq!(got.status, StatusCode::OK);
    assert!(got.body == newer);
}

#[tokio::test(flavor = "multi_thread")]
async fn refusals_before_failover_reach_the_client() {
    let world = short_timeout_world().await;
    let bytes = content(46, 2_000_000);
    let (registry, url) = slow_to_nodes(&world, Resource::Blob, &bytes).await;
    let refuses = async {
        eventually("the registry is asked", async || {
            registry.counts().access_checks.load(SeqCst) > 0
        })
        .await;
        registry.configure(|kind| kind.is_mute = true);
    };
    let host = world.host(0);
    let (got, ()) = tokio::join!(host.get(&url), refuses);
    assert_eq!(got.status, StatusCode::NOT_FOUND);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_node_resumes_when_its_source_recovers() {
    let rule = "/shared$".parse().unwrap();
    let world = World::start_with(1, |config| config.rules = vec![Clone::clone(&rule)]).await;
    let kind = Kind {
        is_plain: true,
        to_nodes: ToNodes::Failing,
        stalls: Some(4_000_000),
        ..Kind::default()
    };
    let registry = world.registry(kind).await;
    let bytes = content(42, 40_000_000);
    registry.put_as("a", "shared", &bytes);
    let (mut answer, mut seen) = begin(&world, &registry.blob_url("a", "shared")).await;
    registry.configure(|kind| kind.to_nodes = ToNodes::Quick);
    // Without the node, this would take nine more requests, each after a stall.
    while let Some(chunk) = answer.chunk().await.unwrap() {
        seen.extend_from_slice(&chunk);
    }
    assert!(seen == bytes);
    let counts = registry.counts();
    let of_node = counts.node_bytes.load(SeqCst);
    assert!(of_node > 20_000_000, "{of_node} bytes");
}

#[tokio::test(flavor = "multi_thread")]
async fn late_nodes_with_another_version_are_ignored() {
    let world = short_timeout_world().await;
    let bytes = content(43, 20_000_000);
    let (registry, url) = slow_to_nodes(&world, Resource::File, &bytes).await;
    registry.configure(|kind| kind.to_nodes = ToNodes::SilentAndOther);
    let (answer, mut seen) = begin(&world, &url).await;
    registry.resume();
    eventually("the node has its response", async || {
        registry.counts().node_bytes.load(SeqCst) > 0
    })
    .await;
    assert!(rest(answer, &mut seen).await);
    assert!(seen == bytes);
}

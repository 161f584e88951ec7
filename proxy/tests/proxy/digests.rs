//! A response with a whole file ends only if the file has its digest.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use bytes::Bytes;
use dfnode_proxy::Tools;

use crate::registry::{Kind, ToNodes, content, digest_of};
use crate::scripted::{Scripted, file, reply};
use crate::world::{World, collect};

/// The length of the content.
const LENGTH: usize = 2_000_000;

/// Some content, and a copy with one other bit.
fn real_and_altered(length: usize) -> (Bytes, Bytes) {
    let real = content(70, length);
    let mut altered = real.to_vec();
    altered[0] ^= 1;
    (real, altered.into())
}

async fn impatient_world(hosts: usize) -> World {
    World::start_with(hosts, |config| {
        config.timeouts.node = Duration::from_secs(1);
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_bytes_never_make_a_whole_response() {
    // The node gives all of the bytes, or none.
    for (length, to_nodes) in [
        (LENGTH, ToNodes::AsToAll),
        (100, ToNodes::AsToAll),
        (LENGTH, ToNodes::Silent),
    ] {
        let (world, (real, altered)) = (impatient_world(1).await, real_and_altered(length));
        let registry = world
            .registry(Kind {
                to_nodes,
                ..Kind::default()
            })
            .await;
        registry.put_as("a", &digest_of(&real), &altered);
        let request = || {
            world
                .host(0)
                .client()
                .get(registry.blob_url("a", &digest_of(&real)))
        };
        for request in [request(), request().header("range", "bytes=0-")] {
            let status = collect(request).await.map(|got| got.status);
            assert!(status.is_err(), "{length} bytes, {to_nodes:?}: {status:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failover_does_not_complete_wrong_bytes() {
    let (world, (real, altered)) = (impatient_world(1).await, real_and_altered(LENGTH));
    let registry = world
        .registry(Kind {
            stalls: Some(LENGTH * 3 / 4),
            ..Kind::default()
        })
        .await;
    registry.put_as("a", &digest_of(&real), &altered);
    let url = registry.blob_url("a", &digest_of(&real));
    let mut answer = world.host(0).client().get(url).send().await.unwrap();
    assert_eq!(answer.chunk().await.unwrap().unwrap()[0], altered[0]);
    registry.put("a", &real);
    assert!(answer.bytes().await.is_err_and(|error| !error.is_timeout()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_guest_gets_a_few_own_bytes() {
    let (world, real) = (impatient_world(2).await, content(71, LENGTH));
    let other = world
        .registry(Kind {
            stalls: Some(LENGTH / 2),
            ..Kind::default()
        })
        .await;
    let own = world.registry(Kind::default()).await;
    let begin = async |host, url| world.host(host).client().get(url).send().await.unwrap();
    let _first = begin(0, other.blob_url("a", &other.put("a", &real))).await;
    let mut guest = begin(1, own.blob_url("a", &own.put("a", &real))).await;
    let few = guest.chunk().await.unwrap().unwrap();
    other.resume();
    assert!([few, guest.bytes().await.unwrap()].concat() == real);
    let sent = own.counts().blob_bytes.load(SeqCst);
    assert!(sent < LENGTH as u64 / 100, "{sent} bytes");
}

/// Lets a hub send a wrong file and then the right one. Returns the status of a request for its last byte.
async fn resume_after_wrong_file(length: usize) -> u16 {
    let (real, altered) = real_and_altered(length);
    let (rest, is_mended) = (
        format!("bytes={}-", length - 1),
        Arc::new(AtomicBool::new(false)),
    );
    let is_honest = Arc::clone(&is_mended);
    let (digest, length) = (digest_of(&real).replace("sha256:", ""), length.to_string());
    let hub = Scripted::start(move |request| {
        if request.uri().path() == "/cdn" {
            let content = if is_honest.load(SeqCst) {
                &real
            } else {
                &altered
            };
            return file(request, content, "\"1\"");
        }
        let commit = "c0".repeat(20);
        reply(
            302,
            &[
                ("x-linked-etag", &digest),
                ("x-linked-size", &length),
                ("x-repo-commit", &commit),
                ("location", "/cdn"),
            ],
            "",
        )
    })
    .await;
    let (world, mut tools) = (World::start(1).await, Tools::default());
    tools.hub = hub.url.parse().ok();
    world.set_tools(&tools);
    let request = || {
        world
            .host(0)
            .client()
            .get(format!("{}/o/r/resolve/main/weights", hub.url))
    };
    assert!(!collect(request()).await.is_ok_and(|got| got.status == 200));
    is_mended.store(true, SeqCst);
    let resumed = collect(request().header("range", rest)).await;
    resumed.unwrap().status.into()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hubs_wrong_file_cannot_be_resumed() {
    assert_eq!(resume_after_wrong_file(LENGTH).await, 502);
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_bytes_that_nobody_got_forbid_nothing() {
    // The proxy holds back all of a file of one block.
    assert_eq!(resume_after_wrong_file(10_000).await, 206);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_relayed_blob_is_checked_too() {
    let (world, (real, altered)) = (World::start(1).await, real_and_altered(LENGTH));
    let (honest, lying) = (
        world.registry(Kind::default()).await,
        world.registry(Kind::default()).await,
    );
    let (host, digest) = (world.host(0), honest.put("a", &real));
    assert!(host.get(&honest.blob_url("a", &digest)).await.body == real);
    let longer = [&real[..], b"more"].concat().into();
    // The proxy relays a request with a condition, and one for another length than the node has.
    for (name, wrong, header) in [
        ("longer", longer, "accept"),
        ("shorter", real.slice(..LENGTH - 1), "accept"),
        ("altered", altered, "if-none-match"),
    ] {
        lying.put_as(name, &digest, &wrong);
        let request = host.client().get(lying.blob_url(name, &digest));
        let got = collect(request.header(header, "x/y")).await;
        assert!(got.is_err(), "{name}: {:?}", got.map(|got| got.status));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_end_is_read_again() {
    let (world, real) = (World::start(1).await, content(72, LENGTH));
    let registry = world
        .registry(Kind {
            stalls: Some(LENGTH / 2),
            ..Kind::default()
        })
        .await;
    let mut altered = real.to_vec();
    altered[LENGTH - 1] ^= 1;
    registry.put_as("a", &digest_of(&real), &altered.into());
    let url = registry.blob_url("a", &digest_of(&real));
    let mut answer = world.host(0).client().get(url).send().await.unwrap();
    let front = answer.chunk().await.unwrap().unwrap();
    registry.put("a", &real);
    registry.resume();
    assert!([front, answer.bytes().await.unwrap()].concat() == real);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_response_is_checked_too() {
    let (world, digest) = (World::start(1).await, digest_of(&content(73, 100)));
    let registry = world.registry(Kind::default()).await;
    registry.put_as("a", &digest, &Bytes::new());
    assert_eq!(
        world
            .host(0)
            .get(&registry.blob_url("a", &digest))
            .await
            .status,
        502
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_page_behind_a_redirect_is_no_model() {
    let digest = digest_of(&content(74, LENGTH)).replace("sha256:", "");
    for (status, page) in [(200, "<html>"), (200, ""), (203, "<html>"), (204, "")] {
        let (digest, length, commit) = (digest.clone(), LENGTH.to_string(), "c0".repeat(20));
        let hub = Scripted::start(move |request| {
            if request.uri().path() == "/cdn" {
                return reply(status, &[], page);
            }
            reply(
                302,
                &[
                    ("x-linked-etag", &digest),
                    ("x-linked-size", &length),
                    ("x-repo-commit", &commit),
                    ("location", "/cdn"),
                ],
                "",
            )
        })
        .await;
        let (world, mut tools) = (World::start(1).await, Tools::default());
        tools.hub = hub.url.parse().ok();
        world.set_tools(&tools);
        let url = format!("{}/o/r/resolve/main/weights", hub.url);
        let got = collect(world.host(0).client().get(url))
            .await
            .map(|got| got.status);
        assert!(
            got.iter().all(|status| *status == 502),
            "{status} {page}: {got:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_earlier_wrong_length_breaks_no_pull() {
    let world = impatient_world(1).await;
    let registry = world
        .registry(Kind {
            to_nodes: ToNodes::Failing,
            ..Kind::default()
        })
        .await;
    let real = content(72, LENGTH);
    let url = registry.blob_url("a", &digest_of(&real));
    let pull = || collect(world.host(0).client().get(&url));
    registry.put_as("a", &digest_of(&real), &content(72, LENGTH + 100));
    assert!(pull().await.is_err());
    registry.put("a", &real);
    // Pulls that begin together share one check.
    tokio::time::sleep(Duration::from_millis(500)).await;
    let checks = registry.counts().access_checks.load(SeqCst);
    assert!(pull().await.unwrap().body == real);
    assert!(registry.counts().access_checks.load(SeqCst) > checks);
}

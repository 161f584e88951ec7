//! Content that is named by its digest: manifests, and blobs in every form of request.

use std::sync::atomic::Ordering::SeqCst;

use dfnode_content::image::{ImagePart, ImageReader, RegistryLogin};
use dfnode_content::registry::tasks_at;
use dfnode_node::get::Fetch;
use dfnode_proxy::Config;
use reqwest::StatusCode;
use ring::digest::{SHA512, digest};

use crate::mirrors;
use crate::registry::{Kind, PublicCa, Registry, content, digest_of};
use crate::world::{World, collect};

const LENGTH: usize = 3_000_000;

fn plain() -> Kind {
    Kind {
        is_plain: true,
        ..Kind::default()
    }
}

/// Allows for the one-byte checks.
fn assert_one_copy(registry: &Registry) {
    let sent = registry.counts().blob_bytes.load(SeqCst);
    assert!(sent < LENGTH as u64 + 100, "{sent} bytes left the registry");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_manifest_costs_one_get_for_all_hosts() {
    let world = World::start(6).await;
    let registry = world.registry(Kind::default()).await;
    registry.configure(|kind| kind.manifest_limit = Some(2));
    let url = |reference: &str| registry.url(&format!("/v2/a/manifests/{reference}"));
    for (version, layer) in (1..).zip(["sha256:01", "sha256:02"]) {
        registry.put_manifest("a", &[layer]);
        let pull = async |host| {
            let by_tag = world.host(host).get(&url("latest")).await;
            assert!(String::from_utf8_lossy(&by_tag.body).contains(layer));
            assert_eq!(by_tag.headers["content-type"], "application/json");
            let named = digest_of(&by_tag.body);
            assert_eq!(by_tag.headers["docker-content-digest"], named);
            assert_eq!(world.host(host).get(&url(&named)).await.body, by_tag.body);
        };
        futures::future::join_all((0..6).map(pull)).await;
        assert_eq!(registry.counts().manifest_gets.load(SeqCst), version);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ranges_as_nydus_sends_them_are_shared() {
    let world = World::start(3).await;
    let registry = world.registry(Kind::default()).await;
    let bytes = content(670, 3_000_000);
    let url = registry.blob_url("a", &registry.put("a", &bytes));
    for host in [0, 1, 2].map(|number| world.host(number)) {
        for first in [2_000_000, 0, 1_000_000] {
            let get = host
                .client()
                .get(&url)
                .header("range", format!("bytes={first}-{}", first + 999_999));
            let get = get
                .header("x-dragonfly-use-p2p", "true")
                .header("x-dragonfly-priority", "6");
            let got = collect(get.header("x-dragonfly-prefetch", "false"))
                .await
                .unwrap();
            assert!(got.body == bytes[first..first + 1_000_000]);
        }
        assert_eq!(host.unshared().await, []);
    }
    assert!(registry.counts().blob_bytes.load(SeqCst) <= 3_150_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cached_manifest_still_requires_authorization() {
    let world = World::start(1).await;
    let reader = Some("Bearer alice".to_owned());
    let registry = world.registry(Kind { reader, ..plain() }).await;
    registry.put_manifest("private/a", &["sha256:secret"]);
    registry.put_manifest("stranger", &[]);
    let url = |repository, name: &str| registry.url(&format!("/v2/{repository}/manifests/{name}"));
    let host = world.host(0);
    let got = host
        .get_as(&url("private/a", "latest"), "Bearer alice")
        .await;
    let named = digest_of(&got.body);
    let refused = host.get_as(&url("private/a", &named), "Bearer bob").await;
    assert_eq!(refused.status, StatusCode::UNAUTHORIZED);
    assert!(String::from_utf8_lossy(&refused.body).contains("UNAUTHORIZED"));
    // This registry answers every reference with the repository's only manifest.
    assert_ne!(host.get(&url("stranger", &named)).await.body, got.body);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_short_retry_after_is_waited_out() {
    let world = World::start(1).await;
    for (seconds, status) in [("0", 200), ("3600", 429)] {
        let busy = (1, seconds);
        let registry = world.registry(Kind { busy, ..plain() }).await;
        let url = registry.blob_url("a", &registry.put("a", &content(60, 1000)));
        assert_eq!(world.host(0).get(&url).await.status, status);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_headers_are_part_of_the_authorization() {
    let world = World::start(2).await;
    let needs_header = Some("x-tenant");
    let registry = world
        .registry(Kind {
            needs_header,
            ..plain()
        })
        .await;
    let bytes = content(61, LENGTH);
    let url = registry.blob_url("a", &registry.put("a", &bytes));
    for host in [0, 1].map(|number| world.host(number)) {
        let get = host.client().get(&url).header("x-tenant", "a");
        let get = get.header("x-dragonfly-use-p2p", "true");
        assert!(collect(get).await.unwrap().body == bytes);
        assert_eq!(host.get(&url).await.status, StatusCode::UNAUTHORIZED);
        assert_eq!(host.unshared().await, []);
    }
    assert_one_copy(&registry);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unknown_header_unlocks_no_cached_blob() {
    let world = World::start(1).await;
    let registry = world.registry(plain()).await;
    let bytes = content(67, 1_000_000);
    let url = registry.blob_url("a", &registry.put("a", &bytes));
    assert!(world.host(0).get(&url).await.body == bytes);
    // As if a gateway took this request to the client's own server.
    registry.configure(|kind| kind.is_inverted = true);
    let get = world.host(0).client().get(&url).header("x-upstream", "own");
    assert!(!collect(get).await.is_ok_and(|got| got.body == bytes));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blobs_tail_costs_no_first_piece() {
    let world = World::start(1).await;
    let registry = world.registry(plain()).await;
    let bytes = content(68, 6_000_000);
    let url = registry.blob_url("a", &registry.put("a", &bytes));
    let get = world
        .host(0)
        .client()
        .get(&url)
        .header("range", "bytes=-64");
    assert!(collect(get).await.unwrap().body == bytes[bytes.len() - 64..]);
    let sent = registry.counts().blob_bytes.load(SeqCst);
    assert!(sent < 1_000_000, "{sent} bytes");
    assert!(world.host(0).get(&url).await.body == bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_range_costs_no_second_copy() {
    let world = World::start(1).await;
    let bytes = content(71, LENGTH);
    // The node shares the first by its digest, and the second by its URL.
    let sha512 = format!("sha512:{}", hex::encode(digest(&SHA512, &bytes)));
    for named in [digest_of(&bytes), sha512] {
        let registry = world.registry(plain()).await;
        registry.put_as("a", &named, &bytes);
        let url = registry.blob_url("a", &named);
        let get = world.host(0).client().get(&url);
        let got = collect(get.header("range", "bytes=0-9")).await.unwrap();
        assert!(got.body == bytes[..10]);
        // The registry counts a response in full, however early the node drops it.
        let requested = || registry.counts().node_bytes.load(SeqCst);
        assert!(requested() < 600_000, "{} bytes", requested());
        assert!(world.host(0).get(&url).await.body == bytes);
        assert!(requested() < 3_600_000, "{} bytes", requested());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_corrupt_sha512_blob_fails_only_once() {
    let world = World::start(1).await;
    let registry = world.registry(plain()).await;
    let bytes = content(69, LENGTH);
    let named = format!("sha512:{}", hex::encode(digest(&SHA512, &bytes)));
    let url = registry.blob_url("a", &named);
    registry.put_as("a", &named, &content(70, LENGTH));
    assert!(collect(world.host(0).client().get(&url)).await.is_err());
    registry.put_as("a", &named, &bytes);
    assert!(world.host(0).get(&url).await.body == bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_relayed_blob_is_listed_with_its_reason() {
    let world = World::start(1).await;
    let registry = world.registry(plain()).await;
    let url = registry.blob_url("a", &registry.put("a", &content(62, 1000)));
    let host = world.host(0);
    host.get(&registry.url("/v2/")).await;
    for name in ["x-original-url", "if-none-match", "if-range"] {
        let got = collect(host.client().get(&url).header(name, "x")).await;
        assert_eq!(got.unwrap().body.len(), 1000);
    }
    let expected = [("other-target".to_owned(), 1), ("condition".to_owned(), 2)];
    assert_eq!(host.unshared().await, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn several_ranges_are_shared() {
    let world = World::start(2).await;
    let registry = world.registry(Kind::default()).await;
    let bytes = content(63, LENGTH);
    let url = registry.blob_url("a", &registry.put("a", &bytes));
    let asked = "bytes=0-0, 1-70000,90000-90009,1500000-1700000,4000000-,-5";
    let parts = [
        0..1,
        1..70_001,
        90_000..90_010,
        1_500_000..1_700_001,
        LENGTH - 5..LENGTH,
    ];
    for host in 0..2 {
        let got = collect(world.host(host).client().get(&url).header("range", asked)).await;
        let got = got.unwrap();
        assert_eq!(got.status, StatusCode::PARTIAL_CONTENT);
        let kind = got.headers["content-type"].to_str().unwrap();
        let boundary = kind
            .strip_prefix("multipart/byteranges; boundary=")
            .unwrap();
        let mut expected = Vec::new();
        for part in parts.clone() {
            let range = format!("bytes {}-{}/{LENGTH}", part.start, part.end - 1);
            let head = format!("Content-Type: application/octet-stream\r\nContent-Range: {range}");
            expected.extend(format!("--{boundary}\r\n{head}\r\n\r\n").bytes());
            expected.extend([&bytes[part], b"\r\n"].concat());
        }
        expected.extend(format!("--{boundary}--\r\n").bytes());
        assert!(got.body == expected);
    }
    assert!(world.host(1).get(&url).await.body == bytes);
    let sent = registry.counts().blob_bytes.load(SeqCst);
    assert!(sent < LENGTH as u64 * 3 / 2, "{sent} bytes");
    assert_eq!(world.host(1).unshared().await, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blob_named_by_sha512_is_shared() {
    let world = World::start(2).await;
    let reader = Some("Bearer alice".to_owned());
    let registry = world.registry(Kind { reader, ..plain() }).await;
    let bytes = content(64, LENGTH);
    let named = format!("sha512:{}", hex::encode(digest(&SHA512, &bytes)));
    registry.put_as("private/a", &named, &bytes);
    let url = registry.blob_url("private/a", &named);
    for host in [0, 1].map(|number| world.host(number)) {
        let got = host.get_as(&url, "Bearer alice").await;
        assert!(got.body == bytes && got.headers["docker-content-digest"] == named);
        assert_eq!(host.get(&url).await.status, StatusCode::UNAUTHORIZED);
    }
    assert_one_copy(&registry);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirrors_upstream_may_lie_below_a_path() {
    let prefix = "/api/docker/hub";
    let registry = Registry::start(&PublicCa::new(), Kind { prefix, ..plain() }).await;
    let bytes = content(65, LENGTH);
    let path = format!("/v2/a/blobs/{}", registry.put("a", &bytes));
    let upstream = registry.url(prefix);
    let world = World::start_with(2, |config| {
        config.mirror_upstream = upstream.parse().unwrap();
    })
    .await;
    let get = |host, query| {
        mirrors::client().get(format!("http://{}{path}{query}", world.host(host).addr()))
    };
    let as_for_dragonfly = get(1, "?ns=127.0.0.1:1").header("x-dragonfly-registry", &upstream);
    for request in [get(0, ""), as_for_dragonfly] {
        assert!(collect(request).await.unwrap().body == bytes);
    }
    assert_one_copy(&registry);
}

#[tokio::test(flavor = "multi_thread")]
async fn ollama_gets_a_location() {
    let world = World::start(1).await;
    let cdn = world
        .registry(Kind {
            is_cdn: true,
            ..plain()
        })
        .await;
    let registry = world
        .registry(Kind {
            cdn: Some(cdn.url("")),
            ..plain()
        })
        .await;
    let bytes = content(66, 1000);
    let path = format!("/v2/a/blobs/{}", registry.put("a", &bytes));
    cdn.put("a", &bytes);
    let get = || {
        let get = world.host(0).client().get(registry.url(&path));
        get.header("user-agent", "ollama/0.24.0")
    };
    assert_eq!(collect(get()).await.unwrap().headers["location"], path);
    let with_login = collect(get().bearer_auth("alice")).await.unwrap();
    assert_eq!(with_login.status, StatusCode::TEMPORARY_REDIRECT);
}

/// A job's request for a layer that is named at the host's own mirror. Checks that it goes to the registry behind that.
async fn request_behind_mirror(length: usize) -> Fetch {
    let (world, data) = (World::start(1).await, tempfile::tempdir().unwrap());
    let (registry, host) = (world.registry(plain()).await, world.host(0));
    let digest = registry.put("a", &content(1, length));
    let mut config = Config::new(data.path().to_owned());
    (config.listen, config.mirror_upstream) = (host.addr(), registry.url("/").parse().unwrap());
    let name = format!("localhost:{}/a", host.addr().port())
        .parse()
        .unwrap();
    let reader = ImageReader::new(
        config.client(),
        host.node().clone(),
        None,
        name,
        RegistryLogin::Anonymous,
    );
    let part = ImagePart {
        digest: digest.parse().unwrap(),
        length: length as u64,
        is_manifest: false,
    };
    let (request, _) = reader.unwrap().request(&part).await.unwrap();
    assert_eq!(request.url.as_str(), registry.blob_url("a", &digest));
    request
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_reads_behind_the_own_mirror() {
    let request = Box::pin(request_behind_mirror(1000)).await;
    let own = request.content.as_ref().unwrap().own_task();
    assert_eq!(tasks_at(&request.url).unwrap()[1], own);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_may_read_an_empty_layer() {
    Box::pin(request_behind_mirror(0)).await;
}

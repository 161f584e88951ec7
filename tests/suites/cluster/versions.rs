//! The rule for versions, with real nodes: changes, redirects, refusals and outages.

use std::time::Duration;

use dfnode_node::get::{ByteStream, GetError, GetEvent, GetRequest, SourcePolicy};
use dfnode_tests::servers::counting::{Origin, Resource, noise};
use tokio_util::sync::CancellationToken;

use crate::fixture::{Cluster, Got, ME, eventually, get};

/// Longer than the first range, so that a download takes two requests.
const TWO_PIECES: usize = 6 << 20;

/// A request that accepts only what the source names after it.
fn current(origin: &Origin, path: &str) -> GetRequest {
    let mut request = GetRequest::new(origin.url(path));
    request.max_age = Some(Duration::ZERO);
    request
}

async fn get_current(cluster: &Cluster, node: usize, origin: &Origin) -> Result<Got, GetError> {
    get(&cluster.node(node), current(origin, "/f")).await
}

/// A file whose responses halt before their last megabyte.
fn halting(body: &[u8]) -> Resource {
    Resource {
        halt: Some((1 << 20, CancellationToken::new())),
        ..Resource::file(body)
    }
}

/// Starts a download and waits for its first bytes.
async fn begin(cluster: &Cluster, node: usize, request: GetRequest) -> dfnode_node::get::Download {
    let mut download = cluster.node(node).get(ME, request).await.unwrap();
    while !matches!(download.next().await, Some(Ok(GetEvent::Progress(_)))) {}
    download
}

async fn until_idle(cluster: &Cluster, node: usize) {
    let node = cluster.node(node);
    let is_idle = async || node.tasks().await.iter().all(|task| task.readers == 0);
    eventually("the caller has left", is_idle).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_gets_nothing_of_an_abandoned_version() {
    for node in [0, 1] {
        let origin = Origin::start(&[("/f", halting(&noise(TWO_PIECES, 1)))]).await;
        let cluster = Cluster::start(2).await;
        drop(begin(&cluster, 0, current(&origin, "/f")).await);
        until_idle(&cluster, 0).await;
        let new = noise(TWO_PIECES, 2);
        origin.put("/f", Resource::file(&new));
        let request = current(&origin, "/f");
        let download = cluster.node(node).get(ME, request).await.unwrap();
        let mut stream = ByteStream::new(download, None, Duration::from_secs(30));
        let mut got = Vec::new();
        while let Some(bytes) = stream.next().await.unwrap() {
            got.extend_from_slice(&bytes);
        }
        assert!(got == new, "on node {node}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_read_confirms_nothing() {
    let kinds: [fn(Resource) -> Resource; 2] = [|file| file, Resource::without_etag];
    for (kind, node) in kinds.into_iter().flat_map(|kind| [(kind, 0), (kind, 1)]) {
        let origin = Origin::start(&[("/f", kind(halting(&noise(2 << 20, 1))))]).await;
        let cluster = Cluster::start(2).await;
        let _running = begin(&cluster, 0, current(&origin, "/f")).await;
        let new = noise(2 << 20, 2);
        origin.put("/f", kind(Resource::file(&new)));
        let got = get_current(&cluster, node, &origin).await.unwrap();
        assert!(got.bytes == new, "on node {node}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outage_yields_the_newest_version_unconfirmed() {
    let (old, new) = (noise(1000, 1), noise(1000, 2));
    let origin = Origin::start(&[("/f", Resource::file(&old))]).await;
    let mut cluster = Cluster::start(3).await;
    for got in cluster.get_all(&origin.url("/f")).await {
        assert!(!got.summary.is_unconfirmed());
    }
    // Nodes compare ages, which are only as exact as a message is quick.
    tokio::time::sleep(Duration::from_secs(2)).await;
    origin.put("/f", Resource::file(&new));
    get_current(&cluster, 2, &origin).await.unwrap();
    origin.die();
    // No coordinator remembers which version is newer.
    for node in 0..3 {
        cluster.restart_in_place(node).await;
        cluster.meet().await;
    }
    for node in [0, 1, 2] {
        let got = get_current(&cluster, node, &origin).await.unwrap();
        assert!(got.bytes == new, "on node {node}");
        assert!(got.summary.is_unconfirmed());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_direct_download_keeps_older_versions_away() {
    for (seed, is_served) in [(1, true), (2, false)] {
        let origin = Origin::start(&[("/f", Resource::file(&noise(1000, 1)))]).await;
        let mut cluster = Cluster::start(2).await;
        cluster.get_all(&origin.url("/f")).await;
        origin.put("/f", Resource::file(&noise(1000, seed)));
        let mut request = current(&origin, "/f");
        request.source = SourcePolicy::Only;
        get(&cluster.node(0), request.clone()).await.unwrap();
        cluster.stop(0).await;
        cluster.restart(0).await;
        request.source = SourcePolicy::Never;
        let got = get(&cluster.node(0), request.clone()).await;
        assert_eq!(got.is_ok(), is_served);
        assert!(get(&cluster.node(1), request).await.is_ok());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_complete_version_outlives_an_incomplete_successor() {
    let old = noise(2 << 20, 1);
    let origin = Origin::start(&[("/f", Resource::file(&old))]).await;
    let mut cluster = Cluster::start(1).await;
    get_current(&cluster, 0, &origin).await.unwrap();
    origin.put("/f", halting(&noise(2 << 20, 2)));
    drop(begin(&cluster, 0, current(&origin, "/f")).await);
    until_idle(&cluster, 0).await;
    cluster.stop(0).await;
    cluster.restart(0).await;
    let mut offline = current(&origin, "/f");
    offline.source = SourcePolicy::Never;
    let got = get(&cluster.node(0), offline).await.unwrap();
    assert!(got.bytes == old && got.summary.is_unconfirmed());
    until_idle(&cluster, 0).await;

    let newest = noise(1000, 3);
    origin.put("/f", Resource::file(&newest));
    assert!(get_current(&cluster, 0, &origin).await.unwrap().bytes == newest);
    let has_one = async || cluster.node(0).tasks().await.len() == 1;
    eventually("the previous version is gone", has_one).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_file_stays_away_during_an_outage() {
    let file = Resource::file(&noise(1000, 1));
    let origin = Origin::start(&[("/f", file.clone())]).await;
    let cluster = Cluster::start(1).await;
    get_current(&cluster, 0, &origin).await.unwrap();
    // The origin answers 304 to a known tag before it checks rights.
    origin.put("/f", file.only_for("Bearer one"));
    let refused = get_current(&cluster, 0, &origin).await.unwrap_err();
    assert_eq!(refused, GetError::SourceRefused { status: 401 });
    origin.die();
    assert!(get_current(&cluster, 0, &origin).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_moved_redirect_yields_the_new_target() {
    let files = [1, 2].map(|seed| noise(1000, seed));
    let target = |body: &[u8]| Resource {
        etag: Some("\"6ab13b80-3e8\"".to_owned()),
        headers: vec![("cache-control", "max-age=3600, immutable".to_owned())],
        ..Resource::file(body)
    };
    let origin = Origin::start(&[("/0", target(&files[0])), ("/1", target(&files[1]))]).await;
    let cluster = Cluster::start(2).await;
    for (node, to) in [(0, 0), (0, 1), (1, 1), (1, 0), (0, 0)] {
        let link = Resource::redirect(&format!("/{to}"), ("cache-control", "no-cache"));
        origin.put("/f", link);
        let got = cluster.get(node, origin.url("/f")).await.unwrap();
        assert!(got.bytes == files[to], "target {to} on node {node}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn vary_on_a_redirect_separates_callers() {
    for name in ["User-Agent", "X-Request-Id"] {
        let [special, plain] = [1, 2].map(|seed| noise(1000, seed));
        let origin = Origin::start(&[
            ("/f", Resource::redirect("/special", ("vary", name))),
            ("/special", Resource::file(&special)),
            ("/plain", Resource::file(&plain)),
        ])
        .await;
        let cluster = Cluster::start(2).await;
        let mut request = GetRequest::new(origin.url("/f"));
        request.headers.push((name.to_owned(), "x".to_owned()));
        assert!(get(&cluster.node(0), request).await.unwrap().bytes == special);
        origin.put("/f", Resource::redirect("/plain", ("vary", name)));
        for got in cluster.get_all(&origin.url("/f")).await {
            assert!(got.bytes == plain, "{name}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outage_brings_back_no_unstorable_response() {
    let file = Resource {
        headers: vec![("cache-control", "no-store".to_owned())],
        ..Resource::file(&noise(1000, 1))
    };
    let origin = Origin::start(&[("/f", file)]).await;
    let cluster = Cluster::start(1).await;
    cluster.get(0, origin.url("/f")).await.unwrap();
    origin.die();
    let failure = cluster.get(0, origin.url("/f")).await.unwrap_err();
    assert!(matches!(failure, GetError::SourceFailed { .. }));
}

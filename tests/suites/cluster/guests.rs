//! Callers of one digest that name different authorities.

use dfnode_node::get::{
    ByteStream, ContentName, Download, GetError, GetRequest, SourcePolicy, WaitReason,
};
use dfnode_tests::servers::counting::{Origin, Resource, noise};
use dfnode_tracker::{Digest, Part};
use futures::FutureExt as _;
use futures::future::join_all;
use ring::digest::{SHA256, digest};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use url::Url;

use crate::fixture::{Cluster, ME, TIMEOUT, collect, counter, eventually, get};

const LENGTH: usize = 4_000_000;
const PROOF_BYTES: u64 = 3 * 4096;
const HOSTS: usize = 3;

struct Scene {
    cluster: Cluster,
    honest: Origin,
    real: Vec<u8>,
}

fn real() -> Vec<u8> {
    noise(LENGTH, 95)
}

/// Samples hardly ever find the difference.
fn altered() -> Vec<u8> {
    let mut bytes = real();
    bytes[0] ^= 1;
    bytes
}

/// A file whose end comes only once the token is cancelled.
fn withheld(bytes: &[u8], end: &CancellationToken) -> Resource {
    Resource {
        halt: Some((70_000, end.clone())),
        ..Resource::file(bytes)
    }
}

impl Scene {
    async fn start() -> Self {
        let real = real();
        Self {
            cluster: Cluster::start(HOSTS).await,
            honest: Origin::start(&[("/blob", Resource::file(&real))]).await,
            real,
        }
    }

    fn request(&self, url: Url) -> GetRequest {
        let digest = Digest::Sha256(digest(&SHA256, &self.real).as_ref().try_into().unwrap());
        let mut request = GetRequest::new(url);
        request.content = Some(ContentName::new(digest, &request.url));
        request
    }

    async fn begin(&self, node: usize, url: Url) -> Download {
        self.cluster
            .node(node)
            .get(ME, self.request(url))
            .await
            .unwrap()
    }

    /// Has the first node begin to read the content from another authority.
    async fn begin_elsewhere(&self, resource: Resource) -> (Origin, Download) {
        let other = Origin::start(&[("/blob", resource)]).await;
        let download = self.begin(0, other.url("/blob")).await;
        eventually("the other authority has sent a block", async || {
            let tasks = self.cluster.node(0).tasks().await;
            tasks.iter().any(|task| task.done > 0)
        })
        .await;
        (other, download)
    }

    /// Reads from the honest authority on every host, and checks each byte as it is delivered.
    async fn read_everywhere(&self, range: Option<Part>) {
        join_all((0..HOSTS).map(async |node| {
            let mut request = self.request(self.honest.url("/blob"));
            request.range = range;
            let download = self.cluster.node(node).get(ME, request).await.unwrap();
            let (mut stream, mut at) = (ByteStream::new(download, range, TIMEOUT), 0);
            while let Some(bytes) = stream.next().await.unwrap() {
                assert!(self.real[at..].starts_with(&bytes), "wrong bytes at {at}");
                at += bytes.len();
            }
            let last = range.and_then(|(_, last)| last);
            assert_eq!(at as u64, last.map_or(LENGTH as u64, |last| last + 1));
        }))
        .await;
    }

    fn separations(&self) -> u64 {
        let of = |node, reason| {
            counter(
                &self.cluster.node(node),
                &format!("download_separations_total{{reason=\"{reason}\"}}"),
            )
        };
        (0..HOSTS)
            .map(|node| of(node, "unproved") + of(node, "failed") + of(node, "slow"))
            .sum()
    }

    fn assert_one_copy(&self) {
        let sent = self.honest.body_bytes();
        assert!(
            sent <= LENGTH as u64 + HOSTS as u64 * PROOF_BYTES,
            "{sent} bytes"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_other_authority_changes_or_blocks_a_download() {
    let never = CancellationToken::new();
    let cases = [
        (withheld(&altered(), &never), None),
        (withheld(&altered(), &never), Some((0, Some(999)))),
        (withheld(&real()[..LENGTH / 2], &never), None),
        (Resource::file(&real()).slowly(50_000), None),
    ];
    join_all(cases.map(async |(resource, range)| {
        let scene = Scene::start().await;
        let _other = scene.begin_elsewhere(resource).await;
        scene.read_everywhere(range).await;
        assert_eq!(scene.separations(), HOSTS as u64);
        scene.assert_one_copy();
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mismatch_fails_only_the_liars_caller() {
    let (scene, end) = (Scene::start().await, CancellationToken::new());
    let (_liar, lied_to) = scene.begin_elsewhere(withheld(&altered(), &end)).await;
    let finish = async {
        eventually("a proof has begun", async || scene.honest.requests() > 0).await;
        end.cancel();
        collect(lied_to).await.unwrap_err()
    };
    let ((), error) = tokio::join!(scene.read_everywhere(None), finish);
    assert!(matches!(error, GetError::DigestMismatch { .. }), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abandoned_download_blocks_nobody_after_a_restart() {
    let mut scene = Scene::start().await;
    drop(
        scene
            .begin_elsewhere(withheld(&altered(), &CancellationToken::new()))
            .await,
    );
    scene.cluster.restart_in_place(0).await;
    scene.cluster.meet().await;
    scene.read_everywhere(None).await;
    scene.assert_one_copy();

    // A host that has never had the content finds the honest authority's copy during an outage.
    scene.honest.die();
    let late = scene.cluster.add().await;
    scene.cluster.meet().await;
    let mut request = scene.request(scene.honest.url("/blob"));
    request.source = SourcePolicy::Never;
    assert!(get(&scene.cluster.node(late), request).await.unwrap().bytes == scene.real);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_authority_blocks_nobody_on_its_host() {
    let scene = Scene::start().await;
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/blob", silent.local_addr().unwrap());
    let _other = scene.begin(0, url.parse().unwrap()).await;
    let _connection = silent.accept().await.unwrap();
    let got = collect(scene.begin(0, scene.honest.url("/blob")).await).await;
    assert!(got.unwrap().bytes == scene.real);
}

#[tokio::test(flavor = "multi_thread")]
async fn guests_share_an_honest_download_once_it_matches() {
    let (scene, end) = (Scene::start().await, CancellationToken::new());
    let _other = scene.begin_elsewhere(withheld(&real(), &end)).await;
    let mut guest = scene.begin(1, scene.honest.url("/blob")).await;
    eventually("the guest waits", async || {
        guest.wait_reason().get() == Some(WaitReason::Digest)
    })
    .await;
    assert!(guest.next().now_or_never().is_none());
    end.cancel();
    assert!(collect(guest).await.unwrap().bytes == scene.real);
    scene.read_everywhere(Some((0, Some(999)))).await;
    assert_eq!(
        (scene.honest.body_bytes(), scene.separations()),
        (HOSTS as u64 * PROOF_BYTES, 0)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_later_guest_does_not_stop_the_reader() {
    // The first request reads only the first piece.
    let mut scene = Scene::start().await;
    scene.real = noise(3 * LENGTH, 96);
    scene.honest.put("/blob", Resource::file(&scene.real));
    let other = Origin::start(&[("/blob", Resource::file(&scene.real))]).await;
    // Reads prefer a caller without a login, and so the earlier one.
    let mut later = scene.request(other.url("/blob"));
    later
        .headers
        .push(("Authorization".to_owned(), "Bearer dummy".to_owned()));
    let first = scene.begin(0, scene.honest.url("/blob")).await;
    let later = scene.cluster.node(0).get(ME, later).await.unwrap();
    for got in join_all([first, later].map(collect)).await {
        assert!(got.unwrap().bytes == scene.real);
    }
    assert_eq!((other.body_bytes(), scene.separations()), (PROOF_BYTES, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_callers_wrong_digest_fails_only_that_caller() {
    let (scene, end) = (Scene::start().await, CancellationToken::new());
    let (origin, right) = scene.begin_elsewhere(withheld(&real(), &end)).await;
    let mut request = scene.request(origin.url("/blob"));
    request.digest = Some(Digest::Md5([0; 16]));
    let node = scene.cluster.node(0);
    let wrong = node.get(ME, request).await.unwrap();
    assert_eq!(node.tasks().await[0].readers, 2);
    end.cancel();
    assert!(matches!(
        collect(wrong).await,
        Err(GetError::DigestMismatch { .. })
    ));
    assert!(collect(right).await.unwrap().bytes == scene.real);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_source_can_correct_its_length() {
    join_all([LENGTH - 7, LENGTH + 7, 2 * LENGTH].map(async |length| {
        let (scene, mut wrong) = (Scene::start().await, real());
        wrong.resize(length, 0);
        let resource = withheld(&wrong, &CancellationToken::new());
        let (origin, abandoned) = scene.begin_elsewhere(resource).await;
        drop(abandoned);
        eventually("the caller has left", async || {
            scene.cluster.node(0).status().await.downloads == 0
        })
        .await;
        origin.put("/blob", Resource::file(&scene.real));
        for node in [1, 0, 2] {
            let download = scene.begin(node, origin.url("/blob")).await;
            assert!(collect(download).await.unwrap().bytes == scene.real);
        }
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_source_that_lied_once_isolates_nobody() {
    let scene = Scene::start().await;
    let (origin, url) = (&scene.honest, scene.honest.url("/blob"));
    let mut front = scene.request(url.clone());
    front.range = Some((0, Some(999)));
    origin.put("/blob", withheld(&altered(), &CancellationToken::new()));
    get(&scene.cluster.node(0), front).await.unwrap();
    origin.put("/blob", Resource::file(&scene.real));
    assert!(collect(scene.begin(1, url).await).await.unwrap().bytes == scene.real);
    let peers = scene.cluster.node(1).peers().await;
    assert!(peers.iter().all(|peer| !peer.isolated));
}

//! Layers that nodes offer from containerd's files.

use std::fs::{self, File};
use std::path::PathBuf;
use std::time::SystemTime;

use dfnode_node::get::{ContentName, GetError, GetRequest, TaskView};
use dfnode_tests::servers::counting::{Origin, Resource, noise};
use dfnode_tracker::{Digest, TaskId};
use futures::future::join_all;
use ring::digest::{SHA256, digest};
use tempfile::TempDir;

use crate::fixture::{Cluster, ME, eventually, get};
use crate::streams::{open, rest_of, without_room};

const LENGTH: usize = 4_000_000;
const PROOF_BYTES: u64 = 3 * 4096;
/// The nodes without a containerd. Those with one follow.
const PULLERS: usize = 3;

struct Scene {
    cluster: Cluster,
    registry: Origin,
    layer: Vec<u8>,
    digest: Digest,
    /// The root of each containerd, and its file of the layer.
    holders: Vec<(TempDir, PathBuf)>,
}

impl Scene {
    async fn start(holders: usize) -> Self {
        let layer = noise(LENGTH, 90);
        let digest = Digest::Sha256(digest(&SHA256, &layer).as_ref().try_into().unwrap());
        let mut scene = Self {
            cluster: Cluster::start(PULLERS).await,
            registry: Origin::start(&[("/blob", Resource::file(&layer))]).await,
            layer,
            digest,
            holders: Vec::new(),
        };
        for _ in 0..holders {
            let root = tempfile::tempdir().unwrap();
            let name = scene.digest.to_string().replace(':', "/");
            let path = root
                .path()
                .join("io.containerd.content.v1.content/blobs")
                .join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            scene.cluster.add_beside(root.path()).await;
            scene.holders.push((root, path));
        }
        // Only a holder that has joined tells the coordinator at once.
        scene.cluster.meet().await;
        for (_, path) in &scene.holders {
            fs::write(path, &scene.layer).unwrap();
            let file = File::open(path).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        }
        for holder in PULLERS..PULLERS + holders {
            eventually("the layer is offered", async || {
                scene.task(holder).await.is_some()
            })
            .await;
            scene.await_deliveries(holder).await;
        }
        scene
    }

    /// Waits for a round trip from `node` to every member, because its earlier messages may still wait for handshakes.
    async fn await_deliveries(&self, node: usize) {
        let (node, topic) = (self.cluster.node(node), self.registry.url("/"));
        let nowhere = [vec![(TaskId::of_digest(&Digest::Sha256([0; 32])), None)]];
        eventually("every member has answered", async || {
            node.hooks().find_files(&topic, &nowhere, true).await == [Some(false)]
        })
        .await;
    }

    async fn task(&self, node: usize) -> Option<TaskView> {
        self.cluster.node(node).tasks().await.pop()
    }

    fn request(&self, registry: &Origin) -> GetRequest {
        let mut request = GetRequest::new(registry.url("/blob"));
        request.content = Some(ContentName::new(self.digest.clone(), &request.url));
        request
    }

    /// Pulls on these nodes at once, each at no more than `limit` bytes per second.
    async fn pull(&self, nodes: std::ops::Range<usize>, limit: Option<u64>) {
        join_all(nodes.map(async |node| {
            let mut request = self.request(&self.registry);
            request.local_limit = limit;
            let got = get(&self.cluster.node(node), request).await;
            assert!(got.unwrap().bytes == self.layer);
        }))
        .await;
    }

    async fn wait_until_begun(&self) {
        eventually("a block has arrived", async || {
            self.task(0).await.is_some_and(|task| task.done > 0)
        })
        .await;
    }

    fn assert_sent(&self, copies: u64, proofs: usize) {
        let (sent, whole) = (self.registry.body_bytes(), copies * LENGTH as u64);
        let most = whole + proofs as u64 * PROOF_BYTES;
        assert!(
            (whole.max(1)..=most).contains(&sent),
            "the registry sent {sent} bytes"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn two_holders_serve_all_hosts_for_a_proof() {
    let scene = Scene::start(2).await;
    scene.pull(0..PULLERS + 1, None).await;
    assert_eq!(
        scene.registry.body_bytes(),
        (PULLERS as u64 + 1) * PROOF_BYTES
    );
    eventually("the holder has dropped its caller's copy", async || {
        scene.cluster.node(PULLERS).status().await.cache_bytes == 0
    })
    .await;
    assert!(scene.task(PULLERS).await.unwrap().complete);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_without_room_streams_after_a_proof() {
    let mut scene = Scene::start(1).await;
    let full = scene.cluster.add_with(without_room).await;
    scene.cluster.meet().await;
    let node = scene.cluster.node(full);
    let impostor = Origin::start(&[("/blob", Resource::file(&noise(LENGTH, 91)))]).await;
    assert!(
        open(&node, scene.request(&impostor))
            .await
            .next()
            .await
            .is_err()
    );
    assert!(rest_of(open(&node, scene.request(&scene.registry)).await).await == scene.layer);
    scene.assert_sent(0, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_registry_without_the_layer_gets_no_byte() {
    let scene = Scene::start(1).await;
    let impostor = Origin::start(&[("/blob", Resource::file(&noise(LENGTH, 91)))]).await;
    assert_eq!(scene.task(PULLERS).await.unwrap().owners, Some(Vec::new()));
    for node in [PULLERS, 0] {
        let node = scene.cluster.node(node);
        let mut download = node.get(ME, scene.request(&impostor)).await.unwrap();
        assert_eq!(
            download.next().await.unwrap().unwrap_err(),
            GetError::Unproved
        );
    }
    assert_eq!(scene.task(PULLERS).await.unwrap().owners, Some(Vec::new()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caller_starts_long_before_the_last_block() {
    let scene = Scene::start(1).await;
    let mut request = scene.request(&scene.registry);
    request.local_limit = Some(500_000);
    let mut download = scene.cluster.node(0).get(ME, request).await.unwrap();
    download.next().await.unwrap().unwrap();
    let done = scene.task(0).await.unwrap().done;
    assert!(
        done < LENGTH as u64 / 3,
        "the proof waited for {done} bytes"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_in_mid_transfer_costs_no_copy() {
    let scene = Scene::start(1).await;
    let collect = async {
        scene.wait_until_begun().await;
        fs::remove_file(&scene.holders[0].1).unwrap();
    };
    tokio::join!(scene.pull(0..PULLERS, Some(1_500_000)), collect);
    scene.assert_sent(0, PULLERS);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_layer_deleted_earlier_costs_one_copy() {
    let scene = Scene::start(1).await;
    fs::remove_file(&scene.holders[0].1).unwrap();
    eventually("the layer is withdrawn", async || {
        scene.task(PULLERS).await.is_none()
    })
    .await;
    scene.pull(0..PULLERS, None).await;
    scene.assert_sent(1, PULLERS);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_lost_in_mid_transfer_costs_one_copy() {
    let scene = Scene::start(1).await;
    let stop = async {
        scene.wait_until_begun().await;
        scene.cluster.node(PULLERS).shutdown();
    };
    tokio::join!(scene.pull(0..PULLERS, Some(1_500_000)), stop);
    scene.assert_sent(1, PULLERS);
}

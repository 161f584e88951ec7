//! A background download yields to other callers, until one waits for it.

use dfnode_node::Handle;
use dfnode_node::get::{Fetch, SourcePolicy};
use dfnode_tests::servers::counting::{Origin, Resource, noise};

use crate::fixture::{Cluster, ME, collect, counter, eventually};

/// How often a read of the node was found waiting for the background's share.
fn waits(node: &Handle) -> u64 {
    counter(node, "background_read_waits_total")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_preheat_yields_until_a_caller_waits() {
    let content = noise(8_000_000, 80);
    let pulled = Resource::file(&noise(20_000_000, 81));
    let origin = Origin::start(&[
        ("/preheated", Resource::file(&content)),
        ("/pulled", pulled),
    ])
    .await;
    let cluster = Cluster::start(2).await;
    let (reader, replica) = (cluster.node(0), cluster.node(1));
    // The pull outlasts the test, and so would the preheat at its share.
    let mut pull = Fetch::new(origin.url("/pulled"));
    pull.local_limit = Some(200_000);
    let _pull = reader.fetch(ME, pull).await.unwrap();
    let mut request = Fetch::new(origin.url("/preheated"));
    let mut read = request.clone().in_background();
    // A pause of this process must not let the whole file through.
    read.local_limit = Some(2_000_000);
    let _read = reader.fetch(ME, read).await.unwrap();
    eventually("the read yields", async || waits(&reader) > 0).await;

    request.source = SourcePolicy::Never;
    let background = request.clone().in_background();
    let _copy = replica.fetch(ME, background).await.unwrap();
    eventually("the replica gets blocks", async || {
        replica.tasks().await.iter().any(|task| task.done > 0)
    })
    .await;
    let before = waits(&reader);
    eventually("the read still yields", async || {
        waits(&reader) > before + 2
    })
    .await;

    let got = collect(replica.fetch(ME, request).await.unwrap()).await;
    assert!(got.unwrap().bytes == content);
}

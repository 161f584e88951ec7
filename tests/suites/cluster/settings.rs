//! Settings that change while a node runs.

use dfnode_node::Settings;
use dfnode_node::get::{GetRequest, SourcePolicy, WaitReason};
use dfnode_node::limits::ByteRate;
use dfnode_tests::servers::counting::{Origin, Resource, noise};

use crate::fixture::{Cluster, ME, TIMEOUT, collect, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn running_downloads_follow_the_limits() {
    let content = noise(3_000_000, 72);
    let setters: [fn(&mut Settings, Option<ByteRate>); 2] =
        [Settings::set_total_limit, Settings::set_task_limit];
    for set in setters {
        let origin = Origin::start(&[("/file", Resource::file(&content))]).await;
        let cluster = Cluster::start(1).await;
        let node = cluster.node(0);
        // At this rate the downloads would outlast the test's timeout.
        let slow = "20K".parse().unwrap();
        node.update(|settings| set(settings, Some(slow))).await;
        let mut request = GetRequest::new(origin.url("/file"));
        let cached = node.get(ME, request.clone()).await.unwrap();
        eventually("the limit holds it back", async || {
            cached.wait_reason().get() == Some(WaitReason::Limit)
        })
        .await;
        request.source = SourcePolicy::Only;
        let mut direct = node.get(ME, request).await.unwrap();
        direct.next().await.unwrap().unwrap();
        node.update(|settings| set(settings, None)).await;
        assert!(collect(cached).await.unwrap().bytes == content);
        let rest = async {
            while let Some(event) = direct.next().await {
                event.unwrap();
            }
        };
        tokio::time::timeout(TIMEOUT, rest).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lone_node_joins_a_new_target() {
    let mut cluster = Cluster::start(1).await;
    let lone = cluster.add_with(|config| config.join.clear()).await;
    let join = cluster.config(lone).join;
    let node = cluster.node(lone);
    node.update(|settings| settings.set_join(join)).await;
    cluster.meet().await;
}

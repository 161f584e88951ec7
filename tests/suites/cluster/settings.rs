//! Settings that change while a node runs.

use dfnode_node::Settings;
use dfnode_node::get::{GetRequest, SourcePolicy, WaitReason};
use dfnode_node::limits::ByteRate;
use dfnode_tests::servers::counting::{Origin, Resource, noise};
use tokio::time::Instant;

use crate::fixture::{Cluster, ME, TIMEOUT, collect, eventually, get};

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

#[tokio::test(flavor = "multi_thread")]
async fn either_ends_limit_only_delays_blocks() {
    let content = &noise(270_000, 73);
    let runs = [0, 1].map(|limited| async move {
        let origin = Origin::start(&[("/file", Resource::file(content))]).await;
        let cluster = Cluster::start(2).await;
        cluster.get(0, origin.url("/file")).await.unwrap();
        // At this rate a block takes longer than a peer may be silent.
        let slow = "60K".parse().unwrap();
        let node = cluster.node(limited);
        node.update(|settings| settings.set_total_limit(Some(slow)))
            .await;
        let mut request = GetRequest::new(origin.url("/file"));
        request.source = SourcePolicy::Never;
        let began = Instant::now();
        assert!(get(&cluster.node(1), request).await.unwrap().bytes == *content);
        assert!(
            began.elapsed().as_secs() >= 4,
            "node {limited} keeps its limit"
        );
    });
    futures::future::join_all(runs).await;
}

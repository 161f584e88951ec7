//! Removal of every copy of a URL from all members.

use std::time::Duration;

use dfnode_node::cluster_key::{ClusterKeys, Token};
use dfnode_node::get::{GetEvent, GetRequest, RemoveError, TaskName};
use dfnode_node::ops::{ClusterRemoval, OpErrorKind, Principal, RemoveEverywhere};
use dfnode_tests::servers::counting::{Origin, Resource, noise};
use tokio_util::sync::CancellationToken;
use url::Url;

use crate::fixture::{Cluster, ME, eventually, get};

fn named(url: Url, tag: &str) -> RemoveEverywhere {
    let (filter, tag) = (Vec::new(), tag.to_owned());
    RemoveEverywhere::new(TaskName::Url { url, filter, tag })
}

async fn remove(cluster: &Cluster, node: usize, url: Url, tag: &str) -> ClusterRemoval {
    let removal = cluster
        .node(node)
        .call(Principal::Program, named(url, tag))
        .await;
    removal.unwrap().unwrap()
}

/// For each host, this node first: the copies that it keeps, or why that is unknown.
fn kept(removal: &ClusterRemoval) -> Vec<Result<u32, OpErrorKind>> {
    let replies = removal.hosts.iter().map(|host| host.reply.clone());
    replies
        .map(|reply| {
            reply
                .map(|removed| removed.in_use)
                .map_err(|error| error.kind)
        })
        .collect()
}

async fn until_idle(cluster: &Cluster, node: usize) {
    let is_idle = async || cluster.node(node).status().await.downloads == 0;
    eventually("the callers have left", is_idle).await;
}

async fn cache(cluster: &Cluster, node: usize, request: GetRequest) {
    get(&cluster.node(node), request).await.unwrap();
    until_idle(cluster, node).await;
}

async fn urls(cluster: &Cluster, node: usize) -> Vec<String> {
    let tasks = cluster.node(node).tasks().await;
    tasks.into_iter().map(|task| task.url).collect()
}

fn tagged(url: Url, tag: &str) -> GetRequest {
    GetRequest {
        tag: tag.to_owned(),
        ..GetRequest::new(url)
    }
}

/// A file whose responses halt before their last megabyte.
fn halting() -> Resource {
    Resource {
        halt: Some((1 << 20, CancellationToken::new())),
        ..Resource::file(&noise(2 << 20, 2))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_copy_goes_and_other_files_stay() {
    let file = Resource::file(&noise(1000, 1));
    let origin = Origin::start(&[("/f", file.clone()), ("/f2", file.clone())]).await;
    let cluster = Cluster::start(3).await;
    cache(&cluster, 0, tagged(origin.url("/f"), "one")).await;
    cache(&cluster, 1, GetRequest::new(origin.url("/f?page=2"))).await;
    cache(&cluster, 1, GetRequest::new(origin.url("/f2"))).await;
    cache(&cluster, 2, tagged(origin.url("/f"), "old")).await;
    origin.put("/f", file.only_for("Bearer one"));
    let mut private = tagged(origin.url("/f"), "private");
    private.headers = vec![("Authorization".to_owned(), "Bearer one".to_owned())];
    cache(&cluster, 1, private).await;
    // A successor that stays incomplete makes the node keep the previous version.
    origin.put("/f", halting());
    let mut newer = tagged(origin.url("/f"), "old");
    newer.max_age = Some(Duration::ZERO);
    let mut download = cluster.node(2).get(ME, newer).await.unwrap();
    while !matches!(download.next().await.unwrap(), Ok(GetEvent::Progress(_))) {}
    drop(download);
    until_idle(&cluster, 2).await;
    for (node, copies) in [(0, 1), (1, 3), (2, 2)] {
        assert_eq!(urls(&cluster, node).await.len(), copies, "node {node}");
    }

    let removal = remove(&cluster, 0, origin.url("/f"), "").await;
    assert_eq!(kept(&removal), [Ok(0); 3]);
    let outcome = removal.outcome;
    assert!(
        outcome.was_here && outcome.announced && outcome.freed_bytes >= 1000,
        "{outcome:?}"
    );
    assert_eq!(urls(&cluster, 1).await, [origin.url("/f2").as_str()]);
    for node in [0, 2] {
        assert_eq!(urls(&cluster, node).await, [""; 0]);
        assert_eq!(cluster.node(node).status().await.cache_bytes, 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tag_names_one_copy() {
    let origin = Origin::start(&[("/f", Resource::file(&noise(1000, 1)))]).await;
    let cluster = Cluster::start(2).await;
    cache(&cluster, 1, tagged(origin.url("/f"), "stays")).await;
    let stays = cluster.node(1).tasks().await[0].task;
    cache(&cluster, 1, tagged(origin.url("/f"), "goes")).await;
    let removal = remove(&cluster, 0, origin.url("/f"), "goes").await;
    assert_eq!(kept(&removal), [Ok(0); 2]);
    assert!(!removal.outcome.was_here);
    let left = cluster.node(1).tasks().await;
    assert_eq!(
        left.iter().map(|view| view.task).collect::<Vec<_>>(),
        [stays]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_in_use_stays_and_is_reported() {
    let origin = Origin::start(&[("/f", halting())]).await;
    let (cluster, url) = (Cluster::start(2).await, origin.url("/f"));
    let request = GetRequest::new(url.clone());
    let mut download = cluster.node(1).get(ME, request).await.unwrap();
    while !matches!(download.next().await.unwrap(), Ok(GetEvent::Progress(_))) {}
    assert_eq!(
        kept(&remove(&cluster, 0, url.clone(), "").await),
        [Ok(0), Ok(1)]
    );
    let there = cluster
        .node(1)
        .call(Principal::Program, named(url, ""))
        .await;
    assert_eq!(there, Ok(Err(RemoveError::InUse)));
    assert_eq!(urls(&cluster, 1).await.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_host_is_named_and_catches_up() {
    let origin = Origin::start(&[("/f", Resource::file(&noise(1000, 1)))]).await;
    // Slow failure detection keeps the dead node a member.
    let slow = Duration::from_mins(1);
    let mut cluster = Cluster::start_with(2, |_, config| config.gossip.probe_period = slow).await;
    for node in [0, 1] {
        cache(&cluster, node, tagged(origin.url("/f"), "one")).await;
    }
    // A clean stop puts the copy on the disk.
    cluster.stop(1).await;
    cluster.restart(1).await;
    cluster.meet().await;
    assert_eq!(urls(&cluster, 1).await.len(), 1);
    let dead = cluster.node(1).peer();
    cluster.kill(1).await;
    let removal = remove(&cluster, 0, origin.url("/f"), "").await;
    assert_eq!(kept(&removal), [Ok(0), Err(OpErrorKind::Silent)]);
    assert_eq!(removal.hosts[1].peer, dead);
    cluster.restart(1).await;
    eventually("the announcement has arrived", async || {
        urls(&cluster, 1).await.is_empty()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_agree_during_a_key_rotation() {
    let origin = Origin::start(&[("/f", Resource::file(&noise(1000, 1)))]).await;
    let keys = [Token::generate(), Token::generate()];
    let cluster = Cluster::start_with(2, |node, config| {
        config.keys = ClusterKeys::new(keys[node].clone()).with_previous(keys[1 - node].clone());
    })
    .await;
    for (holder, asker) in [(0, 1), (1, 0)] {
        cache(
            &cluster,
            holder,
            tagged(origin.url("/f"), &holder.to_string()),
        )
        .await;
        remove(&cluster, asker, origin.url("/f"), "").await;
        assert_eq!(urls(&cluster, holder).await, [""; 0]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn users_viewers_and_peers_may_not_start_it() {
    let origin = Origin::start(&[("/f", Resource::file(&noise(1000, 1)))]).await;
    let cluster = Cluster::start(1).await;
    cache(&cluster, 0, GetRequest::new(origin.url("/f"))).await;
    let node = cluster.node(0);
    for who in [
        Principal::User(ME),
        Principal::Viewer,
        Principal::Peer(node.peer()),
    ] {
        let refused = node.call(who, named(origin.url("/f"), "")).await;
        assert_eq!(refused.unwrap_err().kind, OpErrorKind::Forbidden);
    }
    assert_eq!(urls(&cluster, 0).await.len(), 1);
}

//! A node with so many idle files that it packs them still lists, serves, protects and removes each.

use std::collections::BTreeSet;

use dfnode_node::Handle;
use dfnode_node::get::{Caller, GetRequest, RemoveRequest, TaskName, TaskView};
use dfnode_node::ops::{ListTasksAfter, Principal};
use dfnode_tests::servers::counting::{Origin, Resource, noise};
use futures::StreamExt as _;

use crate::fixture::{Cluster, ME, eventually, get};

/// Enough for two sweeps of the driver's entries, and for three pages.
const FILES: usize = 600;

async fn pages(node: &Handle, who: Principal) -> Vec<TaskView> {
    let mut all = Vec::<TaskView>::new();
    loop {
        let last = all.last().map(|view| view.task);
        let page = node.call(who, ListTasksAfter(last)).await.unwrap();
        if page.is_empty() {
            return all;
        }
        assert!(page.len() < FILES);
        all.extend(page);
    }
}

/// Lists the tasks once none has a caller.
async fn idle_tasks(node: &Handle) -> Vec<TaskView> {
    let is_idle = async || node.tasks().await.iter().all(|view| view.readers == 0);
    eventually("the callers have left", is_idle).await;
    node.tasks().await
}

#[tokio::test(flavor = "multi_thread")]
async fn packed_files_are_listed_served_and_removed() {
    let (file, secret) = (noise(100, 1), noise(100, 2));
    let origin = Origin::start(&[
        ("/file", Resource::file(&file)),
        ("/secret", Resource::file(&secret).only_for("Bearer me")),
    ])
    .await;
    let mut cluster = Cluster::start(1).await;
    let node = cluster.node(0);
    let numbered = |number: usize| GetRequest::new(origin.url(&format!("/file?{number}")));
    let mut private = GetRequest::new(origin.url("/secret"));
    private.headers = vec![("Authorization".to_owned(), "Bearer me".to_owned())];
    get(&node, private.clone()).await.unwrap();
    get(&node, numbered(0)).await.unwrap();
    let early = idle_tasks(&node).await;
    let gets = futures::stream::iter(1..FILES).map(|number| get(&node, numbered(number)));
    let gets = gets.buffer_unordered(8);
    gets.for_each(async |got| assert_eq!(got.unwrap().bytes, file))
        .await;

    let all = idle_tasks(&node).await;
    assert_eq!(all.len(), FILES + 1);
    assert!(early.iter().all(|view| all.contains(view)), "{early:?}");
    assert_eq!(pages(&node, Principal::User(ME)).await, all);
    let other = Principal::User(Caller { uid: ME.uid + 1 });
    assert_eq!(pages(&node, other).await.len(), FILES);
    let requests = origin.requests();
    assert_eq!(get(&node, numbered(0)).await.unwrap().bytes, file);
    assert_eq!(get(&node, private).await.unwrap().bytes, secret);
    assert_eq!(origin.requests(), requests, "the replies still count");
    let anonymous = get(&node, GetRequest::new(origin.url("/secret"))).await;
    assert!(anonymous.is_err());

    drop(node);
    cluster.stop(0).await;
    cluster.restart(0).await;
    let node = cluster.node(0);
    let facts = |views: &[TaskView]| -> BTreeSet<_> {
        let whole = views.iter().filter(|view| view.complete);
        whole
            .map(|view| (view.task, view.version, view.url.clone(), view.done))
            .collect()
    };
    assert_eq!(facts(&node.tasks().await), facts(&all));
    let first = all.iter().find(|view| view.owners.is_none()).unwrap();
    let removal = RemoveRequest {
        what: TaskName::Id(first.task),
        cluster: false,
    };
    assert_eq!(node.remove(ME, removal).await.unwrap().freed_bytes, 100);
    assert_eq!(node.status().await.tasks as usize, FILES);
}

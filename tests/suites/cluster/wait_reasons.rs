//! A download and the list of tasks name the same reason for a wait.

use std::time::Duration;

use dfnode_node::Handle;
use dfnode_node::control::{Client, SOCKET_NAME};
use dfnode_node::get::{Download, GetRequest, SourcePolicy, WaitReason};
use dfnode_tests::servers::counting::{Origin, Resource, noise};
use tokio::net::TcpListener;

use crate::fixture::{Cluster, ME, eventually};

/// Starts a download and waits until it has that reason.
async fn expect_wait(node: &Handle, request: GetRequest, reason: WaitReason) -> Download {
    let download = node.get(ME, request).await.unwrap();
    eventually(&format!("it waits for {reason}"), async || {
        let listed = node.tasks().await.first().and_then(|task| task.waiting_for);
        listed == Some(reason) && download.wait_reason().get() == listed
    })
    .await;
    download
}

/// A source that never responds, and a request for it.
async fn silent_source() -> (TcpListener, GetRequest) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/file", listener.local_addr().unwrap());
    (listener, GetRequest::new(url.parse().unwrap()))
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_reader_waits_for_the_source() {
    let (_source, request) = silent_source().await;
    let cluster = Cluster::start(2).await;
    let _reader = expect_wait(&cluster.node(0), request.clone(), WaitReason::Source).await;
    expect_wait(&cluster.node(1), request, WaitReason::Lease).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn others_wait_for_a_rate_limited_peer() {
    let origin = Origin::start(&[("/file", Resource::file(&noise(3_000_000, 70)))]).await;
    let cluster = Cluster::start(2).await;
    let mut limited = GetRequest::new(origin.url("/file"));
    limited.local_limit = Some(50_000);
    let _reader = expect_wait(&cluster.node(0), limited, WaitReason::Limit).await;
    let mut request = GetRequest::new(origin.url("/file"));
    request.source = SourcePolicy::Never;
    expect_wait(&cluster.node(1), request, WaitReason::Peers).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stale_file_waits_for_validation() {
    let origin = Origin::start(&[("/file", Resource::file(&noise(10_000, 71)))]).await;
    let cluster = Cluster::start(1).await;
    let mut request = GetRequest::new(origin.url("/file"));
    cluster.get(0, request.url.clone()).await.unwrap();
    assert_eq!(cluster.node(0).tasks().await[0].waiting_for, None);
    origin.die();
    let (addr, mut silent) = (request.url.socket_addrs(|| None).unwrap()[0], None);
    eventually("a silent source has the port", async || {
        silent = TcpListener::bind(addr).await.ok();
        silent.is_some()
    })
    .await;
    request.max_age = Some(Duration::ZERO);
    expect_wait(&cluster.node(0), request, WaitReason::Validation).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_reason_crosses_the_control_socket() {
    let (_source, request) = silent_source().await;
    let cluster = Cluster::start_with(1, |_, config| config.control = true).await;
    let socket = cluster.config(0).data.join(SOCKET_NAME);
    let client = Client::connect(&socket).await.unwrap();
    let mut download = client.get(request).await.unwrap();
    let reason = download.wait_reason();
    tokio::select! {
        event = download.next() => panic!("{event:?}"),
        () = eventually("the reason arrives", async || reason.get() == Some(WaitReason::Source)) => {}
    }
}

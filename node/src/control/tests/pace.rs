//! Flow control between a node and its caller.

use futures::FutureExt as _;
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::*;

const SOON: Duration = Duration::from_secs(10);

/// Sends a progress event.
fn send_progress(sender: &DownloadSender) {
    sender
        .send(GetEvent::Progress(GetProgress::default()))
        .unwrap();
}

fn started(file: CacheFile) -> GetEvent {
    GetEvent::Started(Started {
        id: "a1".to_owned(),
        task: TaskId::from_bytes([1; 32]),
        version: VersionId::from_bytes([2; 32]),
        length: Some(1 << 30),
        file,
    })
}

/// Waits until all events have been forwarded to the caller.
async fn relayed(sender: &DownloadSender) {
    timeout(SOON, sender.caught_up()).await.unwrap();
}

#[tokio::test]
async fn the_node_waits_for_a_slow_caller() {
    let mut fixture = Fixture::new();
    let mut download = fixture.client().await.get(request("file")).await.unwrap();
    let (_, _, sender) = fixture.downloads.recv().await.unwrap();
    sender.send(started(fixture.content_file())).unwrap();
    download.next().await.unwrap().unwrap();
    send_progress(&sender);
    download.next().await.unwrap().unwrap();
    // While the caller copies, the node sends one event ahead.
    relayed(&sender).await;
    send_progress(&sender);
    // It sends no more than one.
    let is_held = async {
        while sender.caught_up().now_or_never().is_some() {
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(SOON, is_held).await.unwrap();
    sleep(Duration::from_millis(200)).await;
    assert!(sender.caught_up().now_or_never().is_none());
    download.next().await.unwrap().unwrap();
    relayed(&sender).await;
}

/// An older caller sends no acknowledgements, so the node must not wait for them.
#[tokio::test]
async fn older_callers_need_not_acknowledge_events() {
    let mut fixture = Fixture::new();
    let stream = UnixStream::connect(fixture.socket()).await.unwrap();
    let mut caller = Channel::taking_files(stream);
    let get = Request::Get {
        request: Box::new(request("file")),
        wants_wait_reason: false,
        wants_source_wait: false,
    };
    let frame = encode(&get, MAX_REQUEST_BYTES).unwrap();
    caller.write(&frame, None).await.unwrap();
    let (_, _, sender) = fixture.downloads.recv().await.unwrap();
    sender.send(started(fixture.content_file())).unwrap();
    for _ in 0..10 {
        relayed(&sender).await;
        send_progress(&sender);
    }
    relayed(&sender).await;
    sender.send(GetEvent::Done(GetSummary::default())).unwrap();
    loop {
        let body = caller.read(MAX_REPLY_BYTES).await.unwrap().unwrap();
        if let Reply::Download(DownloadEvent::Done { .. }) = decode(&body).unwrap() {
            break;
        }
    }
}

/// An older node treats an acknowledgement as a disconnect.
#[tokio::test]
async fn older_nodes_get_no_acknowledgements() {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join(SOCKET_NAME);
    let listener = ControlListener::bind(&path, Guests::Everybody).unwrap();
    let client = Client::connect(&path).await.unwrap();
    let mut download = client.get(request("file")).await.unwrap();
    let mut node = Channel::new(listener.inner.accept().await.unwrap().0);
    node.read(MAX_REQUEST_BYTES).await.unwrap().unwrap();
    let started = json!({ "download": { "started": {
        "id": "a1",
        "task": TaskId::from_bytes([1; 32]),
        "version": VersionId::from_bytes([2; 32]),
        "length": 11,
    } } });
    let frame = encode(&started, MAX_REPLY_BYTES).unwrap();
    let file = tempfile::tempfile().unwrap();
    node.write(&frame, Some(file.as_fd())).await.unwrap();
    download.next().await.unwrap().unwrap();
    tokio::select! {
        () = node.hung_up() => panic!("the caller said something"),
        event = download.next() => panic!("{event:?}"),
        () = sleep(Duration::from_millis(200)) => {}
    }
}

//! Tests of the control socket against a fake node.

mod calls;
mod pace;
mod rights;
mod socket;

use std::io::{Read, Seek, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dfnode_api::get::{
    CacheFile, DownloadSender, GetEvent, GetProgress, GetSummary, Started, TaskName,
};
use dfnode_tracker::{TaskId, VersionId};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::channel::Channel;
use super::server::{MAX_DOWNLOADS_PER_USER, Server};
use super::wire::{
    DownloadEvent, HEADER_BYTES, Header, MAX_REPLY_BYTES, MAX_REQUEST_BYTES, Reply, Request,
    VERSION, decode, encode,
};
use super::*;

const CONTENT: &[u8] = b"the content";
const OWNER: Caller = Caller { uid: 4_000 };
const STRANGER: Caller = Caller { uid: 4_001 };

/// A node whose downloads are driven by the test.
#[derive(Clone)]
struct FakeNode {
    downloads: mpsc::Sender<(Caller, GetRequest, DownloadSender)>,
    stopped: CancellationToken,
}

impl Service for FakeNode {
    async fn get(&self, caller: Caller, request: GetRequest) -> Result<Download, GetError> {
        if request.url.path() == "/missing" {
            return Err(GetError::NotFound);
        }
        let (sender, download) = Download::channel();
        self.downloads
            .send((caller, request, sender))
            .await
            .expect("the test listens");
        Ok(download)
    }

    async fn status(&self) -> Status {
        Status {
            peer: "made up".to_owned(),
            peers: 2,
            ..Status::default()
        }
    }

    async fn peers(&self) -> Vec<PeerView> {
        vec![PeerView {
            peer: "other".to_owned(),
            ..PeerView::default()
        }]
    }

    async fn tasks(&self) -> Vec<TaskView> {
        vec![
            task_of(None),
            task_of(Some(vec![STRANGER.uid])),
            task_of(Some(vec![OWNER.uid])),
        ]
    }

    async fn remove(
        &self,
        _: Caller,
        request: RemoveRequest,
    ) -> Result<RemoveOutcome, RemoveError> {
        Ok(RemoveOutcome {
            task: TaskId::from_bytes([1; 32]),
            was_here: true,
            freed_bytes: 7,
            announced: request.cluster,
        })
    }

    /// Replies with the principal, after as many seconds as the request says.
    async fn perform(&self, who: Principal, call: Call) -> Result<Value, OpError> {
        tokio::time::sleep(Duration::from_secs(serde_json::from_value(call.request)?)).await;
        Ok(format!("{who:?}").into())
    }

    async fn shutdown(&self) {
        self.stopped.cancel();
    }
}

fn task_of(owners: Option<Vec<u32>>) -> TaskView {
    TaskView {
        compression_saved: 0,
        waiting_for: None,
        task: TaskId::from_bytes([1; 32]),
        url: "http://source/file".to_owned(),
        version: None,
        length: None,
        done: 0,
        complete: false,
        readers: 0,
        peers: 0,
        last_used_unix_ms: 0,
        owners,
    }
}

fn request(path: &str) -> GetRequest {
    GetRequest::new(format!("http://source/{path}").parse().unwrap())
}

/// A running server, its folder, and the downloads requested from it.
struct Fixture {
    folder: TempDir,
    node: FakeNode,
    downloads: mpsc::Receiver<(Caller, GetRequest, DownloadSender)>,
    stop: CancellationToken,
}

fn node() -> (
    FakeNode,
    mpsc::Receiver<(Caller, GetRequest, DownloadSender)>,
) {
    let (downloads, asked) = mpsc::channel(8);
    (
        FakeNode {
            downloads,
            stopped: CancellationToken::new(),
        },
        asked,
    )
}

impl Fixture {
    fn new() -> Self {
        let (node, downloads) = node();
        let fixture = Self {
            folder: TempDir::new().unwrap(),
            node,
            downloads,
            stop: CancellationToken::new(),
        };
        let listener = ControlListener::bind(&fixture.socket(), Guests::Everybody).unwrap();
        tokio::spawn(serve(
            listener,
            OWNER,
            fixture.node.clone(),
            fixture.stop.clone(),
        ));
        fixture
    }

    fn socket(&self) -> PathBuf {
        self.folder.path().join(SOCKET_NAME)
    }

    async fn client(&self) -> Client {
        Client::connect(&self.socket()).await.unwrap()
    }

    fn content_file(&self) -> CacheFile {
        let path = self.folder.path().join("cache");
        std::fs::write(&path, CONTENT).unwrap();
        CacheFile(Arc::new(std::fs::File::open(path).unwrap()))
    }

    /// Sends raw bytes and returns everything that the server sends back.
    async fn send_raw(&self, bytes: &[u8]) -> Vec<u8> {
        let mut stream = UnixStream::connect(self.socket()).await.unwrap();
        stream.write_all(bytes).await.unwrap();
        stream.shutdown().await.unwrap();
        let mut answer = Vec::new();
        // The server may reset the connection.
        let _ = stream.read_to_end(&mut answer).await;
        answer
    }
}

#[tokio::test]
async fn status_and_peers_are_passed_through() {
    let fixture = Fixture::new();
    let mut client = fixture.client().await;
    assert_eq!(client.status().await.unwrap().peers, 2);
    assert_eq!(client.peers().await.unwrap()[0].peer, "other");
}

#[tokio::test]
async fn downloads_deliver_the_file_and_ordered_events() {
    let mut fixture = Fixture::new();
    let mut download = fixture.client().await.get(request("file")).await.unwrap();
    let (caller, asked, sender) = fixture.downloads.recv().await.unwrap();
    assert_eq!(caller.uid, rustix::process::getuid().as_raw());
    assert_eq!(asked, request("file"));

    let started = Started {
        id: "a1".to_owned(),
        task: TaskId::from_bytes([1; 32]),
        version: VersionId::from_bytes([2; 32]),
        length: Some(11),
        file: fixture.content_file(),
    };
    sender.send(GetEvent::Started(started)).unwrap();
    let Some(Ok(GetEvent::Started(started))) = download.next().await else {
        panic!("started")
    };
    let mut bytes = vec![0; CONTENT.len()];
    started.file.0.read_exact_at(&mut bytes, 0).unwrap();
    assert_eq!(bytes, CONTENT);
    assert!(
        started.file.0.write_at(b"x", 0).is_err(),
        "callers may not write to the cache"
    );

    let progress = GetProgress {
        done_bytes: 11,
        runs: vec![0..4, 8..11],
        ..GetProgress::default()
    };
    sender.send(GetEvent::Progress(progress.clone())).unwrap();
    let Some(Ok(GetEvent::Progress(seen))) = download.next().await else {
        panic!("progress")
    };
    assert_eq!(seen, progress);
    sender
        .send(GetEvent::Done(GetSummary {
            bytes: 11,
            ..GetSummary::default()
        }))
        .unwrap();
    assert!(matches!(download.next().await, Some(Ok(GetEvent::Done(_)))));
    assert!(download.next().await.is_none());
}

#[tokio::test]
async fn a_caller_that_hangs_up_ends_its_download() {
    let mut fixture = Fixture::new();
    let download = fixture.client().await.get(request("file")).await.unwrap();
    let (_, _, sender) = fixture.downloads.recv().await.unwrap();
    drop(download);
    tokio::time::timeout(Duration::from_secs(5), sender.gone())
        .await
        .unwrap();
}

#[tokio::test]
async fn errors_of_a_download_keep_their_kind() {
    let mut fixture = Fixture::new();
    let mut download = fixture
        .client()
        .await
        .get(request("missing"))
        .await
        .unwrap();
    assert!(matches!(
        download.next().await,
        Some(Err(RemoteError::Get(GetError::NotFound)))
    ));

    let mut download = fixture.client().await.get(request("file")).await.unwrap();
    let (_, _, sender) = fixture.downloads.recv().await.unwrap();
    sender.fail(GetError::SourceRefused { status: 403 });
    let Some(Err(RemoteError::Get(error))) = download.next().await else {
        panic!("an error")
    };
    assert_eq!(error, GetError::SourceRefused { status: 403 });
}

#[tokio::test]
async fn keepalives_are_not_reported_as_events() {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join(SOCKET_NAME);
    let listener = ControlListener::bind(&path, Guests::Everybody).unwrap();
    let client = Client::connect(&path).await.unwrap();
    let mut download = client.get(request("file")).await.unwrap();
    let (stream, _) = listener.inner.accept().await.unwrap();
    let mut node = Channel::new(stream);
    for news in [
        DownloadEvent::Waiting,
        DownloadEvent::Waiting,
        DownloadEvent::Failed(GetError::Timeout),
    ] {
        node.write(
            &encode(&Reply::Download(news), MAX_REPLY_BYTES).unwrap(),
            None,
        )
        .await
        .unwrap();
    }
    assert!(matches!(
        download.next().await,
        Some(Err(RemoteError::Get(GetError::Timeout)))
    ));
}

#[tokio::test]
async fn a_reset_during_a_request_reports_gone() {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join(SOCKET_NAME);
    let listener = ControlListener::bind(&path, Guests::Everybody).unwrap();
    let dies = async {
        let (stream, _) = listener.inner.accept().await.unwrap();
        stream.readable().await.unwrap();
        // Closing with unread data makes the kernel report a reset.
        drop(stream);
    };
    let ask = async { Client::connect(&path).await.unwrap().status().await };
    let ((), asked) = tokio::join!(dies, ask);
    assert!(matches!(asked, Err(ClientError::Gone)), "{asked:?}");
}

#[tokio::test]
async fn a_dead_node_is_reported_as_lost() {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join(SOCKET_NAME);
    let listener = ControlListener::bind(&path, Guests::Everybody).unwrap();
    let client = Client::connect(&path).await.unwrap();
    let mut download = client.get(request("file")).await.unwrap();
    drop(listener);
    assert!(matches!(
        download.next().await,
        Some(Err(RemoteError::Lost(_)))
    ));
    assert!(matches!(
        Client::connect(&path).await,
        Err(ClientError::Absent)
    ));
}

#[tokio::test]
async fn another_version_is_named_by_both_sides() {
    let fixture = Fixture::new();
    let answer = fixture
        .send_raw(&[VERSION + 1, 2, 0, 0, 0, b'{', b'}'])
        .await;
    let header = Header::parse(*answer.first_chunk::<HEADER_BYTES>().unwrap());
    assert_eq!(
        header.version, VERSION,
        "a newer program reads ours from the first byte"
    );
    let Reply::Refused(why) = decode(&answer[HEADER_BYTES..]).unwrap() else {
        panic!("refused")
    };
    assert!(why.contains(&format!("version {}", VERSION + 1)), "{why}");

    let (ours, mut theirs) = UnixStream::pair().unwrap();
    theirs.write_all(&[9, 0, 0, 0, 0]).await.unwrap();
    let error = Channel::new(ours).read(MAX_REPLY_BYTES).await.unwrap_err();
    assert!(matches!(error, FrameError::Version { theirs: 9 }));
}

#[tokio::test]
async fn malformed_requests_do_not_affect_other_callers() {
    let fixture = Fixture::new();
    fixture.send_raw(b"GET / HTTP/1.1\r\n\r\n").await;
    fixture.send_raw(&[VERSION, 0xff, 0xff, 0xff, 0xff]).await;
    fixture
        .send_raw(&[VERSION, 4, 0, 0, 0, b'{', b'"', 0xff, b'}'])
        .await;
    fixture.send_raw(&[VERSION, 200, 0, 0, 0, b'{']).await;
    fixture.send_raw(&[]).await;
    let deep = encode(&"[".repeat(100_000), MAX_REQUEST_BYTES).unwrap();
    fixture.send_raw(&deep).await;
    assert_eq!(fixture.client().await.status().await.unwrap().peers, 2);
}

#[tokio::test]
async fn a_file_that_a_caller_sends_is_closed() {
    let fixture = Fixture::new();
    let (mut read_end, write_end) = std::io::pipe().unwrap();
    let stream = UnixStream::connect(fixture.socket()).await.unwrap();
    let mut channel = Channel::taking_files(stream);
    channel
        .write(
            &encode(&Request::Status, MAX_REQUEST_BYTES).unwrap(),
            Some(write_end.as_fd()),
        )
        .await
        .unwrap();
    channel.read(MAX_REPLY_BYTES).await.unwrap().unwrap();
    drop(write_end);
    let ended = tokio::task::spawn_blocking(move || read_end.read(&mut [0]));
    let ended = tokio::time::timeout(Duration::from_secs(5), ended)
        .await
        .unwrap()
        .unwrap();
    assert_eq!(ended.unwrap(), 0, "the node kept the file");
}

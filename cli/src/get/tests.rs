//! Complete downloads through a fake node.

use std::fs;
use std::future::Future;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use dfnode_node::control::{ControlListener, Guests, SOCKET_NAME, Service, serve};
use dfnode_node::get::{
    CacheFile, Caller, Download, DownloadSender, GetError, GetEvent, GetProgress, GetRequest,
    GetSummary, PeerView, RemoveError, RemoveOutcome, RemoveRequest, Started, Status, TaskView,
};
use dfnode_tracker::{TaskId, VersionId};
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::file::ignore_broken_pipe;
use super::*;
use crate::args::{Cli, Command};

const CONTENT: &[u8] = b"the content of the file";

/// A node whose downloads are driven by the test.
#[derive(Clone)]
struct FakeNode(mpsc::Sender<DownloadSender>);

impl Service for FakeNode {
    async fn get(&self, _: Caller, _: GetRequest) -> Result<Download, GetError> {
        let (sender, download) = Download::channel();
        self.0.send(sender).await.map_err(|_| GetError::Cancelled)?;
        Ok(download)
    }

    fn status(&self) -> impl Future<Output = Status> + Send {
        std::future::ready(Status::default())
    }

    fn peers(&self) -> impl Future<Output = Vec<PeerView>> + Send {
        std::future::ready(Vec::new())
    }

    fn tasks(&self) -> impl Future<Output = Vec<TaskView>> + Send {
        std::future::ready(Vec::new())
    }

    fn remove(
        &self,
        _: Caller,
        _: RemoveRequest,
    ) -> impl Future<Output = Result<RemoveOutcome, RemoveError>> + Send {
        std::future::ready(Err(RemoveError::NotFound))
    }

    fn shutdown(&self) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }
}

/// A host with a fake node.
struct Host {
    folder: TempDir,
    downloads: mpsc::Receiver<DownloadSender>,
    node: JoinHandle<()>,
}

impl Host {
    fn new() -> Self {
        let folder = TempDir::new().unwrap();
        let (node, downloads) = start(&folder);
        Self {
            folder,
            downloads,
            node,
        }
    }

    fn output(&self) -> PathBuf {
        self.folder.path().join("out")
    }

    /// `dfnode get` of a URL; its output is [`Self::output`].
    fn get(&self, words: &[&str]) -> JoinHandle<Result<Exit, ExitError>> {
        let (data, output) = (
            self.folder.path().display().to_string(),
            self.output().display().to_string(),
        );
        let usual = [
            "dfnode",
            "get",
            "http://source/file",
            "--quiet",
            "--data",
            &data,
            "-o",
            &output,
        ];
        let cli = Cli::try_parse_from(usual.iter().chain(words)).unwrap();
        let Command::Get(args) = cli.command else {
            panic!("a get")
        };
        tokio::spawn(command(*args))
    }

    /// The next download that the node is asked for.
    async fn asked(&mut self) -> DownloadSender {
        self.downloads.recv().await.unwrap()
    }

    /// Kills the node and starts another.
    fn restart(&mut self) {
        self.node.abort();
        (self.node, self.downloads) = start(&self.folder);
    }

    fn started(&self) -> GetEvent {
        let path = self.folder.path().join("cache");
        fs::write(&path, CONTENT).unwrap();
        GetEvent::Started(Started {
            id: "a1".to_owned(),
            task: TaskId::from_bytes([1; 32]),
            version: VersionId::from_bytes([2; 32]),
            length: Some(CONTENT.len() as u64),
            file: CacheFile(Arc::new(fs::File::open(path).unwrap())),
        })
    }

    /// Lists the files that the download left in the folder.
    fn left_behind(&self) -> Vec<String> {
        let names = fs::read_dir(self.folder.path()).unwrap();
        let names = names.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        names
            .filter(|name| name != SOCKET_NAME && name != "cache")
            .collect()
    }
}

pub(super) fn start(folder: &TempDir) -> (JoinHandle<()>, mpsc::Receiver<DownloadSender>) {
    let (downloads, asked) = mpsc::channel(8);
    let listener =
        ControlListener::bind(&folder.path().join(SOCKET_NAME), Guests::Everybody).unwrap();
    let served = serve(
        listener,
        Caller { uid: 0 },
        FakeNode(downloads),
        CancellationToken::new(),
    );
    (tokio::spawn(served), asked)
}

fn progress(run: std::ops::Range<u64>) -> GetEvent {
    let contiguous = run.end;
    GetEvent::Progress(GetProgress {
        done_bytes: run.end,
        runs: vec![run],
        contiguous,
        ..GetProgress::default()
    })
}

fn done() -> GetEvent {
    GetEvent::Done(GetSummary {
        bytes: CONTENT.len() as u64,
        ..GetSummary::default()
    })
}

fn exit_of(outcome: Result<Exit, ExitError>) -> Exit {
    outcome.unwrap_or_else(|failure| failure.exit)
}

#[tokio::test]
async fn get_uses_the_running_node() {
    let mut host = Host::new();
    let get = host.get(&[]);
    let node = host.asked().await;
    node.send(host.started()).unwrap();
    node.send(progress(0..CONTENT.len() as u64)).unwrap();
    node.send(done()).unwrap();
    assert_eq!(exit_of(get.await.unwrap()), Exit::Ok);
    assert_eq!(fs::read(host.output()).unwrap(), CONTENT);
    assert_eq!(host.left_behind(), ["out"]);
}

/// A paused clock stands still while a blocking task runs. This one ends when the result is dropped.
fn stop_the_clock() -> std::sync::mpsc::Sender<()> {
    let (running, ended) = std::sync::mpsc::channel();
    tokio::task::spawn_blocking(move || ended.recv_timeout(Duration::from_mins(1)));
    running
}

/// The node stops listening during the first file, so the second can arrive only over the same connection.
#[tokio::test(start_paused = true)]
async fn the_files_of_a_list_share_a_connection() {
    let _stopped = stop_the_clock();
    let mut host = Host::new();
    let get = host.get(&["http://source/second", "--files-at-once", "1"]);
    for _ in 0..2 {
        let download = host.asked().await;
        host.node.abort();
        download.send(host.started()).unwrap();
        download.send(done()).unwrap();
    }
    assert_eq!(exit_of(get.await.unwrap()), Exit::Ok);
    assert_eq!(fs::read(host.output().join("second")).unwrap(), CONTENT);
}

#[tokio::test(start_paused = true)]
async fn an_untrusted_node_gets_no_credentials_after_a_plain_file() {
    if !rustix::process::geteuid().is_root() {
        return dfnode_testkit::skip::skip_unless_ci("needs root");
    }
    let _stopped = stop_the_clock();
    let mut host = Host::new();
    fs::set_permissions(host.folder.path(), fs::Permissions::from_mode(0o777)).unwrap();
    chown(host.folder.path().join(SOCKET_NAME), Some(4321), None).unwrap();
    let get = host.get(&["http://me:secret@source/second", "--files-at-once", "1"]);
    let download = host.asked().await;
    download.send(host.started()).unwrap();
    download.send(done()).unwrap();
    tokio::select! {
        _ = host.asked() => panic!("the node got the credentials"),
        outcome = get => {
            let said = format!("{:#}", outcome.unwrap().unwrap_err().error);
            assert!(said.contains("not trusted"), "{said}");
        }
    }
    assert_eq!(fs::read(host.output().join("file")).unwrap(), CONTENT);
}

#[tokio::test]
async fn a_download_goes_on_when_its_node_dies() {
    let mut host = Host::new();
    let get = host.get(&[]);
    let node = host.asked().await;
    node.send(host.started()).unwrap();
    node.send(progress(0..5)).unwrap();
    host.restart();
    drop(node);
    let node = host.asked().await;
    node.send(host.started()).unwrap();
    node.send(done()).unwrap();
    assert_eq!(exit_of(get.await.unwrap()), Exit::Ok);
    assert_eq!(fs::read(host.output()).unwrap(), CONTENT);
}

#[tokio::test]
async fn a_download_survives_a_node_takeover() {
    let mut host = Host::new();
    let get = host.get(&[]);
    host.asked().await.fail(GetError::Cancelled);
    let node = host.asked().await;
    node.send(host.started()).unwrap();
    node.send(done()).unwrap();
    assert_eq!(exit_of(get.await.unwrap()), Exit::Ok);
}

#[tokio::test]
async fn a_download_that_fails_leaves_nothing() {
    let mut host = Host::new();
    let get = host.get(&[]);
    let node = host.asked().await;
    node.send(host.started()).unwrap();
    node.send(progress(0..5)).unwrap();
    node.fail(GetError::SourceRefused { status: 410 });
    assert_eq!(exit_of(get.await.unwrap()), Exit::SourceRefused);
    assert!(host.left_behind().is_empty());
}

#[tokio::test]
async fn the_client_enforces_the_timeout() {
    let mut host = Host::new();
    let get = host.get(&["--timeout", "0"]);
    assert_eq!(exit_of(get.await.unwrap()), Exit::Timeout);
    assert!(
        host.downloads.try_recv().is_err(),
        "there was no time to ask"
    );
}

#[tokio::test]
async fn a_full_disk_has_its_own_exit_code() {
    let mut host = Host::new();
    let words = ["-o", "/dev/full"];
    let data = host.folder.path().display().to_string();
    let usual = [
        "dfnode",
        "get",
        "http://source/file",
        "--quiet",
        "--data",
        &data,
    ];
    let Command::Get(args) = Cli::try_parse_from(usual.iter().chain(&words))
        .unwrap()
        .command
    else {
        panic!("a get")
    };
    let get = tokio::spawn(command(*args));
    let node = host.asked().await;
    node.send(host.started()).unwrap();
    node.send(done()).unwrap();
    assert_eq!(exit_of(get.await.unwrap()), Exit::NoSpace);
}

#[tokio::test]
async fn a_closed_stdout_is_not_a_failure() {
    let broken = || std::io::Error::from(std::io::ErrorKind::BrokenPipe);
    let unwritable = || {
        Err(session::unwritable(output::OutputError::Write {
            path: "-".into(),
            source: broken(),
        }))
    };
    let exit = |outcome, is_stdout| exit_of(ignore_broken_pipe(outcome, is_stdout));
    assert_eq!(exit(unwritable(), true), Exit::Ok);
    assert_eq!(exit(unwritable(), false), Exit::Other);
    assert_eq!(exit(Err(broken().into()), true), Exit::Other);
}

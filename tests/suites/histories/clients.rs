//! The three ways to a node: its control socket, a `dfnode get` process, and its proxy.
//!
//! Each appends to the caller's buffer, so that the bytes of a failed or cancelled download can be judged too.

use std::os::unix::fs::FileExt as _;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dfnode_node::control::Client;
use dfnode_node::get::{Fetch, GetEvent};
use http_body_util::{BodyExt as _, Empty};
use hyper::Response;
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1;
use hyper::http::request::Builder;
use hyper_util::rt::TokioIo;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::process::Command;
use tokio::time::timeout;

use crate::nodes::Node;
use crate::timeline::Outcome;

/// How long the test waits for the result of a download.
const RESULT_TIMEOUT: Duration = Duration::from_mins(2);

/// Runs a download whose caller leaves after `patience`.
pub(crate) async fn outcome(
    patience: Option<Duration>,
    work: impl Future<Output = Result<Outcome>>,
) -> Outcome {
    match timeout(patience.unwrap_or(RESULT_TIMEOUT), work).await {
        Ok(Ok(outcome)) => outcome,
        Ok(Err(error)) => Outcome::Failed(format!("{error:#}")),
        Err(_) if patience.is_some() => Outcome::Cancelled,
        Err(_) => Outcome::Hung,
    }
}

/// Follows the node's events. After a restart, a stream goes on only if the file starts with the bytes that it has.
pub(crate) async fn over_socket(
    node: &Node,
    request: Fetch,
    is_stream: bool,
    bytes: &mut Vec<u8>,
) -> Result<Outcome> {
    let offset = request.range.map_or(0, |(first, _)| first);
    let client = Client::connect(&node.socket()).await?;
    let mut download = match request.to_get_request() {
        Some(plain) => client.get(plain).await?,
        None => client.fetch(request).await?,
    };
    let (mut file, mut copied) = (None, 0);
    loop {
        let event = download.next().await.context("the events ended early")??;
        let (readable, is_done) = match event {
            GetEvent::Started(started) => {
                (file, copied) = (Some(started.file.0), 0);
                continue;
            }
            GetEvent::Progress(progress) if is_stream => {
                (progress.contiguous.saturating_sub(offset), false)
            }
            GetEvent::Progress(_) | GetEvent::Restarted => continue,
            GetEvent::Done(summary) => (summary.bytes, true),
        };
        let readable = usize::try_from(readable)?;
        let mut new = vec![0; readable.saturating_sub(copied)];
        let file = file.as_ref().context("bytes came before their file")?;
        file.read_exact_at(&mut new, offset + copied as u64)?;
        let (again, fresh) = new.split_at(new.len().min(bytes.len() - copied));
        let is_same = bytes[copied..].starts_with(again);
        ensure!(is_same, "the content changed under the stream");
        bytes.extend_from_slice(fresh);
        copied += new.len();
        if is_done {
            ensure!(copied == bytes.len(), "the content became shorter");
            return Ok(Outcome::Done);
        }
    }
}

/// Runs `dfnode get` and returns its stderr, or `None` if it was killed because its node stops.
pub(crate) async fn run_get(
    node: &Node,
    mut command: Command,
    printed: &mut Vec<u8>,
) -> Result<Option<String>> {
    // Without a daemon, `get` would start a node of its own in the daemon's folder.
    let mut is_up = node.is_up.subscribe();
    ensure!(*is_up.borrow_and_update(), "the node is down");
    let command = command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let (mut stdout, mut stderr) = (child.stdout.take().unwrap(), child.stderr.take().unwrap());
    let mut words = String::new();
    let status = tokio::select! {
        (_, _, status) = async {
            tokio::join!(stdout.read_to_end(printed), stderr.read_to_string(&mut words), child.wait())
        } => status?,
        _ = is_up.changed() => {
            child.kill().await?;
            return Ok(None);
        }
    };
    ensure!(status.success(), "{status}: {}", words.trim());
    Ok(Some(words))
}

pub(crate) async fn ask_proxy(node: &Node, request: Builder) -> Result<Response<Incoming>> {
    let stream = TcpStream::connect(node.proxy).await?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    let request = request.body(Empty::<Bytes>::new())?;
    Ok(sender.send_request(request).await?)
}

/// Reads a response. A client that `keeps` only so many bytes loses its connection when it has them.
pub(crate) async fn read_body(
    response: Response<Incoming>,
    keeps: Option<usize>,
    bytes: &mut Vec<u8>,
) -> Result<Outcome> {
    let mut body = response.into_body();
    while let Some(frame) = body.frame().await {
        if let Some(data) = frame?.data_ref() {
            bytes.extend_from_slice(data);
        }
        if let Some(kept) = keeps.filter(|kept| bytes.len() >= *kept) {
            bytes.truncate(kept);
            return Ok(Outcome::Cancelled);
        }
    }
    Ok(Outcome::Done)
}

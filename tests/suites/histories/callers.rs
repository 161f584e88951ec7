//! The callers: over the control socket, as `dfnode get` processes, and through the proxy.

use std::os::unix::fs::FileExt as _;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use dfnode_node::control::Client;
use dfnode_node::get::{GetEvent, GetRequest};
use http_body_util::{BodyExt as _, Empty};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::history::{Download, Got, Name, Outcome, Way};
use crate::nodes::{MAX_AGE, Node};
use crate::source::Source;
use crate::story::{Call, Validator};

/// How long the test waits for the result of a download.
const RESULT_TIMEOUT: Duration = Duration::from_mins(2);
/// The most that a proxy client keeps before it loses its connection. Every version is longer.
const KEPT_BYTES: usize = 500;

/// Makes the call and records it. A proxy client that resumes makes two records.
pub(crate) async fn call(call: Call, source: &Source, node: &Node) {
    let entry = source.site().entry();
    let mut caller = Caller::new(call, source, node, entry);
    let first = caller.download().await;
    let (Some(pause), Way::Proxy, Got::Part(version)) = (call.resumes_after, call.way, first)
    else {
        return;
    };
    sleep(pause).await;
    // An `ETag` counts only at its own URL, and one that is made from the time may be weak.
    let is_strong = matches!(
        source.site().setting.validator,
        Validator::Strong | Validator::S3
    );
    let etag = caller.etag.filter(|_| is_strong && call.sends_if_range);
    let (way, url) = match etag {
        Some(_) => (Way::ResumeIfRange(version), caller.url),
        None => (Way::Resume, entry),
    };
    let rest = Call {
        way,
        resumes_after: None,
        ..call
    };
    let mut resumer = Caller::new(rest, source, node, url);
    (resumer.offset, resumer.etag) = (caller.bytes.len(), etag);
    resumer.download().await;
}

/// One download. Its fields hold what has arrived, even if it is cancelled.
struct Caller<'a> {
    call: Call,
    source: &'a Source,
    node: &'a Node,
    /// The URL that was requested last.
    url: Name,
    /// The position of `bytes` in the file.
    offset: usize,
    bytes: Vec<u8>,
    etag: Option<String>,
    says_unconfirmed: Option<bool>,
}

impl<'a> Caller<'a> {
    const fn new(call: Call, source: &'a Source, node: &'a Node, url: Name) -> Self {
        Self {
            call,
            source,
            node,
            url,
            offset: 0,
            bytes: Vec::new(),
            etag: None,
            says_unconfirmed: None,
        }
    }

    async fn download(&mut self) -> Got {
        let Call { way, patience, .. } = self.call;
        let came = self.source.clock.now();
        let work = async {
            match way {
                Way::File | Way::Stream => self.over_socket().await,
                Way::GetFile | Way::GetStream => self.as_process().await,
                Way::Proxy | Way::Resume | Way::ResumeIfRange(_) => self.through_proxy().await,
            }
        };
        let outcome = match timeout(patience.unwrap_or(RESULT_TIMEOUT), work).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(error)) => Outcome::Failed(format!("{error:#}")),
            Err(_) if patience.is_some() => Outcome::Cancelled,
            Err(_) => Outcome::Hung,
        };
        let ended = self.source.clock.now();
        let mut site = self.source.site();
        let got = site.identify(self.offset, &self.bytes);
        site.history.downloads.push(Download {
            node: self.call.node,
            way: self.call.way,
            url: self.url,
            max_age: self.call.max_age.unwrap_or(MAX_AGE),
            came,
            ended,
            got,
            outcome,
            says_unconfirmed: self.says_unconfirmed,
        });
        got
    }

    /// Follows the node's events. After a restart, a stream goes on only if the file starts with the bytes that it has.
    async fn over_socket(&mut self) -> Result<Outcome> {
        let mut request = GetRequest::new(self.source.url(self.url).parse()?);
        request.max_age = self.call.max_age;
        let client = Client::connect(&self.node.socket()).await?;
        let mut download = client.get(request).await?;
        let (mut file, mut copied) = (None, 0);
        loop {
            let event = download.next().await.context("the events ended early")??;
            let (readable, is_done) = match event {
                GetEvent::Started(started) => {
                    (file, copied) = (Some(started.file.0), 0);
                    continue;
                }
                GetEvent::Progress(progress) if self.call.way == Way::Stream => {
                    (progress.contiguous, false)
                }
                GetEvent::Progress(_) | GetEvent::Restarted => continue,
                GetEvent::Done(summary) => (summary.bytes, true),
            };
            let readable = usize::try_from(readable)?;
            let mut new = vec![0; readable.saturating_sub(copied)];
            let file = file.as_ref().context("bytes came before their file")?;
            file.read_exact_at(&mut new, copied as u64)?;
            let (again, fresh) = new.split_at(new.len().min(self.bytes.len() - copied));
            let is_same = self.bytes[copied..].starts_with(again);
            ensure!(is_same, "the content changed under the stream");
            self.bytes.extend_from_slice(fresh);
            copied += new.len();
            if is_done {
                ensure!(copied == self.bytes.len(), "the content became shorter");
                return Ok(Outcome::Done);
            }
        }
    }

    async fn as_process(&mut self) -> Result<Outcome> {
        // Without a daemon, `get` would start a node of its own in the daemon's folder.
        let mut is_up = self.node.is_up.subscribe();
        ensure!(*is_up.borrow_and_update(), "the node is down");
        let folder = tempfile::tempdir_in(self.node.outputs())?;
        let output = folder.path().join("output");
        let mut command = self.node.command("get");
        command.arg(self.source.url(self.url)).arg("-o");
        if self.call.way == Way::GetFile {
            command.arg(&output).arg("--json");
        } else {
            command.arg("-");
        }
        if let Some(max_age) = self.call.max_age {
            command.arg(format!("--max-age={}s", max_age.as_secs()));
        }
        let command = command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let (mut stdout, mut stderr) = (child.stdout.take().unwrap(), child.stderr.take().unwrap());
        let (mut json, mut words) = (Vec::new(), String::new());
        let printed = if self.call.way == Way::GetFile {
            &mut json
        } else {
            &mut self.bytes
        };
        let status = tokio::select! {
            (_, _, status) = async {
                tokio::join!(stdout.read_to_end(printed), stderr.read_to_string(&mut words), child.wait())
            } => status?,
            _ = is_up.changed() => {
                child.kill().await?;
                return Ok(Outcome::Cancelled);
            }
        };
        ensure!(status.success(), "{status}: {}", words.trim());
        self.says_unconfirmed = Some(if self.call.way == Way::GetFile {
            self.bytes = std::fs::read(output)?;
            serde_json::from_slice::<Value>(&json)?["unconfirmed"] == true
        } else {
            words.contains("unconfirmed")
        });
        Ok(Outcome::Done)
    }

    async fn through_proxy(&mut self) -> Result<Outcome> {
        let response = loop {
            let response = self.ask_proxy().await?;
            let Some(location) = response.headers().get("location") else {
                break response;
            };
            let target = self.source.site().name_in(location.to_str()?);
            self.url = target.context("a redirect to an unknown URL")?;
        };
        match response.status().as_u16() {
            // The client starts over, so the rest need not match what it had.
            200 if self.call.way.is_resumption() => (self.offset, self.call.way) = (0, Way::Resume),
            200 | 206 => {}
            status => bail!("status {status}"),
        }
        let etag = response.headers().get("etag");
        self.etag = etag.map(|etag| etag.to_str().unwrap().to_owned());
        let mut body = response.into_body();
        while let Some(frame) = body.frame().await {
            if let Some(data) = frame?.data_ref() {
                self.bytes.extend_from_slice(data);
            }
            if self.call.resumes_after.is_some() && self.bytes.len() >= KEPT_BYTES {
                self.bytes.truncate(KEPT_BYTES);
                return Ok(Outcome::Cancelled);
            }
        }
        Ok(Outcome::Done)
    }

    async fn ask_proxy(&self) -> Result<Response<Incoming>> {
        let stream = TcpStream::connect(self.node.proxy).await?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        let request = Request::get(self.source.url(self.url));
        let mut request = request.header("host", self.source.addr.to_string());
        if self.offset > 0 {
            request = request.header("range", format!("bytes={}-", self.offset));
        }
        if let Some(etag) = &self.etag {
            request = request.header("if-range", etag);
        }
        let request = request.body(Empty::<Bytes>::new())?;
        Ok(sender.send_request(request).await?)
    }
}

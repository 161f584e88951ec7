//! The callers: over the control socket, as `dfnode get` processes, and through the proxy.

use anyhow::{Context as _, Result, bail};
use dfnode_node::get::GetRequest;
use hyper::body::Incoming;
use hyper::{Request, Response};
use serde_json::Value;
use tokio::time::sleep;

use super::history::{Download, Got, Name, Way};
use super::source::Source;
use super::story::{Call, Validator};
use crate::clients;
use crate::nodes::{MAX_AGE, Node};
use crate::timeline::Outcome;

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
        let outcome = clients::outcome(patience, work).await;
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

    async fn over_socket(&mut self) -> Result<Outcome> {
        let mut request = GetRequest::new(self.source.url(self.url).parse()?);
        request.max_age = self.call.max_age;
        let is_stream = self.call.way == Way::Stream;
        clients::over_socket(self.node, request.into(), is_stream, &mut self.bytes).await
    }

    async fn as_process(&mut self) -> Result<Outcome> {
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
        let mut json = Vec::new();
        let printed = if self.call.way == Way::GetFile {
            &mut json
        } else {
            &mut self.bytes
        };
        let Some(words) = clients::run_get(self.node, command, printed).await? else {
            return Ok(Outcome::Cancelled);
        };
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
        let keeps = self.call.resumes_after.map(|_| KEPT_BYTES);
        clients::read_body(response, keeps, &mut self.bytes).await
    }

    async fn ask_proxy(&self) -> Result<Response<Incoming>> {
        let request = Request::get(self.source.url(self.url));
        let mut request = request.header("host", self.source.addr.to_string());
        if self.offset > 0 {
            request = request.header("range", format!("bytes={}-", self.offset));
        }
        if let Some(etag) = &self.etag {
            request = request.header("if-range", etag);
        }
        clients::ask_proxy(self.node, request).await
    }
}

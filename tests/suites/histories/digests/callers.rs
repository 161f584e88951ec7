//! The callers, none of which checks the digest itself.

use std::fs;
use std::os::unix::fs::chown;

use anyhow::{Result, ensure};
use dfnode_node::get::{Auth, Fetch};
use hyper::Request;
use hyper::http::request::Builder;
use rustix::process::geteuid;
use tokio::time::sleep;

use super::history::{Download, Got, Part, Way};
use super::source::Source;
use super::story::Call;
use crate::clients;
use crate::nodes::Node;
use crate::timeline::Outcome;

/// The id of the first user. The users need no accounts.
const FIRST_UID: u32 = 61_001;

/// Makes the call and records it. A proxy client that resumes makes two records.
pub(crate) async fn call(call: Call, source: &Source, node: &Node) {
    let mut caller = Caller { call, source, node };
    let received = caller.download().await;
    if let Some((_, pause)) = call.resumes.filter(|_| received > 0) {
        sleep(pause).await;
        (caller.call.part, caller.call.resumes) = (Part::Rest(received), None);
        caller.download().await;
    }
}

struct Caller<'a> {
    call: Call,
    source: &'a Source,
    node: &'a Node,
}

impl Caller<'_> {
    /// Returns the number of bytes that arrived.
    async fn download(&self) -> usize {
        let (call, source) = (self.call, self.source);
        let (came, mut bytes) = (source.clock.now(), Vec::new());
        let work = async {
            match call.way {
                Way::File | Way::Stream => self.over_socket(&mut bytes).await,
                Way::GetFile | Way::GetStream => self.as_process(&mut bytes).await,
                Way::Hub | Way::Blob => self.through_proxy(&mut bytes).await,
            }
        };
        let outcome = clients::outcome(call.patience, work).await;
        let expected = match call.part {
            Part::Whole => &source.right[..],
            Part::Range(first, last) => &source.right[first..=last],
            Part::Rest(first) => &source.right[first..],
        };
        let download = Download {
            node: call.node,
            user: call.user,
            authority: call.authority,
            is_admitted: source.setting.admits(call.authority, call.user),
            way: call.way,
            part: call.part,
            during: came..source.clock.now(),
            got: Got::compare(expected, &bytes),
            outcome,
        };
        source.state().history.downloads.push(download);
        bytes.len()
    }

    fn url(&self) -> String {
        format!(
            "hf://{}/weights",
            self.source.repository(self.call.authority)
        )
    }

    fn endpoint(&self) -> String {
        format!("http://{}", self.source.addrs[self.call.authority as usize])
    }

    fn range(&self) -> Option<String> {
        match self.call.part {
            Part::Whole => None,
            Part::Range(first, last) => Some(format!("{first}-{last}")),
            Part::Rest(first) => Some(format!("{first}-")),
        }
    }

    async fn over_socket(&self, bytes: &mut Vec<u8>) -> Result<Outcome> {
        let url = format!("{}?endpoint={}", self.url(), self.endpoint());
        let mut request = Fetch::new(url.parse()?);
        if let Some(token) = self.call.user.token().map(str::to_owned) {
            request = request.with_auth(Auth::Bearer { token });
        }
        if let Part::Range(first, last) = self.call.part {
            request.range = Some((first as u64, Some(last as u64)));
        }
        clients::over_socket(self.node, request, self.call.way == Way::Stream, bytes).await
    }

    async fn as_process(&self, bytes: &mut Vec<u8>) -> Result<Outcome> {
        let home = tempfile::tempdir_in(self.node.outputs())?;
        let mut command = self.node.command("get");
        if geteuid().is_root() {
            let id = FIRST_UID + self.call.user as u32;
            chown(&home, Some(id), Some(id))?;
            command.uid(id).gid(id);
        }
        let output = if self.call.way == Way::GetFile {
            "output"
        } else {
            "-"
        };
        command
            .current_dir(&home)
            .env("HOME", home.path())
            .env("HF_ENDPOINT", self.endpoint())
            .envs(self.call.user.token().map(|token| ("HF_TOKEN", token)))
            .args([&self.url(), "-o", output])
            .args(self.range().map(|range| format!("--range={range}")));
        let ended = clients::run_get(self.node, command, bytes).await;
        // An output that a failure leaves behind counts too.
        bytes.extend(fs::read(home.path().join("output")).unwrap_or_default());
        Ok(ended?.map_or(Outcome::Cancelled, |_| Outcome::Done))
    }

    async fn through_proxy(&self, bytes: &mut Vec<u8>) -> Result<Outcome> {
        if self.call.way == Way::Hub && self.call.is_usual_client {
            let head = clients::ask_proxy(self.node, self.request().method("HEAD")).await?;
            ensure!(head.status() == 200, "status {} for HEAD", head.status());
        }
        let (request, expected) = match self.range() {
            Some(range) => (
                self.request().header("range", format!("bytes={range}")),
                206,
            ),
            None => (self.request(), 200),
        };
        let response = clients::ask_proxy(self.node, request).await?;
        ensure!(
            response.status() == expected,
            "status {}",
            response.status()
        );
        clients::read_body(response, self.call.resumes.map(|(kept, _)| kept), bytes).await
    }

    fn request(&self) -> Builder {
        let Call { authority, way, .. } = self.call;
        let (repository, addr) = (
            self.source.repository(authority),
            self.source.addrs[authority as usize],
        );
        let blob = format!("/v2/{repository}/blobs/sha256:{}", self.source.digest);
        let (target, host) = if way == Way::Hub {
            (
                format!("/hf/{repository}/resolve/main/weights"),
                self.node.proxy,
            )
        } else if self.call.is_usual_client {
            (format!("{blob}?ns={addr}"), self.node.proxy)
        } else {
            (format!("http://{addr}{blob}"), addr)
        };
        let request = Request::get(target).header("host", host.to_string());
        match self.call.user.token() {
            Some(token) => request.header("authorization", format!("Bearer {token}")),
            None => request,
        }
    }
}

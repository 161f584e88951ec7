//! The messages of the control protocol.
//!
//! A frame is one byte of version, four bytes of length (little endian) and that many bytes of JSON.

use std::ops::Range;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::Warning;
use crate::checkup::Checkup;
use crate::ops::{Call, OpError};
use dfnode_api::get::{
    Fetch, GetError, GetProgress, GetRequest, GetSummary, PeerView, RemoveError, RemoveOutcome,
    RemoveRequest, SourceWait, Status, TaskView, WaitReason,
};
use dfnode_tracker::{TaskId, VersionId};

/// The version that this program speaks.
pub(super) const VERSION: u8 = 1;

/// Version and length.
pub(super) const HEADER_BYTES: usize = 5;

/// The request size limit, large enough for a certificate bundle.
pub(super) const MAX_REQUEST_BYTES: usize = 2 * 1024 * 1024;

/// The response size limit, large enough to list half a million tasks.
pub(super) const MAX_REPLY_BYTES: usize = 256 * 1024 * 1024;

/// The longest frame that a caller may send during its download.
pub(super) const MAX_HANDLED_BYTES: usize = 64;

/// How every release begins its refusal of a request that it does not know.
pub(super) const NO_SUCH_REQUEST: &str = "no such request";

/// A message from a caller to the node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Request {
    Get {
        #[serde(flatten)]
        request: Box<GetRequest>,
        /// Whether the caller understands [`DownloadEvent::WaitingFor`].
        #[serde(default)]
        wants_wait_reason: bool,
        /// Whether the caller understands [`DownloadEvent::Stalled`].
        #[serde(default)]
        wants_source_wait: bool,
    },
    /// Like `Get`, from a caller that understands all events. An older node refuses it, whereas it would ignore a
    /// credential in a new field of `Get`.
    Fetch(Box<Fetch>),
    Status,
    Warnings,
    Peers,
    Tasks,
    Remove(RemoveRequest),
    /// An older node refuses this request and hangs up.
    Checkup,
    Shutdown,
    /// Acknowledges this many events of the current download, and gets no response. Callers send it only if
    /// [`DownloadEvent::Started`] asked for it, because an older node treats it as a disconnect.
    Handled(u64),
    /// Carries the caller's draft, if [`DownloadEvent::Started`] asked for it. After `Done` it carries the finished
    /// output, if the node has [placed](DownloadEvent::Placed) anything there.
    Output,
    /// Any operation. An older node refuses this request and hangs up.
    Call(Call),
    /// Like `Call`. The node asks for the file that belongs to it.
    CallWithFile(Call),
}

/// A message from the node to a caller.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Reply {
    /// One of the answers to [`Request::Get`].
    Download(DownloadEvent),
    Status(Box<Status>),
    Warnings(Vec<Warning>),
    Peers(Vec<PeerView>),
    Tasks(Vec<TaskView>),
    Removed(Result<RemoveOutcome, RemoveError>),
    Checkup(Option<Box<Checkup>>),
    Stopping,
    /// Asks for the descriptor that belongs to a [`Request::Fetch`] or a call, as a [`Request::Output`].
    WantsDescriptor,
    /// The response to a finished output.
    Kept,
    /// A keep-alive while a [`Request::Call`] runs.
    Working,
    Called(Result<Value, OpError>),
    /// The request is malformed or not allowed for this caller.
    Refused(String),
}

/// An event of a download.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum DownloadEvent {
    /// The frame carries the file.
    Started {
        id: String,
        task: TaskId,
        version: VersionId,
        length: Option<u64>,
        /// Whether the caller shall send [`Request::Handled`].
        #[serde(default)]
        wants_handled: bool,
        /// Whether the caller may send [`Request::Output`].
        #[serde(default)]
        wants_output: bool,
    },
    /// The response to a draft: the node has written these ranges into it, and writes no more.
    Placed(Vec<Range<u64>>),
    Progress {
        #[serde(flatten)]
        progress: GetProgress,
        /// The part of its bytes from the source that a parent cluster has supplied, if any.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        from_parent: Option<u64>,
    },
    Restarted,
    Done {
        #[serde(flatten)]
        summary: GetSummary,
        /// The bytes from peers that did not cross the link. Older releases neither send nor read this.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        saved: Option<u64>,
        /// Whether the bytes from the source may have come from a parent cluster.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        has_parent: bool,
        /// How many of them have. Releases up to 0.3.0 do not say.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        from_parent: Option<u64>,
        /// How long ago the source confirmed the version, if that was before the caller came.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        confirmed_seconds_ago: Option<u64>,
    },
    Failed(GetError),
    /// A keep-alive.
    Waiting,
    /// Replaces `Waiting` for callers that ask for it, if the reason is known.
    WaitingFor(WaitReason),
    /// Replaces both for callers that ask for it. It is also sent as soon as a read of the source fails.
    Stalled {
        reason: Option<WaitReason>,
        source: SourceWait,
    },
}

/// The header of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) version: u8,
    pub(super) length: u32,
}

impl Header {
    pub(super) const fn parse(bytes: [u8; HEADER_BYTES]) -> Self {
        let [version, a, b, c, d] = bytes;
        Self {
            version,
            length: u32::from_le_bytes([a, b, c, d]),
        }
    }
}

/// Encodes `message` as a frame. Returns `None` if the body exceeds `max_bytes`.
pub(super) fn encode<T: Serialize>(message: &T, max_bytes: usize) -> Option<Vec<u8>> {
    let mut frame = vec![VERSION, 0, 0, 0, 0];
    serde_json::to_writer(&mut frame, message).ok()?;
    let length = frame.len() - HEADER_BYTES;
    if length > max_bytes {
        return None;
    }
    frame[1..HEADER_BYTES].copy_from_slice(&u32::try_from(length).ok()?.to_le_bytes());
    Some(frame)
}

/// Decodes the body of a frame.
pub(super) fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, serde_json::Error> {
    serde_json::from_slice(body)
}

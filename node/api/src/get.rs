//! Requests to a node, and the events of a download.
//!
//! The same types serve programs that embed a node and clients of a daemon's control socket.

mod background_fill;
mod cache_control;
mod delivered_bytes;
mod download;
mod error;
mod fetch;
mod first_read_claim;
mod node_status;
mod output;
mod piped;
mod result;
mod stream;
mod trace_parent;
mod wait;

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileTypeExt as _;
use std::sync::Arc;
use std::time::Duration;

use dfnode_tracker::{Digest, TaskId, VersionId};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use url::Url;

pub use dfnode_tracker::WaitReason;
pub use download::{Download, DownloadSender, Gone, WeakDownloadHandle};
pub use error::{GetError, RemoveError};
pub use fetch::Fetch;
pub use first_read_claim::Claim;
pub use node_status::{BytesView, PeerView, Role, Status, TaskView};
pub use output::SharedOutputState;
pub use result::{DownloadResult, Outcome};
pub use stream::{ByteStream, StreamError};
pub use trace_parent::TraceParent;
pub use wait::{Retry, SourceWait, WaitHistory, WaitReasonCell};

pub use dfnode_source::{Auth, ContentName, HeaderRole};

/// Checks the number of a request's headers.
///
/// # Errors
/// [`GetError::Usage`] if there are too many.
pub fn check_header_count(headers: &[(String, String)]) -> Result<(), GetError> {
    dfnode_source::check_header_count(headers).map_err(|what| GetError::Usage { what })
}

/// The local user whose permissions apply to a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Caller {
    /// The user id, as reported by the kernel.
    pub uid: u32,
}

impl Caller {
    /// The user as whom the API's clients and child clusters download. No host has it.
    #[doc(hidden)]
    pub const REMOTE: Self = Self { uid: u32::MAX };

    /// The user as whom pods' volumes are downloaded. No key of the node applies to it, not even one for all users.
    #[doc(hidden)]
    pub const POD: Self = Self { uid: u32::MAX - 1 };

    /// Whether this is the superuser.
    pub const fn is_root(self) -> bool {
        self.uid == 0
    }
}

/// Where the bytes of a download may come from.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SourcePolicy {
    /// Peers, and the source if no peer has the content.
    #[default]
    Auto,
    /// Only peers and this host's cache. The source is never contacted.
    Never,
    /// The source alone: neither peers nor this host's cache.
    Only,
}

/// The version that a caller has [seen](GetRequest::seen) in a response without a validator. If other callers are
/// receiving such a response, the caller shares it within the node's default `max_age`.
pub const NO_VALIDATOR: VersionId = VersionId::from_bytes([0; 32]);

/// The [note](GetSummary::note) of a download whose version the source did not confirm.
///
/// Released clients compare the whole text, so it must not change, although a pinned version may not be the newest.
pub const UNCONFIRMED_NOTE: &str = "this version is unconfirmed: the source is down or may not be asked, so this is the newest version that the cluster has";

/// The parameters of a download. [`Fetch`] adds a credential to them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetRequest {
    /// The URL to download.
    pub url: Url,
    /// Headers for the source, in order. Names are case-insensitive.
    ///
    /// Credentials such as `Authorization` and `Cookie` are sent only to the source, never to peers.
    pub headers: Vec<(String, String)>,
    /// The digest that the whole file must have, regardless of what the source or a peer announces.
    pub digest: Option<Digest>,
    /// The first and last byte to fetch, inclusive. Without a last byte, the range extends to the end.
    pub range: Option<(u64, Option<u64>)>,
    /// Names of query parameters that do not select content.
    pub filter: Vec<String>,
    /// Separates equal URLs with different content.
    pub tag: String,
    /// How long before the download began the source may last have been asked for the version. `None` uses the node's default.
    pub max_age: Option<Duration>,
    /// Download rate limit, in bytes per second.
    pub local_limit: Option<u64>,
    /// Timeout of the whole download.
    pub timeout: Option<Duration>,
    /// Whether to use peers, the source or both.
    pub source: SourcePolicy,
    /// Whether the caller accepts a pipe if this host has no space for the content. See [`CacheFile::is_pipe`].
    #[serde(default)]
    pub pipe: bool,
    /// PEM certificates to trust for this source in addition to the system's.
    #[serde(with = "hex_bytes")]
    pub cacert: Option<Vec<u8>>,
    /// Identifies the content by its digest, in which case the URL only locates it.
    ///
    /// Set this only after the authority has authorized this caller for this content. It cannot be set over the control
    /// socket.
    #[serde(skip)]
    pub content: Option<ContentName>,
    /// The version that the source named in a response to this caller, and when the caller asked. If that is recent, a
    /// node that has the version does not ask the source again. It cannot be set over the control socket.
    #[serde(skip)]
    pub seen: Option<(VersionId, Instant)>,
}

impl GetRequest {
    /// Creates a request for all of `url` with default options.
    pub const fn new(url: Url) -> Self {
        Self {
            url,
            headers: Vec::new(),
            digest: None,
            range: None,
            filter: Vec::new(),
            tag: String::new(),
            max_age: None,
            local_limit: None,
            timeout: None,
            source: SourcePolicy::Auto,
            pipe: false,
            cacert: None,
            content: None,
            seen: None,
        }
    }
}

/// A read-only handle to the file that receives a download's bytes.
///
/// This is the cache file, or an unlinked file if the cache is bypassed. Offsets are those of the whole content, even
/// for a range request. Bytes outside the reported ranges are unverified or absent.
#[derive(Debug, Clone)]
pub struct CacheFile(pub Arc<File>);

impl CacheFile {
    /// Whether this is a pipe, which only callers that set [`GetRequest::pipe`] get when the cache is bypassed. The
    /// requested bytes then arrive once and in order, each after the progress event that announces it.
    pub fn is_pipe(&self) -> bool {
        let found = self.0.metadata();
        found.is_ok_and(|found| found.file_type().is_fifo())
    }
}

/// An event of a download. The order is `Started`, any number of `Progress`, then `Done`.
///
/// `Restarted` may come at any time before `Done`, and is followed by a new `Started`.
#[derive(Debug, Clone)]
pub enum GetEvent {
    /// The version and, if it has one, the length are known.
    Started(Started),
    /// More bytes are in the file.
    Progress(GetProgress),
    /// All progress so far is invalid: the content changed at the source, or a reported block was wrong. Bytes that
    /// were already read may differ even if the same version follows.
    Restarted,
    /// Every byte is in the file and verified, and the digest, if there is one, is right.
    Done(GetSummary),
}

/// The beginning of a download, or of another attempt at it.
#[derive(Debug, Clone)]
pub struct Started {
    /// The task's short id, which every line of the log about this download carries.
    pub id: String,
    /// The task that this download is part of.
    pub task: TaskId,
    /// The version. A stream may continue after a restart only if the version and the bytes that it has already
    /// delivered are unchanged.
    pub version: VersionId,
    /// The length of the whole content, even for a range request.
    pub length: Option<u64>,
    /// The file that receives the bytes.
    pub file: CacheFile,
}

/// The progress of a download.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetProgress {
    /// Bytes of the request that are in the file.
    pub done_bytes: u64,
    /// Total number of requested bytes, once known.
    pub length: Option<u64>,
    /// Of `done_bytes`, those that came from peers.
    pub from_peers: u64,
    /// Of `done_bytes`, those that this node read from the source.
    pub from_source: u64,
    /// Of `done_bytes`, those that were already cached.
    pub from_cache: u64,
    /// Peers that the task exchanges blocks with.
    pub peers: u32,
    /// Ranges of the file that became readable since the last event.
    pub runs: Vec<Range<u64>>,
    /// Every byte from the start of the request up to this offset of the file is readable.
    pub contiguous: u64,
}

/// The result of a successful download.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct GetSummary {
    /// Bytes of the request.
    pub bytes: u64,
    /// Time from the request to the end of verification.
    pub seconds: f64,
    /// Bytes that came from peers.
    pub from_peers: u64,
    /// Bytes that this node read from the source.
    pub from_source: u64,
    /// Bytes that were already cached.
    pub from_cache: u64,
    /// Peers that gave at least one block.
    pub peers: u32,
    /// Whether the whole file was checked against a digest from the caller or the source.
    pub digest_checked: bool,
    /// That digest.
    pub digest: Option<Digest>,
    /// A warning for the user. That of an [unconfirmed](Self::is_unconfirmed) version is a fixed text, which calls even
    /// an earlier, pinned version the newest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

impl GetSummary {
    /// Whether the source could not be asked, so that it may have another version by now.
    pub fn is_unconfirmed(&self) -> bool {
        self.note.as_deref() == Some(UNCONFIRMED_NOTE)
    }
}

/// Identifies a task in a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TaskName {
    /// By URL, for a download without selecting headers or its own certificates.
    Url {
        /// The URL as it was downloaded.
        url: Url,
        /// As in the download.
        filter: Vec<String>,
        /// As in the download.
        tag: String,
    },
    /// By its id, which every task has.
    Id(TaskId),
}

/// A request to remove a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveRequest {
    /// The task to remove.
    pub what: TaskName,
    /// Whether to remove it from every node of the cluster.
    pub cluster: bool,
}

/// The result of a removal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveOutcome {
    /// The task that was named.
    pub task: TaskId,
    /// Whether this node had the task.
    pub was_here: bool,
    /// Bytes of disk that became free here.
    pub freed_bytes: u64,
    /// Whether the removal was announced to the cluster.
    pub announced: bool,
}

/// Bytes as hexadecimal text: a JSON array of numbers would be four times as long.
mod hex_bytes {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    #[expect(clippy::ref_option, reason = "the shape that serde calls")]
    pub(super) fn serialize<S: Serializer>(
        bytes: &Option<Vec<u8>>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        bytes.as_ref().map(hex::encode).serialize(serializer)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<Vec<u8>>, D::Error> {
        let text: Option<String> = Option::deserialize(deserializer)?;
        text.map(|text| hex::decode(text).map_err(D::Error::custom))
            .transpose()
    }
}

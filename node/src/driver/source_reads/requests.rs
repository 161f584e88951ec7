//! What a request to the source is made from, and what it reports to the loop.

use std::sync::Arc;

use bytes::Bytes;
use dfnode_api::access::{AuthorizationAnswer, CallerId};
use dfnode_gossip::Now;
use dfnode_tracker::{
    BlockDigest, BlockIndex, Extent, Freshness, ReadPlan, SourceFailure, SourceHead, TaskId,
    VersionId,
};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::answers::ContentResponse;

pub(super) type Context = crate::driver::context::Context<Report>;

/// An event or result from a background task.
pub(in crate::driver) enum Report {
    /// The head of a response from the source.
    Head {
        key: ReadKey,
        head: SourceHead,
        plan: oneshot::Sender<Option<ReadPlan>>,
    },
    /// Bytes came from the source.
    Bytes { key: ReadKey, bytes: u64 },
    /// The source confirmed the version that a read asked about.
    Unchanged {
        key: ReadKey,
        freshness: Freshness,
        /// When the request was made, if that was before the read began.
        asked: Option<Now>,
    },
    /// The source has given a read the version that it asked about. `Unchanged` follows.
    Validated { key: ReadKey, is_public: bool },
    /// An authorization request has got content. Its `AuthorizationAnswer` follows.
    Given {
        caller: CallerId,
        content: ContentResponse,
    },
    /// The source redirects a read that other hosts would share to a host-local URL.
    IsLocal { key: ReadKey },
    /// The response varies on the headers of the caller whose request the read uses.
    Varies {
        key: ReadKey,
        goes_on: oneshot::Sender<()>,
    },
    /// A block was read from the source.
    Block { key: ReadKey, cut: CutBlock },
    /// A response broke off, and the read requests the rest.
    Resumes {
        key: ReadKey,
        failure: SourceFailure,
    },
    /// The source has answered a request without the headers of the read's caller.
    PlainRequestAnswered { key: ReadKey },
    /// A read ended by itself.
    End { key: ReadKey, end: ReadEnd },
    /// A caller's own authority has sent a byte of content for which the caller was still waiting.
    AuthorityResponds(CallerId),
    /// An authorization request or a content proof ended.
    Answer {
        caller: CallerId,
        version: VersionId,
        answer: AuthorizationAnswer,
    },
}

/// Identifies a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::driver) struct ReadKey {
    pub(super) task: TaskId,
    pub(super) lease: u64,
}

/// A hashed block from the source.
pub(in crate::driver) struct CutBlock {
    pub(super) block: BlockIndex,
    pub(super) digest: BlockDigest,
    pub(super) bytes: Bytes,
    pub(super) permit: Permit,
}

/// Counts blocks as waiting for the loop, until the last of them has been handled.
pub(super) type Permit = Option<Arc<OwnedSemaphorePermit>>;

/// How a read ended: the length of a stream that ended, or why it failed.
pub(in crate::driver) type ReadEnd = Result<Option<u64>, SourceFailure>;

/// An extent in a log line.
pub(super) struct ExtentDisplay<'a>(pub(super) &'a Extent);

impl std::fmt::Debug for ExtentDisplay<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0 {
            Extent::Probe => f.write_str("probe"),
            Extent::Blocks { run, .. } => write!(f, "blocks {}..{}", run.start, run.end),
            Extent::Validate { .. } => f.write_str("validate"),
        }
    }
}

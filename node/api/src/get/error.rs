//! Why a download or a removal failed, in terms of what the caller can do about it.

use dfnode_http::LOGIN_ADVICE;
use dfnode_source::hubs::Mismatch;
use dfnode_source::{PROXY_REFUSAL, Pause};
use dfnode_store::{ReserveError, WriteFailure};
use dfnode_tracker::SourceFailure;
use dfnode_tracker::source_retries::MAX_RETRY_AFTER;
use serde::{Deserialize, Serialize};

fn refusal(status: u16) -> String {
    let refusal = format!("the source refused the request with status {status}");
    match status {
        402 => format!("{refusal}: a quota is used up, or a payment is due"),
        407 => format!("{PROXY_REFUSAL}; {LOGIN_ADVICE}"),
        _ => refusal,
    }
}

/// Why a download ended without its content. Verified blocks are kept in every case.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum GetError {
    /// The source refused these credentials, or takes none. The same request fails again.
    #[error("{}", refusal(*status))]
    SourceRefused {
        /// 401, 402, 403, 407, 410 or 451.
        status: u16,
    },
    /// The source has nothing at this URL.
    #[error("the source has nothing at this URL (status 404)")]
    NotFound,
    /// The content is not what was asked for, even as the source sends it.
    #[error("the content's digest is {got}, expected {expected}")]
    DigestMismatch {
        /// The digest given by the caller or the source.
        expected: String,
        /// The actual digest.
        got: String,
    },
    /// The cache is full. Free some space or raise its limit; a retry resumes the download.
    #[error("no space left for the download in the node's cache")]
    NoSpace,
    /// The caller's timeout expired. A retry resumes the download.
    #[error("the download took longer than it was given")]
    Timeout,
    /// The source is unreachable or sent an error or an invalid response, and no peer has the content.
    #[error("the source failed: {what}")]
    SourceFailed {
        /// A message for the user.
        what: String,
    },
    /// The request excludes the source, and no peer has the content or can send it.
    #[error("no peer has it or can send it, and this download may not use the source")]
    NoSource,
    /// The content at the source changes faster than it can be read.
    #[error("the content kept changing at the source")]
    Changed,
    /// The caller's source did not prove that it holds the bytes cached under this digest. A direct request to it may
    /// still succeed.
    #[error("cannot confirm that the source has the content with that digest")]
    Unproved,
    /// The node cannot join its cluster: the key or the join address is wrong.
    #[error("{what}")]
    Cluster {
        /// A message for the user.
        what: String,
    },
    /// The request is invalid. A retry fails again.
    #[error("{what}")]
    Usage {
        /// A message for the user.
        what: String,
    },
    /// The node stops. Another node, or this one when it runs again, resumes the download.
    #[error("the node is stopping")]
    Cancelled,
    /// A failure of the node itself, such as a disk error.
    #[error("{what}")]
    Internal {
        /// A message for the user.
        what: String,
    },
}

/// Declares [`GetError::reason`] and the list of its values.
macro_rules! reasons {
    ($($variant:ident => $reason:literal,)+) => {
        impl GetError {
            /// Every value of [`Self::reason`].
            #[doc(hidden)]
            pub const REASONS: &[&str] = &[$($reason),+];

            /// The kind of failure, as a word for metrics.
            #[doc(hidden)]
            pub const fn reason(&self) -> &'static str {
                match self {
                    $(Self::$variant { .. } => $reason,)+
                }
            }
        }
    };
}

reasons! {
    SourceRefused => "refused",
    NotFound => "not-found",
    DigestMismatch => "digest-mismatch",
    NoSpace => "no-space",
    Timeout => "timeout",
    SourceFailed => "source-failed",
    NoSource => "no-source",
    Changed => "changed",
    Unproved => "unproved",
    Cluster => "cluster",
    Usage => "usage",
    Cancelled => "stopping",
    Internal => "internal",
}

/// Why nothing was removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum RemoveError {
    /// This node does not have the task, and the cluster was not asked.
    #[error("nothing is stored here for this URL")]
    NotFound,
    /// Only root and the user that the node runs as may remove from the whole cluster.
    #[error("only root and the user that the node runs as may do this")]
    Forbidden,
    /// A download of the task is under way, or it is pinned.
    #[error("the file is being downloaded, or is pinned")]
    InUse,
    /// A failure of the node itself, such as a disk error.
    #[error("{what}")]
    Internal {
        /// A message for the user.
        what: String,
    },
}

impl GetError {
    /// The pause after which the caller may try again, if the node has left the wait to it.
    #[doc(hidden)]
    pub fn pause(&self) -> Option<Pause> {
        let Self::SourceFailed { what } = self else {
            return None;
        };
        Pause::in_text(what)
    }

    pub(crate) fn paused(pause: Pause) -> Self {
        let what = format!("it {pause}");
        Self::SourceFailed { what }
    }

    pub(crate) fn busy(status: u16) -> Self {
        let what = format!("it is busy (status {status})");
        Self::SourceFailed { what }
    }
}

impl From<SourceFailure> for GetError {
    fn from(failure: SourceFailure) -> Self {
        // A task has waited out any shorter pause itself.
        if let Some(pause) = Pause::of(&failure).filter(|it| it.length > MAX_RETRY_AFTER) {
            return Self::paused(pause);
        }
        match failure {
            SourceFailure::Refused { status } => Self::SourceRefused { status },
            SourceFailure::NotFound => Self::NotFound,
            SourceFailure::Changed => Self::Changed,
            SourceFailure::Busy { status, .. } if failure.is_over_quota() => {
                Self::SourceRefused { status }
            }
            SourceFailure::Busy { status, .. } => Self::busy(status),
            SourceFailure::Final { what } if what == PROXY_REFUSAL => {
                Self::SourceRefused { status: 407 }
            }
            SourceFailure::Transient { what } | SourceFailure::Final { what } => {
                Mismatch::of_failure(&what).map_or(Self::SourceFailed { what }, Self::from)
            }
        }
    }
}

impl From<Mismatch> for GetError {
    fn from(Mismatch { expected, got }: Mismatch) -> Self {
        Self::DigestMismatch { expected, got }
    }
}

impl From<ReserveError> for GetError {
    fn from(error: ReserveError) -> Self {
        match error {
            ReserveError::NoRoom { .. }
            | ReserveError::DiskFull { .. }
            | ReserveError::TooLarge { .. } => Self::NoSpace,
            ReserveError::Io { why } => Self::Internal { what: why },
            ReserveError::Gone => Self::Internal {
                what: "the file was removed from the cache during the download".to_owned(),
            },
        }
    }
}

impl From<WriteFailure> for GetError {
    fn from(failure: WriteFailure) -> Self {
        match failure {
            WriteFailure::NoSpace => Self::NoSpace,
            WriteFailure::Io(what) => Self::Internal { what },
        }
    }
}

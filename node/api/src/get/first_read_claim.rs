//! Lets a caller that must ask the source anyway, like the proxy, make the first read of a file with that request.

use std::sync::Arc;

use dfnode_source::{CallerSuppliedResponse, PROBE_BYTES};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

/// The lease for the first read of a file. Other hosts wait until it is dropped, or a download
/// [takes it](super::Fetch::with_claim).
#[derive(Debug, Clone)]
pub struct Claim {
    lease: u64,
    began: Instant,
    /// Whether the cluster has no other host.
    is_alone: bool,
    response: CallerSuppliedResponse,
    ended: CancellationToken,
    _ends_on_drop: Arc<DropGuard>,
}

impl PartialEq for Claim {
    fn eq(&self, other: &Self) -> bool {
        self.lease == other.lease
    }
}

impl Eq for Claim {}

impl Claim {
    /// Returns a claim, and a token that is cancelled when it ends.
    pub(crate) fn new(lease: u64, began: Instant, is_alone: bool) -> (Self, CancellationToken) {
        let ended = CancellationToken::new();
        let claim = Self {
            lease,
            began,
            is_alone,
            response: CallerSuppliedResponse::default(),
            ended: ended.clone(),
            _ends_on_drop: Arc::new(ended.clone().drop_guard()),
        };
        (claim, ended)
    }

    /// The place for the caller's response, if `lease` is the claim's own. The response is older than any other lease,
    /// and so must not be used for one.
    pub fn response_for(&self, lease: u64) -> Option<CallerSuppliedResponse> {
        (lease == self.lease).then(|| self.response.clone())
    }

    /// The place for the caller's response. Without one, the node makes the request.
    pub const fn response(&self) -> &CallerSuppliedResponse {
        &self.response
    }

    /// The `Range` with which the node would make the first read of content that is named by its digest.
    #[doc(hidden)]
    pub fn range(&self) -> String {
        if self.is_alone {
            return "bytes=0-".to_owned();
        }
        format!("bytes=0-{}", PROBE_BYTES - 1)
    }

    /// Leaves the first read to another host, if there is one, because the caller's request has to wait.
    #[doc(hidden)]
    pub fn give_way(&self) {
        if !self.is_alone {
            self.end();
        }
    }

    /// Whether the lease is gone, or the read has started.
    #[doc(hidden)]
    pub fn has_ended(&self) -> bool {
        self.ended.is_cancelled()
    }

    /// When the caller arrived. The version rule needs this time.
    pub const fn began(&self) -> Instant {
        self.began
    }

    /// Lets the read start.
    pub fn end(&self) {
        self.ended.cancel();
    }
}

//! Carries requests for a [`Claim`] to the tracker, and its answers back.

use std::collections::BTreeMap;
use std::time::Duration;

use dfnode_gossip::Now;
use dfnode_tracker::{LocalTracker, TaskId};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use crate::access::{Access, CredentialHash, task_of};
use crate::get::{Claim, Fetch};

/// How long a caller waits for the coordinator's answer. Its response may not need the cluster at all.
const CLAIM_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of unanswered claims. Further ones are refused.
const MAX_OPEN_CLAIMS: usize = 4096;

/// A caller's request for a [`Claim`]. Dropping it refuses the claim.
#[derive(Debug)]
pub struct ClaimRequest {
    /// The download that will follow.
    request: Fetch,
    began: Instant,
    /// Whether the cluster has no other host.
    pub is_alone: bool,
    reply: oneshot::Sender<Claim>,
}

impl ClaimRequest {
    /// Returns the request for the node, and the caller's wait for the answer.
    pub fn new(request: Fetch) -> (Self, impl Future<Output = Option<Claim>>) {
        let (reply, replied) = oneshot::channel();
        let asked = Self {
            request,
            began: Instant::now(),
            is_alone: false,
            reply,
        };
        let answer = async { timeout(CLAIM_TIMEOUT, replied).await.ok()?.ok() };
        (asked, answer)
    }
}

/// The claims that their coordinators have not answered.
#[derive(Debug, Default)]
pub struct OpenClaims(BTreeMap<TaskId, ClaimRequest>);

impl OpenClaims {
    /// Has the tracker claim the task that the download will join. `key` is that of [`CredentialHash::of`].
    pub fn add(
        &mut self,
        now: Now,
        (tracker, access): (&mut LocalTracker, &Access),
        key: &[u8; 32],
        claim: ClaimRequest,
    ) {
        let owner = access.owner_of(&claim.request, CredentialHash::of(&claim.request, key));
        let task = task_of(&claim.request, owner);
        if self.0.len() >= MAX_OPEN_CLAIMS {
            self.0.retain(|_, claim| !claim.reply.is_closed());
        } else if tracker.claim(now, task) {
            self.0.insert(task, claim);
        }
    }

    /// Passes on the tracker's answer. A granted claim returns a token: end it in the tracker once that is cancelled.
    pub fn answer(
        &mut self,
        now: Now,
        tracker: &mut LocalTracker,
        (task, lease): (TaskId, Option<u64>),
    ) -> Option<CancellationToken> {
        let Some((claim, lease)) = self.0.remove(&task).zip(lease) else {
            tracker.end_claim(now, &task);
            return None;
        };
        let (granted, ended) = Claim::new(lease, claim.began, claim.is_alone);
        // The caller may have stopped waiting, which ends the claim.
        drop(claim.reply.send(granted));
        Some(ended)
    }
}

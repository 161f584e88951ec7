//! Keeps a session's transfers within this host's rate limits.
//!
//! A peer sends a requested block as fast as it can, so a download limit acts on the requests. The driver *pays* for
//! the requested bytes at the limit's rate, while they travel. A block is accepted once it is paid for, and further
//! requests wait until little is unpaid. The payment for a cancelled request counts for the next one.
//!
//! The receiver declines offers while more than a quarter of a second is unpaid. Under an upload limit, a neighbour
//! gets as many offers at once as the limit lets blocks through in a second.

use dfnode_gossip::{Now, PeerId};

use super::SwarmSession;
use crate::context::Context;
use crate::file::ids::BlockIndex;

/// Requests may be ahead of the payments by one second's bytes divided by this, which covers the wait for an offer.
const LEADS_PER_SEC: u64 = 4;

impl SwarmSession {
    /// The download limit in bytes per second, if there is one.
    pub(super) fn download_limit(&self) -> Option<u64> {
        let rate = self.limit?.bytes_per_sec;
        (rate < u64::MAX).then_some(rate)
    }

    /// The requested bytes that the download limit has yet to let through.
    pub(crate) fn unpaid_bytes(&self) -> u64 {
        if self.download_limit().is_none() || !self.wants {
            return 0;
        }
        let requested: u64 = self.wanted.keys().map(|block| self.bytes_of(*block)).sum();
        requested.saturating_sub(self.account.paid)
    }

    /// Whether the download limit allows no further request yet.
    pub(super) fn waits_for_limit(&self) -> bool {
        self.download_limit()
            .is_some_and(|rate| self.unpaid_bytes() > rate / LEADS_PER_SEC)
    }

    /// When this download last waited for its limit.
    pub(crate) const fn last_payment(&self) -> Now {
        self.account.last_payment
    }

    pub(crate) fn handle_paid(&mut self, cx: &mut Context<'_>, bytes: u64) {
        self.account.paid += bytes.min(self.unpaid_bytes());
        self.account.last_payment = cx.now;
        self.request_offers(cx);
    }

    /// Counts an accepted block.
    pub(super) fn spend(&mut self, block: BlockIndex) {
        self.account.paid = self.account.paid.saturating_sub(self.bytes_of(block));
    }

    /// Notes that a block has arrived, and returns whether it must wait for further payments.
    pub(crate) fn hold_if_unpaid(&mut self, from: &PeerId, block: BlockIndex) -> bool {
        if self.unpaid_bytes() == 0 || self.bytes_of(block) <= self.account.paid {
            return false;
        }
        let mut requests = self.wanted.get_mut(&block).into_iter().flatten();
        let Some(request) = requests.find(|request| request.from == *from) else {
            return false;
        };
        request.has_arrived = true;
        true
    }

    /// The most uploads to one neighbour: what the upload limit lets through in a second. More would only wait, in
    /// slots that other neighbours need.
    pub(super) fn uploads_within_limit(&self, cx: &Context<'_>) -> usize {
        let (Some(rate), Some(meta)) = (cx.slots.upload_limit, &self.meta) else {
            return usize::MAX;
        };
        let blocks = rate.get().div_ceil(meta.layout.block_bytes().into());
        usize::try_from(blocks).unwrap_or(usize::MAX)
    }
}

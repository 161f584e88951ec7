//! A claim registers for a file before its caller has asked the source, to learn whether this node may probe.
//!
//! If so, the caller's own request can bring the file. It is made after the grant, as the rule for versions demands.
//!
//! The proxy asks the source for each client of a `--proxy-rule` file. If its node does not know the file, it first
//! *claims* it: the node registers, and waits up to `CLAIM_TIMEOUT` for a `Welcome`. With the probe lease, the proxy
//! asks for `MAX_SMALL_FILE_BYTES`, and the node reads that response; the beginning of a longer file counts only if the
//! rest has the same strong validator. Without the lease, the node sends `Leave`, and the proxy asks for one byte.
//!
//! The authorization of a registry's blob claims too, and then asks for the same range as the node's own probe would.

use std::time::Duration;

use super::plain_data::ClaimState;
use super::{DownloadRequest, Task};
use crate::context::Context;
use crate::output::Output;
use crate::protocol::message::{Extent, Lease};
use crate::source_read::{Read, ReadPurpose};

impl Task {
    /// Registers a new task on behalf of a caller that is yet to come.
    pub(crate) fn begin_claim(&mut self, cx: &mut Context<'_>) {
        self.claim = Some(ClaimState::Asked);
        self.wish = Some(DownloadRequest {
            can_read: true,
            credentialed: false,
            named: None,
            seen: None,
            max_age: Duration::MAX,
            part: None,
        });
        self.registration.renew(cx.now);
        self.ask_if_due(cx, 0);
    }

    /// Whether the task has a claim and no caller. It then adopts no version and greets no peer.
    pub(super) const fn is_only_claimed(&self) -> bool {
        self.claim.is_some() && self.inquiry.is_none()
    }

    /// Answers an open claim. Returns `lease` unless the claim keeps it.
    pub(super) fn answer_claim(&mut self, cx: &Context<'_>, lease: Option<Lease>) -> Option<Lease> {
        if self.claim != Some(ClaimState::Asked) {
            return lease;
        }
        match lease {
            Some(lease) if lease.extent == Extent::Probe && self.is_only_claimed() => {
                self.claim = Some(ClaimState::Granted(lease.id));
                let read = Read::new(lease, ReadPurpose::Leased, cx.now, cx.multiplier());
                self.reads.insert(read.lease.id, read);
                None
            }
            other => {
                self.claim = Some(ClaimState::Refused);
                other
            }
        }
    }

    /// The probe that waits for the end of the claim, unless the coordinator has revoked it.
    pub(crate) fn claimed_lease(&self) -> Option<&Lease> {
        let Some(ClaimState::Granted(id)) = self.claim else {
            return None;
        };
        self.reads.get(&id).map(|read| &read.lease)
    }

    /// Ends the claim, and starts its probe if a caller has come. Returns whether the task must be given up instead.
    pub(crate) fn end_claim(&mut self, cx: &mut Context<'_>) -> bool {
        let is_abandoned = self.is_only_claimed();
        if let Some(lease) = self.claimed_lease().filter(|_| !is_abandoned).cloned() {
            let task = self.id;
            cx.out.push_back(Output::ReadSource { task, lease });
        }
        self.claim = None;
        is_abandoned
    }
}

//! Keeps one host's rate limit from binding the others: a faster host takes over its leases.
//!
//! The limit stays in force. The limited host gets the blocks from peers, and reads again when no faster host does. A disk
//! that is behind with its writes counts as a limit too.
//!
//! `RateLimit` follows each `Register` and `LeaseReport` of a limited node; released coordinators ignore it. At the
//! limit, a lease with over a second left moves to a host with twice the limit that waits for the same blocks and may
//! read. A response that cannot be resumed starts over, unless four fifths are read.
//!
//! Lifting the limit instead would break a promise. The cost is that the bytes in the old reader's socket are read
//! twice.

use dfnode_gossip::PeerId;

use super::leases::{OpenLease, SourceLimits, SourceReadState};
use super::registrants::Registrant;
use super::table::{Role, Table};
use crate::context::Context;
use crate::protocol::message::Outcome;
use crate::protocol::rate_limit::RateLimit;

/// A host counts as faster if its limit is at least this many times as high. Hosts with similar limits share the reading.
const TIMES_FASTER: u64 = 2;
/// A response that cannot be resumed stays with its reader once it has delivered this many times the rest.
const NEARLY_DONE: u64 = 4;

impl Table {
    /// Records a registrant's limit. If that holds up a faster host, revokes the registrant's leases and grants it no
    /// more until its next message.
    pub(super) fn note_limit(
        &mut self,
        cx: &mut Context<'_>,
        limits: SourceLimits,
        from: PeerId,
        limit: &RateLimit,
    ) {
        let Some(known) = self.registrants.get_mut(&from) else {
            return;
        };
        known.limit = limit.bytes_per_sec;
        let was_outpaced = std::mem::take(&mut known.is_outpaced);
        let faster = self.faster_than(limit);
        let revoked: Vec<u64> = (self.leases.out.iter())
            .filter(|(_, out)| out.holder == from && self.leases.is_worth_moving(out, limit))
            .filter(|(_, out)| {
                faster
                    .iter()
                    .any(|(_, other)| self.leases.holds_up(out, other))
            })
            .map(|(id, _)| *id)
            .collect();
        let reads = |(peer, other): &(&PeerId, &Registrant)| {
            self.leases.has_unread_for(other) || self.leases.held_by(peer) > 0
        };
        let is_outpaced = !revoked.is_empty() || faster.iter().any(reads);
        if let Some(known) = self.registrants.get_mut(&from) {
            known.is_outpaced = is_outpaced;
        }
        for lease in &revoked {
            self.take_back(cx, from, *lease);
        }
        if !revoked.is_empty() || was_outpaced && !is_outpaced {
            self.grant_others(cx, limits);
        }
    }

    /// The registrants that could read much faster than one that is held to `limit`.
    fn faster_than(&self, limit: &RateLimit) -> Vec<(&PeerId, &Registrant)> {
        if !limit.is_reached || self.role != Role::Active {
            return Vec::new();
        }
        let is_faster = |(peer, other): &(&PeerId, &Registrant)| {
            other.limit / TIMES_FASTER >= limit.bytes_per_sec.max(1)
                && other.may_read()
                && !other.fails
                && !other.is_weak()
                && self.is_reader(peer)
        };
        self.registrants.iter().filter(is_faster).collect()
    }

    /// Revokes the lease of a live reader, which keeps serving the blocks that it has read.
    fn take_back(&mut self, cx: &mut Context<'_>, holder: PeerId, lease: u64) {
        if let Some(out) = self.leases.out.get_mut(&lease) {
            out.read_to = out.reached();
        }
        self.leases.revoke(lease);
        if self.leases.meta.is_none() {
            self.registrants.hold_nothing();
        }
        self.send_outcome(cx, holder, 0, Outcome::LeaseGone { lease });
        self.changed(cx.now);
    }
}

impl SourceReadState {
    /// Whether another request is worth it: the rest of the lease takes over a second at `limit`.
    fn is_worth_moving(&self, out: &OpenLease, limit: &RateLimit) -> bool {
        let reads = out.ended.is_none() && !out.run.is_empty();
        let Some(meta) = self.meta.as_ref().filter(|_| reads) else {
            return false;
        };
        if meta.layout.length().is_none() {
            return true;
        }
        let run = meta.layout.range_of_run(&out.run);
        let rest = (run.end - run.start).saturating_sub(out.bytes);
        rest > limit.bytes_per_sec && (self.can_share() || rest > out.bytes / NEARLY_DONE)
    }

    /// Whether `other` waits for a block of the lease.
    fn holds_up(&self, out: &OpenLease, other: &Registrant) -> bool {
        let Some(meta) = self.meta.as_ref().filter(|_| self.can_share()) else {
            return true;
        };
        let mut needless = other.outside(meta);
        needless.unite(other.holds());
        needless.first_absent(out.reached()).0 < out.run.end
    }
}

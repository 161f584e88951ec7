//! Keeps stale versions from registrants: has the source validate a cached version for all of them, or drops a
//! version that cannot be validated.

use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

use super::leases::{Leases, OpenLease};
use super::registrants::Registrant;
use super::table::Table;
use crate::meta::JOIN_WINDOW;

/// After this long without a response, another host validates too, in case only the first cannot reach the source.
const VALIDATION_TIMEOUT: Duration = Duration::from_secs(2);
/// After this long without a response, the source counts as down and callers get the cached version.
const VALIDATION_LIMIT: Duration = Duration::from_secs(30);
/// Maximum number of concurrent validations.
const MAX_VALIDATIONS: usize = 3;

impl Table {
    /// Whether the version must be validated before it is served to this registrant.
    pub(super) fn must_validate(&self, now: Now, known: &Registrant) -> bool {
        self.leases.wants_validation(now)
            && !self.leases.has_unread_for(known)
            && !self.leases.is_single()
            && !known.knows_current
            && !self.leases.is_fresh(now, known.max_age)
    }

    /// Drops a single response that is too old for `peer`, so that the source is read again.
    pub(super) fn expire_single_response(&mut self, now: Now, peer: &PeerId) {
        let is_over = self.leases.is_single() && self.leases.readers() == 0;
        if is_over && !self.accepts_single_response(now, peer) {
            self.leases.forget_version();
            self.registrants.hold_nothing();
            self.changed(now);
        }
    }

    /// Whether `peer` may have a single response that has ended.
    fn accepts_single_response(&self, now: Now, peer: &PeerId) -> bool {
        let Some(known) = self.registrants.get(peer) else {
            return true;
        };
        // This includes an earlier caller on the same host.
        let is_downloading = |other: &Registrant| other.wants && other.wants_since < now;
        let is_concurrent = |ended: Now| {
            known.wants_since < ended
                || known.wants_since < ended + JOIN_WINDOW
                    && self.registrants.values().any(is_downloading)
        };
        known.knows_current
            || self.leases.is_fresh(known.wants_since, known.max_age)
            || self.leases.validated.is_some_and(is_concurrent)
    }
}

impl Leases {
    pub(super) fn is_validating(&self) -> bool {
        self.out.values().any(OpenLease::is_validation)
    }

    /// Whether a validation may start: only overdue validations are running, and fewer than the limit.
    pub(super) fn wants_validation(&self, now: Now) -> bool {
        let mut reads = self.out.values().filter(|out| out.ended.is_none());
        let hangs = |out: &OpenLease| {
            out.is_validation() && now.saturating_since(out.granted) >= VALIDATION_TIMEOUT
        };
        // A running read validates the version, because every request carries the validator.
        reads.all(hangs) && self.readers() < MAX_VALIDATIONS
    }

    /// When the oldest outstanding validation times out.
    pub(super) fn validation_ends(&self) -> Option<Now> {
        let asked = self.out.values().filter(|out| out.is_validation());
        asked.map(|out| out.granted + VALIDATION_LIMIT).min()
    }

    /// Removes all validation leases and returns their ids and holders.
    pub(super) fn end_validations(&mut self) -> Vec<(u64, PeerId)> {
        let asked = self.out.iter().filter(|(_, out)| out.is_validation());
        let asked: Vec<_> = asked.map(|(id, out)| (*id, out.holder)).collect();
        self.out.retain(|_, out| !out.is_validation());
        asked
    }
}

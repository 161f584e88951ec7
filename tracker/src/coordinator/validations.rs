//! Validates a cached version with the source on behalf of all registrants.

use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

use super::leases::{Leases, OpenLease};

/// After this long without a response, another host validates too, in case only the first cannot reach the source.
const VALIDATION_TIMEOUT: Duration = Duration::from_secs(2);
/// After this long without a response, the source counts as down and callers get the cached version.
const VALIDATION_LIMIT: Duration = Duration::from_secs(30);
/// Maximum number of concurrent validations.
const MAX_VALIDATIONS: usize = 3;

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

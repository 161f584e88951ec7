//! Counts the links on which a peer has sent a malformed message, to tell a lasting fault from a single one.

use std::collections::BTreeMap;
use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

/// A peer that has broken the protocol so often is reported to the tracker.
const MAX_VIOLATIONS: u8 = 3;
/// A peer's count is forgotten after this time without a violation.
const MEMORY: Duration = Duration::from_mins(10);
/// The limit on the peers that have a count.
const MAX_PEERS: usize = 1024;

/// Each peer's count, with the time of its last violation.
#[derive(Default)]
pub(super) struct Violations(BTreeMap<PeerId, (u8, Now)>);

impl Violations {
    /// Counts one, and returns whether the peer keeps committing them.
    pub(super) fn add(&mut self, now: Now, peer: PeerId) -> bool {
        self.0.retain(|_, (_, last)| now < *last + MEMORY);
        if self.0.len() >= MAX_PEERS && !self.0.contains_key(&peer) {
            return false;
        }
        let (count, last) = self.0.entry(peer).or_insert((0, now));
        (*count, *last) = (count.saturating_add(1), now);
        *count >= MAX_VIOLATIONS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_third_link_in_a_short_time_is_reported() {
        let (peer, mut violations) = (PeerId::from_bytes([1; 32]), Violations::default());
        let add = |second: u64| violations.add(Now::from_micros(second * 1_000_000), peer);
        let reported = [0, 5, 700, 705, 710].map(add);
        assert_eq!(reported, [false, false, false, false, true]);
    }
}

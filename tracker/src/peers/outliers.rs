//! Outlier detection: the peers whose transfers keep failing, although they answer messages and tell no lie.
//!
//! A session learns by itself that a neighbour stalls, but every further download would pay a timeout to learn it again.
//! So the host counts for all its tasks. An outlier is asked only if it has blocks that no other neighbour has, or if the
//! download stands still. One block from it clears its count. Nobody else is told, because the fault may lie on the path
//! between the two hosts.

use std::collections::BTreeMap;
use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

/// So many failures in a row make a peer an outlier.
const MAX_FAILURES: u8 = 3;
/// How long it stays one after its last failure.
pub(crate) const EJECTION_TIME: Duration = Duration::from_secs(30);
/// A failure after a longer pause is the first again.
const MEMORY: Duration = Duration::from_mins(10);
/// The limit on the peers that have a count. The one whose failure is oldest gives way.
const MAX_PEERS: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct Outliers(BTreeMap<PeerId, Failures>);

#[derive(Debug)]
struct Failures {
    count: u8,
    last: Now,
}

impl Outliers {
    /// Counts a request that was made at `asked` and has timed out. Those that were under way together count as one.
    pub(crate) fn note_failure(&mut self, now: Now, peer: PeerId, asked: Now) {
        if let Some(failures) = self.0.get_mut(&peer).filter(|it| now < it.last + MEMORY) {
            if asked >= failures.last {
                (failures.count, failures.last) = (failures.count.saturating_add(1), now);
            }
            return;
        }
        if self.0.len() >= MAX_PEERS
            && let Some((&oldest, _)) = self.0.iter().min_by_key(|(_, it)| it.last)
        {
            self.0.remove(&oldest);
        }
        self.0.insert(
            peer,
            Failures {
                count: 1,
                last: now,
            },
        );
    }

    /// Clears the count of a peer that has delivered a block, or has left.
    pub(crate) fn forget(&mut self, peer: &PeerId) {
        self.0.remove(peer);
    }

    pub(crate) fn contains(&self, now: Now, peer: &PeerId) -> bool {
        let failures = self.0.get(peer);
        failures.is_some_and(|it| it.count >= MAX_FAILURES && now < it.last + EJECTION_TIME)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_successive_failures_count() {
        let (peer, mut outliers) = (PeerId::from_bytes([1; 32]), Outliers::default());
        let at = |second: u64| Now::from_micros(second * 1_000_000);
        for _ in 0..10 {
            outliers.note_failure(at(1), peer, at(0));
        }
        outliers.note_failure(at(2), peer, at(1));
        assert!(!outliers.contains(at(2), &peer));
        outliers.note_failure(at(3), peer, at(2));
        assert!(outliers.contains(at(32), &peer) && !outliers.contains(at(33), &peer));
        outliers.note_failure(at(700), peer, at(699));
        assert!(!outliers.contains(at(700), &peer));
        outliers.note_failure(at(701), peer, at(700));
        outliers.forget(&peer);
        outliers.note_failure(at(702), peer, at(701));
        assert!(!outliers.contains(at(702), &peer));
    }
}

//! Remembers how far away the peers are, also after their links have closed.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dfnode_base::ambient::unix_millis;
use dfnode_gossip::PeerId;

/// A peer is forgotten this long after its link has closed.
const MEMORY_MS: u64 = 3_600_000;
/// Maximum number of peers. Further ones are left out.
const MAX_PEERS: usize = 256;

/// The shortest round trip to each peer, and when it last had a link, in milliseconds since 1970.
#[derive(Debug, Default)]
pub(crate) struct PeerRoundTrips(Mutex<BTreeMap<PeerId, (Duration, u64)>>);

impl PeerRoundTrips {
    /// Takes the shortest round trips of the open links. Only the shortest is free of queues and of waits for a processor.
    pub(crate) fn note(&self, links: impl Iterator<Item = (PeerId, Duration)>) {
        let (mut known, now) = (self.recent(), unix_millis());
        for (peer, round_trip) in links {
            let before = known.get(&peer).map(|(least, _)| *least);
            if before.is_some() || known.len() < MAX_PEERS {
                known.insert(peer, (round_trip.min(before.unwrap_or(round_trip)), now));
            }
        }
    }

    pub(crate) fn all(&self) -> Vec<(PeerId, Duration)> {
        let known = self.recent();
        known
            .iter()
            .map(|(peer, (least, _))| (*peer, *least))
            .collect()
    }

    fn recent(&self) -> MutexGuard<'_, BTreeMap<PeerId, (Duration, u64)>> {
        let (mut known, now) = (
            self.0.lock().unwrap_or_else(PoisonError::into_inner),
            unix_millis(),
        );
        known.retain(|_, (_, seen)| now.abs_diff(*seen) < MEMORY_MS);
        known
    }
}

//! The order in which a host prefers its peers. It is the same for all tasks, so that they share a few links.
//!
//! The *distance* of two hosts is a hash of both ids. A host's *preferred set* is the members of its zone below a
//! distance that lets about `PREFERRED_PEERS` of them in. Each of two hosts is in the other's preferred set or neither
//! is, so the preferred sets form one random graph, and whichever of the two comes later to a task is introduced to the
//! other. Any other peer is a *stranger*.
//!
//! A coordinator names the closest registrants (`coordinator/peer_selection.rs`, `coordinator/relay_tree.rs`). A host greets
//! those in its preferred set or with a link, and dials strangers only as far as it needs them
//! (`session/neighbour_selection.rs`).

use dfnode_gossip::PeerId;

use crate::file::ids::prefix_of;
use crate::rng::Rng;

/// The average number of peers in a preferred set.
pub(crate) const PREFERRED_PEERS: usize = 20;
/// A host with fewer neighbours than the others runs fewer transfers, and ends a tenth later (`session/concurrency.rs`).
pub(crate) const FEW_PREFERRED_PEERS: usize = 18;
/// A file of this length is worth the handshakes for that many.
pub(crate) const LONG_FILE_BYTES: u64 = 16 << 20;

/// The distance of two hosts. It is uniform, symmetric and the same on every node.
pub(crate) const fn distance(one: &PeerId, other: &PeerId) -> u64 {
    let one = u64::from_le_bytes(prefix_of(one.as_bytes()));
    let other = u64::from_le_bytes(prefix_of(other.as_bytes()));
    Rng::new(one.wrapping_add(other)).draw()
}

/// The distance within which about `count` of `all` peers lie.
pub(crate) fn radius(count: usize, all: usize) -> u64 {
    if all <= count {
        u64::MAX
    } else {
        u64::MAX / all as u64 * count as u64
    }
}

/// Up to `count` of `peers`, the closest to `to` first.
pub(crate) fn closest(peers: &[PeerId], to: &PeerId, count: usize) -> Vec<PeerId> {
    let radius = radius(2 * count, peers.len());
    let near = peers.iter().filter(|peer| distance(to, peer) <= radius);
    let mut near: Vec<PeerId> = near.copied().collect();
    near.sort_unstable_by_key(|peer| (distance(to, peer), *peer));
    near.truncate(count);
    near
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preferred_sets_are_mutual_and_keep_their_size() {
        for hosts in [200_u32, 1000] {
            let id = |it: u32| PeerId::from_bytes(*blake3::hash(&it.to_le_bytes()).as_bytes());
            let all: Vec<PeerId> = (0..hosts).map(id).collect();
            let radius = radius(PREFERRED_PEERS, all.len());
            let mut pairs = 0;
            for one in &all {
                for other in closest(&all, one, 64) {
                    assert_eq!(distance(one, &other), distance(&other, one));
                    pairs += usize::from(distance(one, &other) <= radius);
                }
            }
            assert!(
                (pairs / all.len()).abs_diff(PREFERRED_PEERS) <= 1,
                "{pairs}"
            );
        }
    }
}

//! The members as this node sees them, and which of them are a task's coordinators.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use dfnode_gossip::{Member, PeerId, Zone};

use crate::file::ids::{TaskId, prefix_of};
use crate::peers::preferred::{PREFERRED_PEERS, distance, radius};
use crate::protocol::message::PeerRef;

/// The number of ranked coordinators per task.
pub(crate) const COORDINATOR_RANKS: usize = 3;

/// The first bytes of a member's id.
pub(crate) type PeerPrefix = [u8; 8];

/// The live members, this node included.
#[derive(Debug)]
pub(crate) struct MemberView {
    me: PeerId,
    leech: bool,
    zone: Zone,
    members: BTreeMap<PeerId, KnownMember>,
    /// The number of other members in each zone.
    zone_sizes: BTreeMap<Zone, usize>,
}

#[derive(Debug)]
struct KnownMember {
    generation: u64,
    addr: Option<SocketAddr>,
    leech: bool,
    zone: Zone,
}

impl MemberView {
    pub(crate) const fn new(me: PeerId, leech: bool, zone: Zone) -> Self {
        Self {
            me,
            leech,
            zone,
            members: BTreeMap::new(),
            zone_sizes: BTreeMap::new(),
        }
    }

    pub(crate) const fn me(&self) -> PeerId {
        self.me
    }

    pub(crate) const fn leech(&self) -> bool {
        self.leech
    }

    /// Adds or updates a member. Returns whether it is new or has restarted.
    pub(crate) fn up(&mut self, member: &Member) -> bool {
        if member.peer == self.me {
            return false;
        }
        let known = KnownMember {
            generation: member.generation,
            addr: member.addrs.first().copied(),
            leech: member.labels.leech,
            zone: member.labels.zone,
        };
        let before = self.remove(&member.peer);
        *self.zone_sizes.entry(known.zone).or_default() += 1;
        self.members.insert(member.peer, known);
        before.is_none_or(|before| before.generation != member.generation)
    }

    pub(crate) fn down(&mut self, peer: &PeerId) {
        self.remove(peer);
    }

    fn remove(&mut self, peer: &PeerId) -> Option<KnownMember> {
        let known = self.members.remove(peer)?;
        let size = self.zone_sizes.remove(&known.zone).unwrap_or(0);
        if size > 1 {
            self.zone_sizes.insert(known.zone, size - 1);
        }
        Some(known)
    }

    /// Whether `other` is in the [preferred set](crate::peers::preferred) of `one`.
    pub(crate) fn are_close(&self, one: &PeerId, other: &PeerId) -> bool {
        let zone = self.zone_of(one);
        distance(one, other) <= self.radius_in(zone) && self.zone_of(other) == zone
    }

    /// The number of members in the preferred set of `one`, counted up to `most`.
    pub(crate) fn count_preferred(&self, one: &PeerId, most: usize) -> usize {
        let zone = self.zone_of(one);
        let radius = self.radius_in(zone);
        let all = self.members().chain([self.me]);
        let close =
            all.filter(|it| distance(one, it) <= radius && it != one && self.zone_of(it) == zone);
        close.take(most).count()
    }

    fn radius_in(&self, zone: Zone) -> u64 {
        let size = self.zone_sizes.get(&zone).copied().unwrap_or(0);
        // Every member must arrive at the same number: the zone's hosts, less one.
        radius(
            PREFERRED_PEERS,
            size.saturating_sub(usize::from(zone != self.zone)),
        )
    }

    /// The number of members other than this node.
    pub(crate) fn others(&self) -> usize {
        self.members.len()
    }

    /// The other members, in the order of their ids.
    pub(crate) fn members(&self) -> impl Iterator<Item = PeerId> + '_ {
        self.members.keys().copied()
    }

    pub(crate) fn contains(&self, peer: &PeerId) -> bool {
        *peer == self.me || self.members.contains_key(peer)
    }

    /// The member whose id starts with `prefix`.
    pub(crate) fn find(&self, prefix: PeerPrefix) -> Option<PeerId> {
        let mut lowest = [0; 32];
        lowest[..prefix.len()].copy_from_slice(&prefix);
        let from = PeerId::from_bytes(lowest);
        let (found, _) = self.members.range(from..).next()?;
        (prefix_of(found.as_bytes()) == prefix).then_some(*found)
    }

    /// Whether a member never uploads.
    pub(crate) fn is_leech(&self, peer: &PeerId) -> bool {
        self.members.get(peer).is_some_and(|known| known.leech)
    }

    /// The zone of `peer`. An unknown peer is assumed to be in this node's zone.
    pub(crate) fn zone_of(&self, peer: &PeerId) -> Zone {
        self.members.get(peer).map_or(self.zone, |known| known.zone)
    }

    /// Whether `peer` is known to be in another zone.
    pub(crate) fn is_far(&self, peer: &PeerId) -> bool {
        self.zone_of(peer) != self.zone
    }

    /// The id and address of `peer`, for sending to other nodes.
    pub(crate) fn peer_ref(&self, peer: PeerId) -> PeerRef {
        PeerRef {
            peer,
            addr: self.members.get(&peer).and_then(|known| known.addr),
        }
    }

    /// The coordinators of a task, best first, by rendezvous hashing.
    ///
    /// Every node computes them from its own view, without communication. When a member leaves, only the tasks that it
    /// coordinated move. Leeches rank last, and `excluded` peers are skipped.
    pub(crate) fn coordinators(
        &self,
        task: &TaskId,
        excluded: impl Fn(&PeerId) -> bool,
    ) -> Vec<PeerId> {
        self.ranked(task, COORDINATOR_RANKS, excluded)
    }

    /// The members that upload, which rank before all others. This node may be one of them.
    pub(crate) fn uploaders(&self) -> impl Iterator<Item = PeerId> + '_ {
        let others = self.members.iter().filter(|(_, known)| !known.leech);
        let others = others.map(|(peer, _)| *peer);
        others.chain((!self.leech).then_some(self.me))
    }

    /// The `count` best ranks of a task.
    pub(crate) fn ranked(
        &self,
        task: &TaskId,
        count: usize,
        excluded: impl Fn(&PeerId) -> bool,
    ) -> Vec<PeerId> {
        let willing = self
            .members
            .iter()
            .map(|(peer, known)| (!known.leech, *peer))
            .chain([(!self.leech, self.me)]);
        best_of(task, willing, count, excluded)
    }
}

/// The `count` best-ranked members for a task: its coordinators and their successors.
///
/// A simulation that gives each node a partial view must include these, so that all nodes agree on the coordinators.
pub fn best_coordinators(
    task: &TaskId,
    members: impl Iterator<Item = PeerId>,
    count: usize,
) -> Vec<PeerId> {
    best_of(task, members.map(|peer| (true, peer)), count, |_| false)
}

fn best_of(
    task: &TaskId,
    willing: impl Iterator<Item = (bool, PeerId)>,
    count: usize,
    excluded: impl Fn(&PeerId) -> bool,
) -> Vec<PeerId> {
    let mut best: Vec<(bool, u64, PeerId)> = Vec::with_capacity(count + 1);
    for (willing, peer) in willing {
        let candidate = (willing, score(task, &peer), peer);
        // Check the score first, so that `excluded` is rarely called.
        let too_bad = best.len() == count && best.last().is_some_and(|worst| *worst >= candidate);
        if too_bad || excluded(&peer) {
            continue;
        }
        best.push(candidate);
        best.sort_unstable_by(|a, b| b.cmp(a));
        best.truncate(count);
    }
    best.into_iter().map(|(_, _, peer)| peer).collect()
}

/// The rendezvous score of a task and a member. It is uniform and the same on every node.
///
/// Both ids are already uniform (hashes and public keys), so cheap mixing is enough. A cryptographic hash over 10,000
/// members would cost milliseconds per task.
#[inline]
pub(crate) fn score(task: &TaskId, peer: &PeerId) -> u64 {
    #[cfg(test)]
    SCORES.set(SCORES.get() + 1);
    let word = |bytes: &[u8; 32], at: usize| {
        let mut word = [0; 8];
        word.copy_from_slice(&bytes[at..at + 8]);
        u64::from_le_bytes(word)
    };
    let (t, p) = (task.as_bytes(), peer.as_bytes());
    let mut mixed =
        word(t, 0) ^ word(p, 0).rotate_left(17) ^ word(p, 8).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    for half in [word(t, 8), word(p, 16)] {
        mixed = (mixed ^ half).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed ^= mixed >> 29;
        mixed = mixed.wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^= mixed >> 32;
    }
    mixed
}

#[cfg(test)]
thread_local! {
    /// How many scores this thread has computed.
    pub(crate) static SCORES: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(seed: u8) -> PeerId {
        PeerId::from_bytes(*blake3::hash(&[seed]).as_bytes())
    }

    fn view(me: u8, others: impl IntoIterator<Item = u8>) -> MemberView {
        let mut view = MemberView::new(peer(me), false, Zone::default());
        for other in others {
            view.members.insert(
                peer(other),
                KnownMember {
                    generation: 1,
                    addr: None,
                    leech: false,
                    zone: Zone::default(),
                },
            );
        }
        view
    }

    #[test]
    fn every_member_computes_the_same_coordinators() {
        let task = TaskId::from_bytes(*blake3::hash(b"task").as_bytes());
        let coordinators = view(0, 1..20).coordinators(&task, |_| false);
        assert_eq!(coordinators.len(), COORDINATOR_RANKS);
        for me in 1..20 {
            assert_eq!(
                view(me, (0..20).filter(|other| *other != me)).coordinators(&task, |_| false),
                coordinators
            );
        }
    }

    #[test]
    fn coordinators_spread_over_the_members() {
        let view = view(0, 1..10);
        let mut first = BTreeMap::<PeerId, u32>::new();
        for seed in 0_u32..1000 {
            let task = TaskId::from_bytes(*blake3::hash(&seed.to_le_bytes()).as_bytes());
            *first
                .entry(view.coordinators(&task, |_| false)[0])
                .or_default() += 1;
        }
        assert_eq!(first.len(), 10);
        assert!(
            first.values().all(|tasks| (50..200).contains(tasks)),
            "{first:?}"
        );
    }

    #[test]
    fn rank_two_succeeds_a_departed_rank_one() {
        let task = TaskId::from_bytes([7; 32]);
        let mut view = view(0, 1..20);
        let coordinators = view.coordinators(&task, |_| false);
        let without_first = view.coordinators(&task, |peer| *peer == coordinators[0]);
        assert_eq!(
            without_first[..2],
            coordinators[1..],
            "shunned, it is as good as gone"
        );
        view.down(&coordinators[0]);
        if coordinators[0] != peer(0) {
            assert_eq!(view.coordinators(&task, |_| false), without_first);
        }
    }
}

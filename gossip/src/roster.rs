//! The live members in order, with an incrementally updated digest.

use std::collections::BTreeMap;

use crate::wire::{Digest, MEMBER_BUCKETS, member_hash};
use crate::{Member, PeerId};

#[derive(Debug)]
pub(crate) struct Roster {
    members: BTreeMap<PeerId, Member>,
    digest: Digest<MEMBER_BUCKETS>,
}

impl Roster {
    pub(crate) fn new() -> Self {
        Self {
            members: BTreeMap::new(),
            digest: [0; MEMBER_BUCKETS],
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.members.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    pub(crate) fn get(&self, peer: &PeerId) -> Option<&Member> {
        self.members.get(peer)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Member> {
        self.members.values()
    }

    /// Inserts a member. Returns true if it replaced an older record.
    pub(crate) fn put(&mut self, member: Member) -> bool {
        let was_known = self.remove(&member.peer);
        self.toggle(&member);
        self.members.insert(member.peer, member);
        was_known
    }

    /// Removes a member. Returns true if it was present.
    pub(crate) fn remove(&mut self, peer: &PeerId) -> bool {
        let Some(member) = self.members.remove(peer) else {
            return false;
        };
        self.toggle(&member);
        true
    }

    /// The digest of the members and of `me`.
    pub(crate) fn digest_with(&self, me: &Member) -> Digest<MEMBER_BUCKETS> {
        let mut digest = self.digest;
        digest[bucket(&me.peer)] ^= member_hash(me);
        digest
    }

    fn toggle(&mut self, member: &Member) {
        self.digest[bucket(&member.peer)] ^= member_hash(member);
    }
}

/// Returns a member's digest bucket. Keys are already uniformly distributed.
pub(crate) fn bucket(peer: &PeerId) -> usize {
    usize::from(peer.as_bytes()[0]) % MEMBER_BUCKETS
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Labels;

    fn member(number: u8, generation: u64) -> Member {
        Member {
            peer: PeerId::from_bytes([number; 32]),
            addrs: vec!["10.0.0.1:1".parse().unwrap()],
            generation,
            labels: Labels::default(),
        }
    }

    #[test]
    fn the_digest_depends_only_on_current_members() {
        let mut one = Roster::new();
        assert!(!one.put(member(1, 1)));
        assert!(!one.put(member(2, 1)));
        assert!(one.put(member(1, 2)));
        assert!(one.remove(&member(2, 1).peer));
        assert!(!one.remove(&member(2, 1).peer));
        let mut other = Roster::new();
        other.put(member(3, 1));
        assert_eq!(
            one.digest_with(&member(3, 1)),
            other.digest_with(&member(1, 2))
        );
        assert_ne!(
            one.digest_with(&member(3, 1)),
            other.digest_with(&member(1, 1))
        );
    }
}

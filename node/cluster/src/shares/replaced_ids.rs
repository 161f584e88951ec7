//! Remembers which share has replaced one of the same content, so that a command can go on waiting for it.

use std::collections::{BTreeSet, VecDeque};

use parking_lot::Mutex;

use crate::entries::share::Share;

/// The limit on remembered renewals. The oldest is dropped.
/// A `share --wait` that began before a dropped renewal fails.
const MAX_RENEWALS: usize = 4096;

/// Pairs of an old id and a new one, the oldest first.
#[derive(Debug, Default)]
pub(super) struct ReplacedShareIds(Mutex<VecDeque<(u32, u32)>>);

impl ReplacedShareIds {
    /// Notes that `new` ends `old`, if it promises all that `old` did.
    pub(super) fn note(&self, old: &Share, new: &Share) {
        if new.follows(old) && new.address == old.address && new.replicas >= old.replicas {
            let mut pairs = self.0.lock();
            if pairs.len() >= MAX_RENEWALS {
                pairs.pop_front();
            }
            pairs.push_back((old.id, new.id));
        }
    }

    /// The ids that a share has had since it had `id`, including that one.
    pub(super) fn ids_since(&self, id: u32) -> BTreeSet<u32> {
        let (mut ids, pairs) = (BTreeSet::from([id]), self.0.lock());
        for (old, new) in &*pairs {
            if ids.contains(old) {
                ids.insert(*new);
            }
        }
        ids
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entries::job::Job;

    #[test]
    fn only_an_equal_promise_renews_a_share() {
        let share = |id, content: u8, replicas| Share {
            id,
            name: Some("team/model".parse().unwrap()),
            address: format!("dfnode://blake3/{content:064}").parse().unwrap(),
            replicas,
            ..*Job::example(1, true, 1, 1).shared().spec.share.unwrap()
        };
        let renewals = ReplacedShareIds::default();
        renewals.note(&share(1, 7, 1), &share(2, 7, 1));
        renewals.note(&share(2, 7, 1), &share(3, 7, 2));
        renewals.note(&share(3, 7, 2), &share(4, 7, 1));
        renewals.note(&share(3, 7, 2), &share(5, 8, 2));
        assert_eq!(renewals.ids_since(1), BTreeSet::from([1, 2, 3]));
        assert_eq!(renewals.ids_since(3), BTreeSet::from([3]));
    }
}

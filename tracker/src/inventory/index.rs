//! A coordinator's index of the inventories that it received.

use std::collections::BTreeSet;
use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

use crate::file::ids::{TaskId, TaskPrefix, prefix_of};
use crate::peers::membership::{MemberView, PeerPrefix};
use crate::protocol::message::MAX_PEERS_NAMED;

/// Maximum number of entries per period. Above it, each new entry evicts another.
const MAX_ENTRIES: usize = 1 << 20;
/// An entry expires after one to two periods unless it is listed again. Holders list their files twice per period.
const PERIOD: Duration = Duration::from_mins(10);

type Entry = (TaskPrefix, PeerPrefix);

/// Maps files to their holders, both by id prefix.
#[derive(Debug, Default)]
pub(crate) struct Index {
    recent: BTreeSet<Entry>,
    /// The entries of the previous period.
    older: BTreeSet<Entry>,
    began: Option<Now>,
    /// How many entries were evicted.
    pub(crate) times_full: u64,
}

impl Index {
    /// Records that `holder` has the whole file, or as much of it as any known node.
    pub(crate) fn note(&mut self, now: Now, holder: &PeerId, file: TaskPrefix) {
        let began = *self.began.get_or_insert(now);
        if now.saturating_since(began) >= PERIOD {
            self.older = std::mem::take(&mut self.recent);
            self.began = Some(now);
        }
        let entry = (file, prefix_of(holder.as_bytes()));
        if self.recent.len() >= MAX_ENTRIES && !self.recent.contains(&entry) {
            self.times_full += 1;
            // Ids are hashes, so evicting the next entry amounts to random eviction.
            let next = self.recent.range(entry..).next();
            if let Some(other) = next.or_else(|| self.recent.first()).copied() {
                self.recent.remove(&other);
            }
        }
        self.recent.insert(entry);
    }

    /// Records that `holder` no longer has the whole file.
    pub(crate) fn forget(&mut self, holder: &PeerId, file: TaskPrefix) {
        let entry = (file, prefix_of(holder.as_bytes()));
        self.recent.remove(&entry);
        self.older.remove(&entry);
    }

    /// Forgets all holders of a file that was removed from the cluster.
    pub(crate) fn forget_file(&mut self, task: &TaskId) {
        for known in [&mut self.recent, &mut self.older] {
            let entries: Vec<Entry> = known.range(entries_of(task)).copied().collect();
            for entry in entries {
                known.remove(&entry);
            }
        }
    }

    /// Some of the members that hold a file.
    pub(crate) fn holders(&self, task: &TaskId, view: &MemberView) -> Vec<PeerId> {
        let entries = [&self.recent, &self.older].map(|known| known.range(entries_of(task)));
        let found = entries.into_iter().flatten();
        let me = |prefix| Some(view.me()).filter(|me| prefix_of(me.as_bytes()) == prefix);
        let mut holders: Vec<PeerId> = found
            .filter_map(|(_, holder)| view.find(*holder).or_else(|| me(*holder)))
            .take(2 * MAX_PEERS_NAMED)
            .collect();
        holders.sort_unstable();
        holders.dedup();
        holders.truncate(MAX_PEERS_NAMED);
        holders
    }
}

/// The key range of a file's entries.
fn entries_of(task: &TaskId) -> std::ops::RangeInclusive<Entry> {
    let file = task.prefix();
    (file, PeerPrefix::default())..=(file, [u8::MAX; 8])
}

#[cfg(test)]
mod tests {
    use dfnode_gossip::{Labels, Member, Zone};

    use super::*;

    const NOW: Now = Now::from_micros(1_000_000);

    fn peer(number: u8) -> PeerId {
        PeerId::from_bytes([number; 32])
    }

    fn task(number: u32) -> TaskId {
        TaskId::from_bytes(*blake3::hash(&number.to_le_bytes()).as_bytes())
    }

    fn view(members: u8) -> MemberView {
        let mut view = MemberView::new(peer(0), false, Zone::default());
        for number in 1..members {
            view.up(&Member {
                peer: peer(number),
                addrs: Vec::new(),
                generation: 1,
                labels: Labels::default(),
            });
        }
        view
    }

    #[test]
    fn only_members_that_hold_a_file_are_named() {
        let (mut index, view) = (Index::default(), view(4));
        for holder in [1, 2, 77] {
            index.note(NOW, &peer(holder), task(1).prefix());
        }
        index.note(NOW, &peer(3), task(2).prefix());
        assert_eq!(index.holders(&task(1), &view), [peer(1), peer(2)]);
        index.forget(&peer(1), task(1).prefix());
        assert_eq!(index.holders(&task(1), &view), [peer(2)]);
        index.forget_file(&task(1));
        assert_eq!(index.holders(&task(1), &view), []);
        assert_eq!(index.holders(&task(2), &view), [peer(3)]);
    }

    #[test]
    fn an_entry_that_is_not_repeated_is_forgotten() {
        let (mut index, view) = (Index::default(), view(4));
        index.note(NOW, &peer(1), task(1).prefix());
        index.note(NOW + PERIOD, &peer(2), task(2).prefix());
        assert_eq!(index.holders(&task(1), &view), [peer(1)], "one period old");
        index.note(NOW + 2 * PERIOD, &peer(2), task(2).prefix());
        assert_eq!(index.holders(&task(1), &view), []);
        assert_eq!(index.holders(&task(2), &view), [peer(2)]);
    }

    #[test]
    fn a_full_index_makes_way_for_new_entries() {
        let (mut index, view) = (Index::default(), view(4));
        for number in 0..=u32::try_from(MAX_ENTRIES).expect("a million") {
            index.note(NOW, &peer(1), task(number).prefix());
            assert!(index.recent.len() <= MAX_ENTRIES);
        }
        assert_eq!(index.times_full, 1);
        let newest = task(u32::try_from(MAX_ENTRIES).expect("a million"));
        assert_eq!(index.holders(&newest, &view), [peer(1)]);
    }
}

//! The broadcast queue decides which items are relayed, how often, and in which order.
//!
//! As in memberlist, each node passes each item on a number of times that grows with the logarithm of the cluster's
//! size. foca has such a queue too, but it is unbounded, and membership updates crowd it out of the packets.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;

use crate::slots::Key;

/// Queue length at which other nodes' claims are no longer relayed. Push/pulls carry them instead.
pub const MAX_BACKLOG: usize = 512;
/// Hard limit of the queue. The headroom is for removals, lengths, accusations and our own writes.
const MAX_BACKLOG_URGENT: usize = 2 * MAX_BACKLOG;

#[derive(Debug)]
struct QueuedItem {
    item: Bytes,
    left: u8,
    number: u64,
    urgent: bool,
}

/// Items waiting to be gossiped.
#[derive(Debug, Default)]
pub(crate) struct BroadcastQueue {
    rumors: BTreeMap<Key, QueuedItem>,
    added: u64,
}

impl BroadcastQueue {
    pub(crate) fn len(&self) -> usize {
        self.rumors.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rumors.is_empty()
    }

    pub(crate) fn clear(&mut self) {
        self.rumors.clear();
    }

    /// Queues an item to be sent `times` times, replacing any queued item for the same slot.
    pub(crate) fn add(&mut self, key: Key, item: Bytes, times: u8, urgent: bool) {
        let room = if urgent {
            MAX_BACKLOG_URGENT
        } else {
            MAX_BACKLOG
        };
        self.rumors.remove(&key);
        if self.rumors.len() < room {
            let number = self.added;
            self.added += 1;
            self.rumors.insert(
                key,
                QueuedItem {
                    item,
                    left: times,
                    number,
                    urgent,
                },
            );
        }
    }

    /// Drops the queued item for this slot.
    pub(crate) fn cancel(&mut self, key: &Key) {
        self.rumors.remove(key);
    }

    /// The items for one packet of `room` bytes: urgent ones first, then those that were sent least
    /// often, then the newest.
    pub(crate) fn fill(&mut self, room: usize) -> Vec<u8> {
        let mut order: Vec<_> = self
            .rumors
            .iter_mut()
            .map(|(key, rumor)| {
                (
                    (
                        Reverse(rumor.urgent),
                        Reverse(rumor.left),
                        Reverse(rumor.number),
                    ),
                    key,
                    rumor,
                )
            })
            .collect();
        order.sort_unstable_by_key(|(rank, ..)| *rank);
        let mut packet = Vec::with_capacity(room);
        let mut done = Vec::new();
        for (_, key, rumor) in order {
            if packet.len() + rumor.item.len() > room {
                continue;
            }
            packet.extend(&rumor.item);
            rumor.left = rumor.left.saturating_sub(1);
            if rumor.left == 0 {
                done.push(*key);
            }
        }
        for key in done {
            self.rumors.remove(&key);
        }
        packet
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{KindCode, Unsigned};
    use crate::{EventKind, PeerId, Subject};

    fn key(number: u8) -> Key {
        Key::of(&Unsigned {
            origin: PeerId::from_bytes([number; 32]),
            subject: Subject::from_bytes([0; 32]),
            kind: KindCode::from(EventKind::Progress),
            clock: 0,
            content: None,
        })
    }

    fn item(byte: u8) -> Bytes {
        Bytes::from(vec![byte; 100])
    }

    #[test]
    fn items_are_sent_the_requested_number_of_times() {
        let mut broadcasts = BroadcastQueue::default();
        broadcasts.add(key(1), item(1), 3, false);
        for _ in 0..3 {
            assert_eq!(broadcasts.fill(1000), item(1));
        }
        assert!(broadcasts.is_empty());
        assert!(broadcasts.fill(1000).is_empty());
    }

    #[test]
    fn a_newer_write_replaces_the_one_that_waits() {
        let mut broadcasts = BroadcastQueue::default();
        broadcasts.add(key(1), item(1), 3, false);
        broadcasts.add(key(1), item(2), 3, false);
        assert_eq!(broadcasts.fill(1000), item(2));
    }

    #[test]
    fn urgent_items_go_first_then_the_least_sent() {
        let mut broadcasts = BroadcastQueue::default();
        broadcasts.add(key(1), item(1), 3, false);
        assert_eq!(broadcasts.fill(100), item(1));
        broadcasts.add(key(2), item(2), 3, false);
        broadcasts.add(key(3), item(3), 1, true);
        assert_eq!(broadcasts.fill(100), item(3));
        assert_eq!(broadcasts.fill(100), item(2));
        assert_eq!(broadcasts.fill(250).len(), 200);
    }

    #[test]
    fn a_full_backlog_takes_only_what_is_urgent() {
        let mut broadcasts = BroadcastQueue::default();
        for number in 0..MAX_BACKLOG {
            let mut wide = key(0);
            wide.subject =
                Subject::from_bytes(std::array::from_fn(|at| number.to_le_bytes()[at % 8]));
            broadcasts.add(wide, item(0), 1, false);
        }
        broadcasts.add(key(1), item(1), 1, false);
        assert_eq!(broadcasts.rumors.len(), MAX_BACKLOG);
        broadcasts.add(key(2), item(2), 1, true);
        assert_eq!(broadcasts.fill(100), item(2));
    }

    #[test]
    fn oversized_items_do_not_block_smaller_ones() {
        let mut broadcasts = BroadcastQueue::default();
        broadcasts.add(key(1), Bytes::from(vec![1; 90]), 4, false);
        broadcasts.add(key(2), item(2), 4, false);
        assert_eq!(broadcasts.fill(99).len(), 90);
    }
}

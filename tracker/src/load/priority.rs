//! Priorities: a download for which nobody waits yields to all others.
//!
//! A node counts the *hops* to the nearest caller that waits for a task: 0 if it has one, otherwise one more than the
//! least of its downloading neighbours. A waiting caller thus brings everybody who may supply it into the foreground.
//! When it leaves, the counts rise to [`NOBODY_WAITS`].
//!
//! The swarm returns to the background within a second. A preheat's callers do not count as waiting.
//!
//! A node with hops sends `Priority` before each `Hello` and `Register`, and repeats `Hello` when they change. Without
//! it, as from a released node, the sender counts as waiting. An upload has the class of its receiver.
//!
//! - **Slots.** Each class has its own, so the foreground never waits for a slot.
//! - **Links.** During a foreground transfer and for half a second after it, the background *yields* in that direction:
//!   one transfer at a time, at a fortieth of the best rate that the node has measured, and at least 64 KiB/s. A
//!   download that yields reports a stall only after `BACKGROUND_PATIENCE`. Otherwise the background runs at full
//!   speed.
//! - **The source.** A host's background reads share the same rate while it downloads or reads in the foreground. A
//!   coordinator leases to a background registrant only if no foreground one can read the whole file.
//!
//! # Limits
//!
//! - A read does not yield to other hosts' reads of the same source, because no node knows of them. Nor does a transfer
//!   yield to others on a zone's trunk, to direct downloads, or to requests that the proxy passes through.
//! - The background yields even to a foreground that leaves most of the link unused.
//! - A response that cannot be resumed does not yield, nor does a small file outside a session.
//! - A released node serves and leases to both classes alike.

use std::collections::{BTreeMap, BTreeSet};

use dfnode_gossip::PeerId;
use serde::{Deserialize, Serialize};

use crate::file::ids::TaskId;

/// From this many hops on, a download is background. Two nodes of a swarm of 10,000 are about five hops apart.
pub(crate) const NOBODY_WAITS: u8 = 8;
/// Maximum number of priorities that await their message. Only a lost message leaves one behind.
const MAX_PENDING: usize = 1024;

/// Precedes each `Hello` and `Register` of a node that has only background callers for the task. Without it, the node
/// counts as having a caller that waits. See [`LocalTracker::priority`](crate::LocalTracker::priority).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Priority {
    pub(crate) task: TaskId,
    pub(crate) precedes_hello: bool,
    /// The hops to the nearest caller that waits.
    pub(crate) hops: u8,
}

impl Priority {
    /// Whether it belongs to a session message, and so is valid only on a link.
    pub const fn needs_link(&self) -> bool {
        self.precedes_hello
    }
}

/// Whether anybody waits for a transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PriorityClass {
    Foreground,
    Background,
}

impl PriorityClass {
    pub(crate) const fn at(hops: u8) -> Self {
        if hops < NOBODY_WAITS {
            Self::Foreground
        } else {
            Self::Background
        }
    }
}

/// The priorities of local callers, and those that peers have just sent.
#[derive(Debug, Default)]
pub(crate) struct Priorities {
    /// The tasks whose local callers are all background.
    pub(crate) background: BTreeSet<TaskId>,
    /// The priorities that await their message. The key is the sender and `precedes_hello`, because a `Register` may
    /// overtake the messages of a link.
    pending: BTreeMap<(PeerId, bool), Priority>,
}

impl Priorities {
    /// Keeps a priority for the sender's next `Hello` or `Register`.
    pub(crate) fn note(&mut self, from: PeerId, priority: Priority) {
        if self.pending.len() >= MAX_PENDING {
            self.pending.retain(|(_, is_on_link), _| *is_on_link);
        }
        if self.pending.len() < MAX_PENDING {
            self.pending
                .insert((from, priority.precedes_hello), priority);
        }
    }

    /// The hops that preceded a `Hello`.
    pub(crate) fn take_for_hello(&mut self, from: PeerId, task: &TaskId) -> u8 {
        self.take((from, true), task)
    }

    /// Whether the sender of a `Register` has only background callers.
    pub(crate) fn take_for_register(&mut self, from: PeerId, task: &TaskId) -> bool {
        self.take((from, false), task) > 0
    }

    /// Drops the priority of a `Hello` that is refused, or lost with its link.
    pub(crate) fn lose(&mut self, peer: PeerId) {
        self.pending.remove(&(peer, true));
    }

    fn take(&mut self, key: (PeerId, bool), task: &TaskId) -> u8 {
        let priority = self.pending.remove(&key).filter(|it| it.task == *task);
        priority.map_or(0, |priority| priority.hops)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TASK: TaskId = TaskId::from_bytes([7; 32]);
    const PEER: PeerId = PeerId::from_bytes([1; 32]);

    const fn priority(precedes_hello: bool) -> Priority {
        Priority {
            task: TASK,
            precedes_hello,
            hops: 3,
        }
    }

    #[test]
    fn a_priority_counts_for_one_message() {
        let mut priorities = Priorities::default();
        priorities.note(PEER, priority(true));
        assert!(!priorities.take_for_register(PEER, &TASK));
        assert_eq!(priorities.take_for_hello(PEER, &TASK), 3);
        assert_eq!(priorities.take_for_hello(PEER, &TASK), 0);
        priorities.note(PEER, priority(false));
        assert!(!priorities.take_for_register(PEER, &TaskId::from_bytes([8; 32])));
    }

    #[test]
    fn forged_packets_displace_no_priority_of_links() {
        let mut priorities = Priorities::default();
        priorities.note(PEER, priority(true));
        for number in 0..3 * MAX_PENDING {
            let forged = PeerId::from_bytes(*blake3::hash(&number.to_le_bytes()).as_bytes());
            priorities.note(forged, priority(false));
            assert!(priorities.pending.len() <= MAX_PENDING);
        }
        assert_eq!(priorities.take_for_hello(PEER, &TASK), 3);
    }
}

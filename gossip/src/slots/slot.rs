//! One slot, its key and its rank.

use std::time::Duration;

use bytes::Bytes;

use crate::slots::Change;
use crate::wire::{EVENT_BUCKETS, Item, KindCode, Unsigned, short_hash};
use crate::{Event, EventKind, Now, PeerId, Subject};

/// Identifies a slot. The ordering keeps the slots of one subject adjacent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    pub(crate) subject: Subject,
    pub(crate) origin: PeerId,
    pub(crate) kind: KindCode,
}

impl Key {
    pub(crate) fn of(event: &Unsigned) -> Self {
        Self {
            subject: event.subject,
            origin: event.origin,
            kind: event.kind,
        }
    }

    pub(super) fn first_about(subject: Subject) -> Self {
        Self {
            subject,
            origin: PeerId::from_bytes([0; 32]),
            kind: KindCode::FIRST,
        }
    }

    /// Returns the slot's digest bucket. Subject and origin are already uniformly distributed.
    pub(super) fn bucket(&self) -> usize {
        let mixed = self.subject.as_bytes()[31] ^ self.origin.as_bytes()[31];
        usize::from(mixed) % EVENT_BUCKETS
    }
}

/// Retention priority in a full store, lowest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum RetentionPriority {
    /// A tombstone: without it a node that missed the withdrawal may resurrect the slot.
    Withdrawn,
    Filled,
    /// A card: it is older than its origin's announcements, and without it the member takes part in no job.
    Card,
    /// A removal: without it removed tasks come back.
    Removal,
}

/// Eviction order: the lowest rank is evicted first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct EvictionRank {
    priority: RetentionPriority,
    clock: u64,
    key: Key,
}

impl EvictionRank {
    pub(super) fn new(key: &Key, slot: &Slot) -> Self {
        Self {
            priority: slot.priority,
            clock: slot.clock,
            key: *key,
        }
    }

    pub(super) fn key(&self) -> &Key {
        &self.key
    }

    pub(super) fn is_withdrawn(&self) -> bool {
        self.priority == RetentionPriority::Withdrawn
    }
}

/// A slot's content. There can be many slots, so `raw` and `event` share one buffer.
#[derive(Debug)]
pub(super) struct Slot {
    /// The item as received.
    pub(super) raw: Bytes,
    pub(super) clock: u64,
    priority: RetentionPriority,
    /// The item as an event, unless it was withdrawn or is of a kind that we do not know.
    pub(super) event: Option<Event>,
    pub(super) hash: u32,
    /// When a tombstone expires.
    pub(super) forget: Option<Now>,
    learnt: Now,
    /// The item's age when it was received.
    aged: Duration,
}

impl Slot {
    pub(super) fn new(item: Item, now: Now, aged: Duration, forget: Option<Now>) -> Self {
        let priority = if is_removal(&item.event) {
            RetentionPriority::Removal
        } else if item.event.content.is_none() {
            RetentionPriority::Withdrawn
        } else if item.event.kind == KindCode::CARD {
            RetentionPriority::Card
        } else {
            RetentionPriority::Filled
        };
        Self {
            hash: short_hash(&item.raw),
            clock: item.event.clock,
            priority,
            raw: item.raw,
            event: item.event.into_event(),
            forget,
            learnt: now,
            aged,
        }
    }

    pub(super) fn age(&self, now: Now) -> Duration {
        self.aged.saturating_add(now - self.learnt)
    }

    pub(super) fn is_beaten_by(&self, item: &Item) -> bool {
        (item.event.clock, &item.raw) > (self.clock, &self.raw)
    }

    pub(super) fn is_filled(&self) -> bool {
        self.priority != RetentionPriority::Withdrawn
    }

    /// Whether this slot removes its subject. Such a slot outlives its origin.
    pub(super) fn is_removal(&self) -> bool {
        self.priority == RetentionPriority::Removal
    }

    /// The change to report when this slot's content is dropped.
    pub(super) fn emptied(&self, key: Key) -> Option<Change> {
        let kind = self.event.as_ref()?.kind;
        Some(Change::Emptied { key, kind })
    }
}

/// Whether the write is kept for a time rather than for as long as its origin lives.
pub(super) fn is_tombstone(write: &Unsigned) -> bool {
    write.content.is_none() || is_removal(write)
}

/// Whether the write removes its subject. Such a write outlives its origin.
pub(super) fn is_removal(write: &Unsigned) -> bool {
    write.kind.known() == Some(EventKind::FileRemove) && write.content.is_some()
}

/// Whether events of this kind must be republished or withdrawn after their origin restarts.
///
/// A restarted node has forgotten its claims and accusations, which would otherwise last as long as it runs. Removals
/// stay valid regardless of their origin.
pub(crate) fn expires_on_restart(kind: KindCode) -> bool {
    is_claim(kind) || kind.known() == Some(EventKind::Isolate)
}

/// Whether a removal of the subject ends slots of this kind.
pub(super) fn is_claim(kind: KindCode) -> bool {
    match kind.known() {
        Some(
            EventKind::DownloadStart | EventKind::Progress | EventKind::Length | EventKind::Recover,
        ) => true,
        Some(EventKind::FileRemove | EventKind::Isolate) | None => false,
    }
}

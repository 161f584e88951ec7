//! Schedules push/pulls and chooses their partner.
//!
//! A node joins with a push/pull, not an announce. Only the acceptor gossips what it learns. A joiner with over ten
//! addresses first requests their state hashes, 320 a second, and dials those that respond, because most may be dead.
//!
//! Push/pulls follow the join after 2, 4, 8 … 60 s, times ⌈log2 N⌉ − 4 above 32 nodes, and after 5 s if one found news.
//! When 1,000 nodes join through one member within 10 s, all know each other 7 s later.

use std::time::Duration;

use rand::RngExt;

use crate::{Now, PeerId};

/// The intervals while no other member is alive, and until the first push/pull succeeded.
const ALONE_PERIOD: Duration = Duration::from_secs(10);
const UNSYNCED_PERIOD: Duration = Duration::from_secs(2);
/// The first pause between push/pulls; each is twice as long as the one before, up to the full
/// period. While many join at once, the first partners know little more than we do.
const FIRST_PAUSE: Duration = Duration::from_secs(2);
/// The pause after a push/pull that delivered updates missed by gossip.
const PAUSE_AFTER_NEWS: Duration = Duration::from_secs(5);
/// The pause after a truncated message.
const CONTINUE: Duration = Duration::from_secs(1);
/// Up to this cluster size, the configured period applies unscaled.
const FULL_PACE_SIZE: usize = 32;

#[derive(Debug)]
pub(super) struct SyncSchedule {
    next: Now,
    pause: Duration,
    synced: bool,
    partner: Option<PeerId>,
    contact: Option<PeerId>,
}

/// Inputs to the schedule.
#[derive(Clone, Copy, Debug)]
pub(super) struct ScheduleInputs {
    /// Members alive, ourselves included.
    pub(super) size: usize,
    pub(super) period: Duration,
}

impl SyncSchedule {
    pub(super) fn new(now: Now) -> Self {
        Self {
            next: now + ALONE_PERIOD,
            pause: FIRST_PAUSE,
            synced: false,
            partner: None,
            contact: None,
        }
    }

    pub(super) fn synced(&self) -> bool {
        self.synced
    }

    pub(super) fn next(&self) -> Now {
        self.next
    }

    /// Brings the first push/pull forward once a member is known.
    pub(super) fn member_up(&mut self, now: Now) {
        if !self.synced {
            self.next = self.next.min(now + UNSYNCED_PERIOD);
        }
    }

    /// Records the sender of the message being processed.
    pub(super) fn in_contact_with(&mut self, peer: PeerId) {
        self.contact = Some(peer);
    }

    /// Schedules a push/pull immediately.
    pub(super) fn ask(&mut self, now: Now) {
        self.next = self.next.min(now);
    }

    /// Schedules an immediate push/pull with the peer that reported us dead.
    pub(super) fn rejoined(&mut self, now: Now) {
        self.next = now;
        self.partner = self.contact;
    }

    /// Records a completed push/pull with `peer`. `more` means that it was truncated, `news` that it delivered updates
    /// missed by gossip. A truncated exchange is continued early only if it made progress.
    pub(super) fn done(&mut self, now: Now, peer: PeerId, more: bool, news: bool) {
        if more && news {
            self.next = self.next.min(now + CONTINUE);
            self.partner = Some(peer);
        } else if !self.synced {
            self.next = now + FIRST_PAUSE;
        } else if news {
            self.pause = self.pause.min(PAUSE_AFTER_NEWS);
            self.next = self.next.min(now + self.pause);
        }
        self.synced = true;
    }

    /// Returns whether a push/pull is due, and if so schedules the next one.
    pub(super) fn take_due(
        &mut self,
        now: Now,
        inputs: ScheduleInputs,
        rng: &mut impl RngExt,
    ) -> bool {
        if now < self.next {
            return false;
        }
        let period = if inputs.size <= 1 {
            ALONE_PERIOD
        } else if self.synced {
            let full = inputs.period * stretch(inputs.size);
            self.pause = (self.pause * 2).min(full);
            self.pause
        } else {
            UNSYNCED_PERIOD
        };
        // Jitter keeps nodes that started together from running in lockstep.
        self.next = now + period.mul_f64(rng.random_range(0.75..1.25));
        true
    }

    /// Takes the preferred partner, if any.
    pub(super) fn take_partner(&mut self) -> Option<PeerId> {
        self.partner.take()
    }
}

/// The period's multiplier for a cluster of `size`. Push/pulls cost more in a large cluster but are no more urgent.
fn stretch(size: usize) -> u32 {
    if size <= FULL_PACE_SIZE {
        return 1;
    }
    let doublings = (size - 1).ilog2() + 1;
    doublings - FULL_PACE_SIZE.ilog2() + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn big_clusters_go_slower() {
        let expected = [
            (1, 1),
            (32, 1),
            (33, 2),
            (64, 2),
            (65, 3),
            (1000, 6),
            (10_000, 10),
        ];
        for (size, factor) in expected {
            assert_eq!(stretch(size), factor, "at size {size}");
        }
    }
}

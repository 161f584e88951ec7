//! The cluster's one budget for gossip events.
//!
//! Every member hears every event, so each keeps the same account without a message. An event costs a *unit* for each digit
//! of the cluster's size, because gossip repeats it that much more often. The units add up to a *level*, which sinks by one
//! every `UNIT_PERIOD`. While it is below `QUIET_UNITS`, anything may be published. Above that, a download needs a *weight*
//! that doubles with every further `UNITS_PER_DOUBLING`, so that the largest and most wanted ones go on.

use std::time::Duration;

use dfnode_gossip::Now;

use crate::file::ids::TaskId;

/// The shortest file that is announced.
pub(crate) const MIN_ANNOUNCED_BYTES: u64 = 16 << 20;
/// The lasting rate. With its event's later withdrawal, a unit costs each member a little over a kilobyte.
const UNIT_PERIOD: Duration = Duration::from_millis(375);
const QUIET_UNITS: u32 = 72;
const UNITS_PER_DOUBLING: u32 = 12;
/// The level rises no further, so that a burst, such as after a partition, silences the cluster only for minutes.
const MAX_UNITS: u32 = 768;

#[derive(Debug, Default)]
pub(super) struct Budget {
    /// When the level is zero again.
    empty_at: Now,
}

impl Budget {
    /// Counts an event that this node has heard or published, beside so many other members.
    pub(super) fn charge(&mut self, now: Now, others: usize) {
        let units = (others + 1).ilog10() + 1;
        let level = (self.empty_at.saturating_since(now) + UNIT_PERIOD * units)
            .min(UNIT_PERIOD * MAX_UNITS);
        self.empty_at = now + level;
    }

    /// Whether a download of this weight, which is its bytes times the hosts that share it, may publish.
    pub(super) fn allows(&self, now: Now, task: &TaskId, weight: u64) -> bool {
        let level = self.empty_at.saturating_since(now);
        let excess = level.saturating_sub(UNIT_PERIOD * QUIET_UNITS).as_millis();
        let doubling = (UNIT_PERIOD * UNITS_PER_DOUBLING).as_millis();
        let doublings = (weight / MIN_ANNOUNCED_BYTES).max(1).ilog2();
        // Downloads of equal weight must not all pass at the same level.
        let luck = doubling * u128::from(task.as_bytes()[0]) / 256;
        excess <= doubling * u128::from(doublings) + luck
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_cluster_publishes_only_heavy_downloads() {
        let (mut budget, now) = (Budget::default(), Now::from_micros(0));
        let task = TaskId::from_bytes([0; 32]);
        let passing = |budget: &Budget, now| {
            [1, 2, 64].map(|it| budget.allows(now, &task, it * MIN_ANNOUNCED_BYTES))
        };
        (0..QUIET_UNITS).for_each(|_| budget.charge(now, 1));
        assert_eq!(passing(&budget, now), [true; 3]);
        (0..2 * UNITS_PER_DOUBLING).for_each(|_| budget.charge(now, 1));
        assert_eq!(passing(&budget, now), [false, false, true]);
        (0..100_000).for_each(|_| budget.charge(now, 1));
        assert_eq!(passing(&budget, now), [false; 3]);
        assert_eq!(passing(&budget, now + Duration::from_mins(6)), [true; 3]);
    }
}

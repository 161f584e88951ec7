//! The one judge of *back-to-source reads*: reads of the source, without a lease, because the cluster seems slow.
//!
//! A task that acts alone, is cut off or races its peers asks here, and so do the node's streams and the proxy's failover.
//! Each of them sees one file. Only the host as a whole can tell that it is itself the bottleneck, where the source would
//! only add to its load. All back-to-source reads share one budget, so that a moment's trouble costs a few reads and not one for each
//! open file.
//!
//! A source that has lately [lost against other zones](crate::back_to_source::zone_routes) gets no back-to-source read while the host receives about as much,
//! and the file gains blocks.

use std::time::Duration;

use dfnode_gossip::Now;

use crate::back_to_source::races::bytes_in;
use crate::load::timeout_multiplier::TimeoutMultiplier;

/// The budget is renewed after this time. It doubles if it was used up, so a host that is really cut off soon reads at
/// the speed of the source.
const BUDGET_PERIOD: Duration = Duration::from_secs(1);
const FIRST_BUDGET: u32 = 8;
/// The budget starts over after this long without a back-to-source read.
const BUDGET_TTL: Duration = Duration::from_secs(10);
/// The cluster still serves a calm host that has got a block within this time.
const RECEIVING_TIME: Duration = Duration::from_secs(1);
/// No overload makes a stalled file wait longer.
const MAX_STALL: Duration = Duration::from_mins(1);
/// Timers are this late even on an idle host.
const USUAL_LATENESS: Duration = Duration::from_millis(2);
/// A longer delay is a pause of the process, and says nothing more about its load.
const MAX_LATENESS: Duration = Duration::from_millis(200);
/// The processors limit a host's rate if it receives this many bytes in the time by which its timers are late.
const OVERLOAD_BYTES: u64 = 32 * 1024;

/// Why the source is to be read without a lease.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BackToSourceReason {
    /// To find out whether the source is faster.
    Trial {
        /// The bytes per second that the peers deliver.
        rate: u64,
    },
    /// Nothing has come.
    Stall {
        /// For how long.
        waited: Duration,
        /// How long a calm host would wait.
        patience: Duration,
    },
}

impl BackToSourceReason {
    /// Whether nothing excuses a further wait.
    pub(crate) fn is_overdue(self) -> bool {
        matches!(self, Self::Stall { waited, .. } if waited >= MAX_STALL)
    }
}

#[derive(Debug, Default)]
pub(crate) struct BackToSourceBudget {
    /// The moving average of the time by which timers are late.
    lateness: Duration,
    /// When a block of any file last arrived.
    received: Option<Now>,
    renewed: Now,
    budget: u32,
    spent: u32,
}

impl BackToSourceBudget {
    pub(crate) fn note_lateness(&mut self, late: Duration) {
        self.lateness = (self.lateness * 31 + late.min(MAX_LATENESS)) / 32;
    }

    /// How long the host usually waits for a processor. Its measurements may be off by as much.
    pub(crate) const fn lateness(&self) -> Duration {
        self.lateness.saturating_sub(USUAL_LATENESS)
    }

    pub(crate) const fn note_block(&mut self, now: Now) {
        self.received = Some(now);
    }

    /// Whether the source may do better than waiting.
    pub(crate) fn may_help(
        &self,
        now: Now,
        multiplier: TimeoutMultiplier,
        back_to_source: BackToSourceReason,
    ) -> bool {
        match back_to_source {
            BackToSourceReason::Trial { rate } => bytes_in(self.lateness(), rate) < OVERLOAD_BYTES,
            BackToSourceReason::Stall { waited, patience } => {
                let is_recent = |at: Now| now - at < multiplier.timeout(RECEIVING_TIME);
                let waits_its_turn = !multiplier.is_calm() && self.received.is_some_and(is_recent);
                back_to_source.is_overdue()
                    || !waits_its_turn && waited >= multiplier.timeout(patience)
            }
        }
    }

    /// Takes one read from the budget if that may help.
    pub(crate) fn allow(
        &mut self,
        now: Now,
        multiplier: TimeoutMultiplier,
        back_to_source: BackToSourceReason,
    ) -> bool {
        if !self.may_help(now, multiplier, back_to_source) {
            return false;
        }
        let age = now - self.renewed;
        if age >= BUDGET_TTL || self.budget == 0 {
            (self.renewed, self.spent, self.budget) = (now, 0, FIRST_BUDGET);
        } else if age >= BUDGET_PERIOD {
            if self.spent == self.budget {
                self.budget = self.budget.saturating_mul(2);
            }
            (self.renewed, self.spent) = (now, 0);
        }
        let has_budget = self.spent < self.budget;
        self.spent += u32::from(has_budget);
        has_budget
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(second: u64) -> Now {
        Now::from_micros(second * 1_000_000)
    }

    const fn stall(seconds: u64) -> BackToSourceReason {
        BackToSourceReason::Stall {
            waited: Duration::from_secs(seconds),
            patience: Duration::from_secs(6),
        }
    }

    #[test]
    fn late_timers_explain_only_a_high_rate() {
        let mut back_to_source = BackToSourceBudget::default();
        let helps = |it: &BackToSourceBudget, rate| {
            it.may_help(
                at(0),
                TimeoutMultiplier::CALM,
                BackToSourceReason::Trial { rate },
            )
        };
        assert!(helps(&back_to_source, 1_000_000_000));
        for _ in 0..100 {
            back_to_source.note_lateness(Duration::from_millis(10));
        }
        assert!(!helps(&back_to_source, 10_000_000));
        assert!(helps(&back_to_source, 1_000_000));
    }

    #[test]
    fn a_host_that_is_behind_waits_longer() {
        let behind = TimeoutMultiplier::at(Duration::from_millis(150));
        let cases = [
            (TimeoutMultiplier::CALM, true),
            (behind, false),
            (behind, true),
        ];
        let waits = cases.map(|(multiplier, receives)| {
            let mut back_to_source = BackToSourceBudget::default();
            (0..100).find(|second| {
                if receives {
                    back_to_source.note_block(at(*second));
                }
                back_to_source.allow(at(*second), multiplier, stall(*second))
            })
        });
        assert_eq!(waits, [6, 18, 60].map(Some));
    }

    #[test]
    fn the_budget_grows_only_while_it_is_needed() {
        let mut back_to_source = BackToSourceBudget::default();
        let allowed = [1, 2, 3, 20].map(|second| {
            let tries = (0..100)
                .filter(|_| back_to_source.allow(at(second), TimeoutMultiplier::CALM, stall(6)));
            tries.count()
        });
        assert_eq!(allowed, [8, 16, 32, 8]);
    }
}

//! Judges a [race against other zones](super::zone_race) step by step, from what the host receives.

use std::time::Duration;

use dfnode_gossip::{Now, Zone};

/// A trial wins if the host then receives this many times as much, and most of that from the source.
pub(super) const TIMES_FASTER: u64 = 2;
/// A trial is judged after this long, or two response times if they are longer. TCP's slow start doubles a rate in one.
const TRIAL_STEP: Duration = Duration::from_millis(200);
/// A read that is too slow goes on while its rate grows to this percentage with each step.
const GROWING_PERCENT: u64 = 150;
/// A source that has won is judged again at this period.
const WINNER_STEP: Duration = Duration::from_secs(1);
/// It keeps its win while the host receives this percentage of the rate that it has beaten.
const KEEPING_PERCENT: u64 = 125;

/// The host's counts of bytes at one moment.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sample {
    pub(super) at: Now,
    /// Those of all races, and all others.
    pub(super) raced_bytes: u64,
    pub(super) other_bytes: u64,
    /// Those of this task: of its race, or else of its peers.
    pub(super) task_bytes: u64,
}

/// How the source stands in a race.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RaceStage {
    Trial,
    Won,
    Lost,
}

/// One read of the source against other zones.
#[derive(Debug)]
pub(super) struct ZoneRace {
    pub(super) zones: Vec<Zone>,
    /// The bytes per second that they have delivered.
    pub(super) rate: u64,
    pub(super) stage: RaceStage,
    /// The length of the read, and the bytes of the whole blocks that have come.
    pub(super) length: u64,
    pub(super) done_bytes: u64,
    /// The beginning of the running step, and the read's rate in the last one.
    step: Option<Sample>,
    last_rate: u64,
}

pub(super) fn rate_of(bytes: u64, took: Duration) -> u64 {
    u64::try_from(u128::from(bytes) * 1_000_000 / took.as_micros().max(1)).unwrap_or(u64::MAX)
}

impl ZoneRace {
    pub(super) const fn new(zones: Vec<Zone>, rate: u64, stage: RaceStage) -> Self {
        Self {
            zones,
            rate,
            stage,
            length: 0,
            done_bytes: 0,
            step: None,
            last_rate: 0,
        }
    }

    /// Ends a step if that is due, or if a trial `is_done`. Returns the stage that follows.
    pub(super) fn judge(
        &mut self,
        now: Sample,
        asked: Now,
        responded: Now,
        is_done: bool,
    ) -> RaceStage {
        let (since, is_trial) = (
            *self.step.get_or_insert(now),
            self.stage == RaceStage::Trial,
        );
        let period = if is_trial {
            TRIAL_STEP.max((responded - asked) * 2)
        } else {
            WINNER_STEP
        };
        if now.at - since.at < period && !(is_trial && is_done) {
            return self.stage;
        }
        // A short last step says little, so it counts as a whole one.
        let took = period.max(now.at - since.at);
        let own_rate = rate_of(now.task_bytes - since.task_bytes, took);
        let other_rate = rate_of(now.other_bytes - since.other_bytes, took);
        let raced_rate = rate_of(now.raced_bytes - since.raced_bytes, took).max(own_rate);
        let is_growing = own_rate > self.last_rate / 100 * GROWING_PERCENT && !is_done;
        (self.step, self.last_rate) = (Some(now), own_rate);
        let is_ahead = if is_trial {
            let doubles = own_rate >= self.rate.max(other_rate)
                && (own_rate + other_rate) / TIMES_FASTER >= self.rate;
            // A near source ends a trial within its first step.
            doubles
                || is_done && rate_of(self.done_bytes, now.at - asked) / TIMES_FASTER >= self.rate
        } else {
            raced_rate + other_rate >= self.rate / 100 * KEEPING_PERCENT
        };
        match (is_ahead, is_growing) {
            (true, _) => RaceStage::Won,
            (false, true) => self.stage,
            (false, false) => RaceStage::Lost,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::RaceStage::{Lost, Trial, Won};
    use super::*;

    /// The stages after each second of a race against 1,000 bytes a second. A second has the bytes of the read and all others.
    fn stages(first: RaceStage, seconds: &[(u64, u64)]) -> Vec<RaceStage> {
        let mut race = ZoneRace::new(Vec::new(), 1000, first);
        let start = Now::default();
        let mut now = Sample {
            at: start,
            raced_bytes: 0,
            other_bytes: 0,
            task_bytes: 0,
        };
        race.judge(now, start, start, false);
        let step = |(own, other): &(u64, u64)| {
            now.at = now.at + Duration::from_secs(1);
            now.task_bytes += own;
            now.other_bytes += other;
            race.stage = race.judge(now, start, start, false);
            race.stage
        };
        seconds.iter().map(step).collect()
    }

    #[test]
    fn a_trial_must_double_what_the_host_receives() {
        assert_eq!(stages(Trial, &[(300, 1000), (1000, 1000)]), [Trial, Won]);
        assert_eq!(
            stages(Trial, &[(900, 100), (1000, 0)]),
            [Trial, Lost],
            "a full link"
        );
        assert_eq!(
            stages(Trial, &[(500, 2000), (500, 2000)]),
            [Trial, Lost],
            "faster peers"
        );
    }

    #[test]
    fn a_winner_must_stay_ahead() {
        assert_eq!(
            stages(Won, &[(3000, 0), (600, 700), (600, 600)]),
            [Won, Won, Lost]
        );
    }
}

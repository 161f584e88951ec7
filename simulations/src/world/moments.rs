//! Samples the block distribution over time.
//!
//! Samples are taken between events and change no state, so sampling does not affect the run.

use std::time::Duration;

use super::{World, micros};
use crate::report::Moment;
use crate::scenario::Scenario;

/// Samples per lower bound of the download time. A good run takes only slightly longer than the bound.
const LOOKS_A_BOUND: f64 = 200.0;
/// Maximum number of samples. The sampling rate halves whenever this is reached.
const MOST: usize = 400;

/// The samples so far and the sampling schedule.
#[derive(Debug)]
pub(super) struct Watch {
    /// The next sample's time since the first start, and the interval, both in µs.
    next: u64,
    every: u64,
    over: bool,
    moments: Vec<Moment>,
}

impl Watch {
    pub(super) fn of(scenario: &Scenario) -> Self {
        let every = Duration::from_secs_f64(scenario.bound_secs() / LOOKS_A_BOUND);
        Self {
            next: 0,
            every: micros(every).max(1),
            over: false,
            moments: Vec::new(),
        }
    }

    pub(super) fn into_moments(self) -> Vec<Moment> {
        self.moments
    }

    /// Drops every second sample and halves the sampling rate.
    fn thin_out(&mut self) {
        let mut keep = false;
        self.moments.retain(|_| {
            keep = !keep;
            keep
        });
        self.every *= 2;
    }
}

impl World {
    /// Takes all samples that are due before the event at `time`.
    pub(super) fn look_until(&mut self, time: u64) {
        while let Some(watch) = &self.watch
            && !watch.over
            && self.first_start + watch.next <= time
        {
            let moment = self.moment(watch.next);
            if let Some(watch) = &mut self.watch {
                watch.moments.push(moment);
                watch.next += watch.every;
                if watch.moments.len() >= MOST {
                    watch.thin_out();
                }
            }
        }
    }

    /// Takes the final sample and stops sampling.
    pub(super) fn look_last(&mut self) {
        if self.watch.as_ref().is_none_or(|watch| watch.over) {
            return;
        }
        let moment = self.moment(self.now.saturating_sub(self.first_start));
        if let Some(watch) = &mut self.watch {
            watch.moments.push(moment);
            watch.over = true;
        }
    }

    fn moment(&self, at: u64) -> Moment {
        let mut moment = Moment {
            seconds: Duration::from_micros(at).as_secs_f64(),
            live: 0,
            holders: vec![0; self.layout.blocks().unwrap_or(0) as usize],
        };
        for node in self.nodes.iter().filter(|node| node.alive) {
            moment.live += 1;
            for block in node.kept.keys() {
                if let Some(holders) = moment.holders.get_mut(block.0 as usize) {
                    *holders += 1;
                }
            }
        }
        moment
    }
}

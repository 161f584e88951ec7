//! Samples the block distribution over time.
//!
//! Samples are taken between events and change no state, so sampling does not affect the run.

use std::time::Duration;

use super::{World, micros};
use crate::report::Sample;
use crate::scenario::Scenario;

/// Samples per lower bound of the download time. A good run takes only slightly longer than the bound.
const SAMPLES_PER_BOUND: f64 = 200.0;
/// Maximum number of samples. The sampling rate halves whenever this is reached.
const MOST: usize = 400;

/// The samples so far and the sampling schedule.
#[derive(Debug)]
pub(super) struct Sampler {
    /// The next sample's time since the first start, and the interval, both in µs.
    next: u64,
    every: u64,
    over: bool,
    samples: Vec<Sample>,
}

impl Sampler {
    pub(super) fn of(scenario: &Scenario) -> Self {
        let every = Duration::from_secs_f64(scenario.bound_secs() / SAMPLES_PER_BOUND);
        Self {
            next: 0,
            every: micros(every).max(1),
            over: false,
            samples: Vec::new(),
        }
    }

    pub(super) fn into_samples(self) -> Vec<Sample> {
        self.samples
    }

    /// Drops every second sample and halves the sampling rate.
    fn thin_out(&mut self) {
        let mut keep = false;
        self.samples.retain(|_| {
            keep = !keep;
            keep
        });
        self.every *= 2;
    }
}

impl World {
    /// Takes all samples that are due before the event at `time`.
    pub(super) fn sample_until(&mut self, time: u64) {
        while let Some(sampler) = &self.sampler
            && !sampler.over
            && self.first_start + sampler.next <= time
        {
            let sample = self.sample(sampler.next);
            if let Some(sampler) = &mut self.sampler {
                sampler.samples.push(sample);
                sampler.next += sampler.every;
                if sampler.samples.len() >= MOST {
                    sampler.thin_out();
                }
            }
        }
    }

    /// Takes the final sample and stops sampling.
    pub(super) fn sample_last(&mut self) {
        if self.sampler.as_ref().is_none_or(|sampler| sampler.over) {
            return;
        }
        let sample = self.sample(self.now.saturating_sub(self.first_start));
        if let Some(sampler) = &mut self.sampler {
            sampler.samples.push(sample);
            sampler.over = true;
        }
    }

    fn sample(&self, at: u64) -> Sample {
        let mut sample = Sample {
            seconds: Duration::from_micros(at).as_secs_f64(),
            live: 0,
            holders: vec![0; self.layout.blocks().unwrap_or(0) as usize],
        };
        for node in self.nodes.iter().filter(|node| node.alive) {
            sample.live += 1;
            for block in node.kept.keys() {
                if let Some(holders) = sample.holders.get_mut(block.0 as usize) {
                    *holders += 1;
                }
            }
        }
        sample
    }
}

//! The checker for overload: slow processors and links may cost a rollout time, and nothing else.
//!
//! A seed chooses a rollout and a slowdown. The rollout runs without and with it, and the two runs are compared.

use std::fmt;
use std::time::Duration;

use dfnode_tracker::Rng;

use crate::rollout::{RolloutParams, RolloutReport, Slowdown, Workload, ratio, run_rollout};

const MAX_FACTOR: u32 = 30;
/// A slow run ends as a storm at this many times the usual messages, plus the spare ones.
const STORM_FACTOR: u64 = 8;
const SPARE_MESSAGES: u64 = 20_000;
/// A slow run ends as stuck at this many times the time that its slowdown explains, plus the spare time.
const STUCK_FACTOR: u32 = 5;
const SPARE_TIME: Duration = Duration::from_mins(2);

/// A figure that the checker limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum CheckedFigure {
    /// With all hosts K times slower: the time, divided by K times the usual one.
    Time,
    /// With all hosts slower: the messages, divided by the usual ones.
    Messages,
    /// With all hosts slower: the copies from the source.
    Copies,
    /// After a passing overload: the seconds beyond those that the host furthest behind needs at the usual rate.
    Recovery,
    /// The copies from the source without a slowdown.
    UsualCopies,
}

impl CheckedFigure {
    /// The highest value that passes.
    pub const fn limit(self) -> f64 {
        match self {
            Self::Time | Self::Messages => 1.5,
            Self::Copies | Self::UsualCopies => 1.15,
            Self::Recovery => 5.0,
        }
    }
}

impl fmt::Display for CheckedFigure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Time => "time/K",
            Self::Messages => "messages",
            Self::Copies => "copies",
            Self::Recovery => "recovery",
            Self::UsualCopies => "usual copies",
        })
    }
}

/// A rollout without and with a slowdown.
#[derive(Debug, Clone)]
pub struct Overload {
    /// The rollout, with its slowdown.
    pub plan: RolloutParams,
    /// The run without the slowdown.
    pub usual: RolloutReport,
    /// The run with it.
    pub slow: RolloutReport,
}

impl Overload {
    /// Runs the rollout and the slowdown that `seed` chooses.
    pub fn of_seed(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let mut plan = random_rollout(&mut rng);
        let usual = run_rollout(&plan);
        let slowdown = random_slowdown(&mut rng, plan.hosts, usual.time);
        plan.message_limit = usual.messages * STORM_FACTOR + SPARE_MESSAGES;
        plan.time_limit = usual.time * factor(&slowdown) * STUCK_FACTOR + SPARE_TIME;
        plan.slowdown = Some(slowdown);
        let slow = run_rollout(&plan);
        Self { plan, usual, slow }
    }

    /// The figures that are limited for this kind of slowdown. Those of a run that ended early are too low.
    pub fn measures(&self) -> Vec<(CheckedFigure, f64)> {
        let Self { plan, usual, slow } = self;
        let mut measures = vec![(CheckedFigure::UsualCopies, usual.copies)];
        let Some(slowdown) = &plan.slowdown else {
            return measures;
        };
        if slowdown.hosts >= plan.hosts {
            measures.extend([
                (
                    CheckedFigure::Time,
                    slow.time.div_duration_f64(usual.time * factor(slowdown)),
                ),
                (
                    CheckedFigure::Messages,
                    ratio(slow.messages, usual.messages),
                ),
                (CheckedFigure::Copies, slow.copies),
            ]);
        }
        if let Some(until) = slowdown.until.filter(|until| *until < slow.time) {
            let least = slow.works[0].bytes_at(plan.hosts, until).into_iter().min();
            let all = plan.works[0].bytes();
            let rest = ratio(all.saturating_sub(least.unwrap_or(0)), all);
            let lag = slow.time.saturating_sub(until + usual.time.mul_f64(rest));
            measures.push((CheckedFigure::Recovery, lag.as_secs_f64()));
        }
        measures
    }

    /// The promises that the runs break.
    pub fn violations(&self) -> Vec<String> {
        let usual = self.usual.abort.iter();
        let mut found: Vec<String> = usual
            .map(|it| format!("without a slowdown, {it}"))
            .collect();
        found.extend(self.slow.abort.iter().map(ToString::to_string));
        for (measure, value) in self.measures() {
            if value > measure.limit() {
                found.push(format!("{measure} {value:.2}"));
            }
        }
        found
    }
}

fn factor(slowdown: &Slowdown) -> u32 {
    slowdown.processors.max(slowdown.links)
}

/// Most rollouts are small, and the more hosts one has, the less each downloads. That keeps the checker cheap.
fn random_rollout(rng: &mut Rng) -> RolloutParams {
    // The size is about the number of blocks that all hosts receive together.
    let (hosts, size) = match rng.below(100) {
        0 => (200, 8000),
        1..=4 => (rng.between(33, 200), 5000),
        5..=7 => (8, 16_000),
        8 => (32, 12_000),
        _ => (rng.between(8, 32), rng.between(600, 3000)),
    };
    let count = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
    let blocks = size / hosts;
    let bytes = blocks * 32_000;
    let layers = count(rng.between(5, 110).min(blocks / 8));
    let work = match rng.below(5) {
        0 => Workload::files(1, bytes, 1),
        1 => Workload::layers(layers, bytes / 2, 3),
        2 => Workload::layers(layers, bytes / 2, layers),
        _ => Workload::files(
            count((blocks / 4).min(500)),
            rng.between(2000, 50_000),
            *rng.pick(&[16, 64]),
        ),
    };
    let host_mbit = *rng.pick(&[50, 100, 100, 1000]);
    RolloutParams {
        host_mbit,
        source_mbit: host_mbit * rng.pick(&[1, 10]),
        is_linked: hosts <= 32 && rng.below(2) == 0,
        ..RolloutParams::new(count(hosts), vec![work], rng.draw())
    }
}

fn random_slowdown(rng: &mut Rng, hosts: usize, usual: Duration) -> Slowdown {
    let factor = *rng.pick(&[2, 4, 8, 12, 16, 24, MAX_FACTOR, MAX_FACTOR]);
    let (processors, links) = *rng.pick(&[(factor, 1), (1, factor), (factor, factor)]);
    let some = 1 + rng.index(hosts - 1);
    let mut slowdown = Slowdown {
        hosts: *rng.pick(&[1, some, hosts, hosts, hosts]),
        processors,
        links,
        from: Duration::ZERO,
        until: None,
    };
    if rng.below(3) == 0 {
        slowdown.from = usual.mul_f64(rng.share() / 2.0);
        slowdown.until = Some(slowdown.from + (usual * factor).mul_f64(0.1 + 0.4 * rng.share()));
    }
    slowdown
}

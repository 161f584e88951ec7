//! Scales SWIM's timing with the cluster's size and this node's health.

use std::num::{NonZeroU8, NonZeroUsize};
use std::time::Duration;

use foca::{PeriodicParams, Timer};

use super::identity::Identity;
use crate::wire::MAX_SWIM_BYTES;
use crate::{Config, Now};

/// Number of gossip targets per round, and of indirect probes.
const FANOUT: NonZeroUsize = NonZeroUsize::new(3).expect("three");
/// Number of down members retried per round.
const RECONNECTS: NonZeroUsize = NonZeroUsize::new(2).expect("two");
/// Transmissions of each update by each node, per decimal digit of the cluster's size.
const TRANSMISSIONS_PER_DIGIT: usize = 4;
/// The suspicion timeout in probe periods, per decimal digit of the cluster's size.
const SUSPICION_MULTIPLIER: f64 = 8.0 / 3.0;

/// How often each node transmits an update in a cluster of `size`: 4·⌈log10(size + 1)⌉.
pub(crate) fn transmissions(size: usize) -> u8 {
    let mut digits = 1;
    let mut reach: usize = 10;
    while reach < size.saturating_add(1) {
        digits += 1;
        reach = reach.saturating_mul(10);
    }
    u8::try_from(TRANSMISSIONS_PER_DIGIT * digits).unwrap_or(u8::MAX)
}

/// The suspicion timeout in a cluster of `size`.
///
/// Rounded up to tenths of a second, so that it does not change with every join.
pub(super) fn suspicion_timeout(config: &Config, size: usize) -> Duration {
    let size = u32::try_from(size).unwrap_or(u32::MAX);
    let digits = f64::from(size).log10().max(1.0);
    let tenths = (config.probe_period.as_secs_f64() * SUSPICION_MULTIPLIER * digits * 10.0).ceil();
    Duration::from_secs_f64(tenths / 10.0)
}

/// foca's configuration in a cluster of `size`.
pub(super) fn foca_config(config: &Config, size: usize) -> foca::Config {
    foca::Config {
        probe_period: config.probe_period,
        probe_rtt: config.probe_rtt,
        num_indirect_probes: FANOUT,
        max_transmissions: NonZeroU8::new(transmissions(size)).unwrap_or(NonZeroU8::MIN),
        suspect_to_down_after: suspicion_timeout(config, size),
        remove_down_after: Some(config.remember_down),
        max_packet_size: NonZeroUsize::new(MAX_SWIM_BYTES).unwrap_or(NonZeroUsize::MIN),
        notify_down_members: true,
        // Push/pulls do the same job reliably and more cheaply.
        periodic_announce: None,
        periodic_announce_to_down_members: Some(PeriodicParams {
            frequency: config.reconnect_period,
            num_members: RECONNECTS,
        }),
        periodic_gossip: Some(PeriodicParams {
            frequency: config.gossip_period,
            num_members: FANOUT,
        }),
    }
}

/// Local health awareness, as in Lifeguard.
///
/// A node whose timers fire late or that is suspected may itself be at fault. It lengthens its probe and suspicion
/// timeouts until it recovers.
#[derive(Debug, Default)]
pub(super) struct LocalHealth {
    /// Zero is healthy.
    score: u32,
    changed: Now,
    /// How long the members' answers wait in queues, as the driver has last said.
    pub(super) delay: Duration,
}

impl LocalHealth {
    /// The highest score. Timeouts are multiplied by the score plus one.
    const MAX_SCORE: u32 = 2;
    /// A timer this late raises the score.
    const LATE: Duration = Duration::from_secs(1);
    /// Time without incident that lowers the score by one. Incidents less than a quarter of this apart count once.
    const RECOVERY: Duration = Duration::from_secs(10);
    /// Each such delay of answers counts like one in the score, up to a limit of its own.
    const DELAY_STEP: Duration = Duration::from_millis(300);
    const MAX_DELAY_SCORE: u32 = 4;

    pub(super) fn timer_was_late(&mut self, now: Now, late: Duration) {
        self.recover(now);
        if late > Self::LATE {
            self.worsen(now);
        }
    }

    pub(super) fn was_suspected(&mut self, now: Now) {
        self.recover(now);
        self.worsen(now);
    }

    /// Scales the delay `after` by the health score.
    pub(super) fn stretch(&self, timer: &Timer<Identity>, after: Duration) -> Duration {
        let steps = (1..=Self::MAX_DELAY_SCORE).rfind(|it| self.delay >= Self::DELAY_STEP * *it);
        let score = self.score.max(steps.unwrap_or(0));
        match timer {
            Timer::ProbeRandomMember(_)
            | Timer::SendIndirectProbe { .. }
            | Timer::ChangeSuspectToDown { .. } => after * (score + 1),
            Timer::PeriodicAnnounce(_)
            | Timer::PeriodicAnnounceDown(_)
            | Timer::PeriodicGossip(_)
            | Timer::RemoveDown(_) => after,
        }
    }

    fn worsen(&mut self, now: Now) {
        let same_cause = self.score > 0 && now - self.changed < Self::RECOVERY / 4;
        if !same_cause {
            self.score = (self.score + 1).min(Self::MAX_SCORE);
        }
        self.changed = now;
    }

    fn recover(&mut self, now: Now) {
        if self.score > 0 && now - self.changed >= Self::RECOVERY {
            self.score -= 1;
            self.changed = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transmissions_grow_logarithmically_with_cluster_size() {
        let expected = [
            (1, 4),
            (9, 4),
            (10, 8),
            (20, 8),
            (99, 8),
            (100, 12),
            (1000, 16),
            (10_000, 20),
        ];
        for (size, times) in expected {
            assert_eq!(transmissions(size), times, "at size {size}");
        }
        assert!(transmissions(usize::MAX) >= 76);
    }

    #[test]
    fn the_suspicion_timeout_grows_logarithmically() {
        let config = Config::default();
        assert_eq!(suspicion_timeout(&config, 1), Duration::from_secs(4));
        assert_eq!(suspicion_timeout(&config, 10), Duration::from_secs(4));
        assert_eq!(suspicion_timeout(&config, 100), Duration::from_secs(8));
        assert_eq!(suspicion_timeout(&config, 10_000), Duration::from_secs(16));
    }

    #[test]
    fn an_unhealthy_node_waits_longer_and_recovers() {
        let mut health = LocalHealth::default();
        let second = Duration::from_secs(1);
        let wait = |health: &LocalHealth| health.stretch(&Timer::ProbeRandomMember(0), second);
        let at = |seconds: u64| Now::from_micros(seconds * 1_000_000);
        assert_eq!(wait(&health), second);
        health.timer_was_late(at(1), 2 * second);
        health.timer_was_late(at(2), 2 * second);
        assert_eq!(wait(&health), 2 * second, "one cause counts once");
        health.was_suspected(at(9));
        health.was_suspected(at(15));
        assert_eq!(wait(&health), 3 * second, "the score is bounded");
        health.timer_was_late(at(25), Duration::ZERO);
        health.timer_was_late(at(35), Duration::ZERO);
        assert_eq!(wait(&health), second);
        health.delay = second;
        assert_eq!(wait(&health), 4 * second);
        assert_eq!(
            health.stretch(&Timer::RemoveDown(placeholder()), second),
            second
        );
    }

    fn placeholder() -> Identity {
        Identity::new(crate::Member {
            peer: crate::PeerId::from_bytes([0; 32]),
            addrs: Vec::new(),
            generation: 0,
            labels: crate::Labels::default(),
        })
    }
}

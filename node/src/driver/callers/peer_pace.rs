//! Measures whether a stream from peers should read the source as well. The tracker decides whether it may.
//!
//! Only time spent waiting counts, so a slow caller is no reason.

use std::time::Duration;

use dfnode_tracker::{BackToSourceReason, PeerAvailability};

/// How long a stream waits for a block that no neighbour has, and over how long it measures its peers.
const PATIENCE: Duration = Duration::from_secs(3);
/// How long it waits for a block that a neighbour claims to have.
const LONG_PATIENCE: Duration = Duration::from_secs(30);
/// How long it waits after the tracker has refused a read.
const REFUSAL_PAUSE: Duration = Duration::from_secs(1);
/// A stream that will end within this time leaves the source alone.
const TOLERATED_SECONDS: u64 = 7;
/// So does a host that gets this many bytes per second from its peers. A short trial cannot measure more.
const FAST_RATE: u64 = 25_000_000;
/// The source must be this many times as fast as the peers.
const WINNING_FACTOR: u64 = 2;
/// A first trial reads the rest of the stream divided by this, but at least a block.
const TRIAL_DIVISOR: u64 = 400;
/// Each further trial is this many times as long, until one has what the peers send in [`PATIENCE`].
const TRIAL_GROWTH: u64 = 8;

/// Why the source is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SourceReadReason {
    /// No peer has the next block. The read ends when one has.
    Absent,
    /// To compare so many bytes with the peers' bytes per second.
    Trial { bytes: u64, peer_rate: u64 },
    /// The peers are slower. The read ends if they overtake it.
    Slow,
}

/// What a stream sees while it lacks its next block.
#[derive(Debug, Clone, Copy)]
pub(super) struct StreamState {
    pub(super) availability: PeerAvailability,
    /// All bytes that this host has got from peers. Its streams share the link, so only their sum shows the speed.
    pub(super) host_bytes: u64,
    pub(super) left_bytes: u64,
    pub(super) block_bytes: u64,
    /// The lowest rate limit, in bytes per second.
    pub(super) limit: u64,
}

#[derive(Debug, Default)]
pub(super) struct PeerPace {
    /// The wait since the last byte.
    stalled: Duration,
    /// The wait in this measurement, and the host's bytes at its start.
    waited: Duration,
    host_bytes: Option<u64>,
    /// What is left of the pause after a refusal.
    pause: Duration,
    /// The bytes per second of the last trial that the source has lost.
    source_rate: Option<u64>,
}

impl PeerPace {
    pub(super) fn note_wait(&mut self, time: Duration) {
        self.stalled += time;
        self.waited += time;
        self.pause = self.pause.saturating_sub(time);
    }

    pub(super) const fn note_refusal(&mut self) {
        self.pause = REFUSAL_PAUSE;
    }

    pub(super) const fn note_bytes(&mut self) {
        self.stalled = Duration::ZERO;
    }

    /// Whether the peers have sent nothing for so long that a stream without a source gives up.
    pub(super) fn is_stranded(&self) -> bool {
        self.stalled >= 2 * LONG_PATIENCE
    }

    /// Why the source should be read now, if it should.
    pub(super) fn propose(&mut self, sight: StreamState) -> Option<SourceReadReason> {
        let before = *self.host_bytes.get_or_insert(sight.host_bytes);
        match sight.availability {
            PeerAvailability::Certain => return None,
            PeerAvailability::Absent => return Some(SourceReadReason::Absent),
            PeerAvailability::Near | PeerAvailability::Unknown if !self.pause.is_zero() => {
                return None;
            }
            PeerAvailability::Unknown if self.stalled >= PATIENCE => {
                return Some(SourceReadReason::Absent);
            }
            PeerAvailability::Near if self.stalled >= LONG_PATIENCE && sight.limit >= FAST_RATE => {
                return Some(SourceReadReason::Slow);
            }
            PeerAvailability::Near | PeerAvailability::Unknown => {}
        }
        if self.waited < PATIENCE {
            return None;
        }
        self.host_bytes = Some(sight.host_bytes);
        let seen = rate(sight.host_bytes - before, std::mem::take(&mut self.waited));
        // Blocks that have almost arrived are not counted yet.
        let peer_rate = seen.max(rate(2 * sight.block_bytes, self.stalled.max(PATIENCE)));
        let reachable = self.source_rate.unwrap_or(u64::MAX).min(sight.limit);
        let is_worth = peer_rate < FAST_RATE
            && sight.left_bytes > seen * TOLERATED_SECONDS
            && reachable > peer_rate * WINNING_FACTOR;
        let bytes = (sight.left_bytes / TRIAL_DIVISOR)
            .min(FAST_RATE)
            .max(sight.block_bytes);
        is_worth.then_some(SourceReadReason::Trial { bytes, peer_rate })
    }

    /// The question to the tracker for a proposed read. A block that nobody has needs none.
    pub(super) fn back_to_source(
        &self,
        reason: SourceReadReason,
        availability: PeerAvailability,
    ) -> Option<BackToSourceReason> {
        let patience = match reason {
            SourceReadReason::Trial { peer_rate, .. } => {
                return Some(BackToSourceReason::Trial { rate: peer_rate });
            }
            SourceReadReason::Absent if availability == PeerAvailability::Absent => return None,
            SourceReadReason::Absent => PATIENCE,
            SourceReadReason::Slow => LONG_PATIENCE,
        };
        let waited = self.stalled;
        Some(BackToSourceReason::Stall { waited, patience })
    }

    /// Why the source should be read further, after a trial whose body `took` so long.
    pub(super) fn end_trial(
        &mut self,
        bytes: u64,
        peer_rate: u64,
        took: Duration,
    ) -> Option<SourceReadReason> {
        let source_rate = rate(bytes, took);
        if source_rate <= peer_rate * WINNING_FACTOR {
            self.source_rate = Some(source_rate);
            return None;
        }
        if bytes >= peer_rate * PATIENCE.as_secs() {
            return Some(SourceReadReason::Slow);
        }
        let bytes = bytes * TRIAL_GROWTH;
        Some(SourceReadReason::Trial { bytes, peer_rate })
    }
}

fn rate(bytes: u64, time: Duration) -> u64 {
    u64::try_from(u128::from(bytes) * 1_000_000 / time.as_micros().max(1)).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1_000_000;

    /// The trials in a minute with these rates, and whether the source takes over.
    fn play(peers: u64, source: u64, limit: u64) -> (u32, bool) {
        let mut pace = PeerPace::default();
        let mut trials = 0;
        for second in 0..60 {
            let mut reason = pace.propose(StreamState {
                availability: PeerAvailability::Near,
                host_bytes: second * peers,
                left_bytes: 400 * MB,
                block_bytes: MB / 4,
                limit,
            });
            while let Some(SourceReadReason::Trial { bytes, peer_rate }) = reason {
                trials += 1;
                reason =
                    pace.end_trial(bytes, peer_rate, Duration::from_micros(bytes * MB / source));
            }
            if reason.is_some() {
                return (trials, true);
            }
            pace.note_wait(Duration::from_secs(1));
            pace.note_bytes();
        }
        (trials, false)
    }

    #[test]
    fn a_refusal_delays_all_but_absent_blocks() {
        let asks = |pace: &mut PeerPace, availability| {
            let reason = pace.propose(StreamState {
                availability,
                host_bytes: 0,
                left_bytes: MB,
                block_bytes: MB,
                limit: u64::MAX,
            })?;
            Some(pace.back_to_source(reason, availability).is_some())
        };
        let mut pace = PeerPace::default();
        pace.note_wait(PATIENCE);
        pace.note_refusal();
        assert_eq!(asks(&mut pace, PeerAvailability::Unknown), None);
        assert_eq!(asks(&mut pace, PeerAvailability::Absent), Some(false));
        pace.note_wait(REFUSAL_PAUSE);
        assert_eq!(asks(&mut pace, PeerAvailability::Unknown), Some(true));
    }

    #[test]
    fn only_a_much_faster_source_takes_over() {
        assert_eq!(play(MB, 10 * MB, u64::MAX), (2, true));
        assert_eq!(play(MB, MB, u64::MAX), (1, false));
        assert_eq!(play(MB, 10 * MB, MB), (0, false));
        assert_eq!(play(30 * MB, 100 * MB, u64::MAX), (0, false));
    }
}

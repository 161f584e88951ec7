//! Keeps a slow peer from setting the pace: one waiting host *races* its peers by reading the source as well.
//!
//! A host cannot tell slow peers from its own full link without trying. It therefore reads a small part of the file, and
//! goes on with larger parts for as long as the source is clearly faster than all its other traffic. The peers keep
//! sending meanwhile, so a lost or failed race of this kind delays nobody.
//!
//! This module has the message, and what a host knows about its link. `task/source_race.rs` runs a race, and
//! `coordinator/race_admission.rs` lets one host at a time begin one. A race against other zones needs no turn, and its result lasts:
//! see [`routes`](crate::back_to_source::zone_routes).
//!
//! # The steps of a race
//!
//! 1. A host asks for the turn if, by the best of its last three seconds, it will wait over ten seconds in all. It does
//!    not ask if it uses over half of its limit, if its processors are overloaded, or if it trails three equally fast
//!    neighbours. If deltas have saved over four fifths of its bytes and its neighbours have the rest, it asks only if
//!    that rest will take over a minute. A crowd whose file is short or whose answers are slow races only after ten
//!    stretched seconds, against three times the best rate, and at first not for a short rest.
//! 2. The coordinator gives the turn to one host at a time, and only if nothing is left to lease. It gives none to a
//!    crowd that spans zones. Coordinators up to 0.3.0 do not answer, so no race begins.
//! 3. The host reads the last 0.5 % of the file that it lacks. The read wins if it is 1.5 times as fast as all other
//!    traffic of the host. The host then goes on towards the beginning with growing reads, until one loses. The other
//!    hosts get those blocks from it.
//! 4. After lost races have cost 0.6 % of the file, for five minutes only a host with half the losers' rate gets a
//!    turn.
//!
//! A source that is slow to respond is asked for all the rest at once, and that read is stopped if it loses. A source
//! without ranges is raced from the first byte. The race for a single response keeps no bytes. If it wins, and its
//! length and first blocks match, the coordinator drops the version and the winner reads a new one for all. A response
//! of unknown length is not raced. The failure of a race concerns no caller.

use std::collections::VecDeque;
use std::time::Duration;

use dfnode_gossip::{Now, PeerId};
use serde::{Deserialize, Serialize};

use crate::back_to_source::zone_routes::{RouteVerdict, Routes};
use crate::file::ids::{TaskId, VersionId};

/// A rate is that of the best of this many seconds, so that a short stall does not look like a slow peer.
pub(crate) const RATED_SECONDS: usize = 3;
/// The source has proven faster once it has won with as many bytes as the other traffic needs this long for. Socket
/// buffers and bursts can win a shorter read.
pub(crate) const PROOF_TIME: Duration = Duration::from_millis(500);
/// A source that needs this long to respond is asked for all the rest at once. That read is stopped if it loses.
pub(crate) const SLOW_RESPONSE: Duration = Duration::from_secs(2);
/// A proof also applies to the host's other downloads, for this long after the last read that won.
const PROOF_TTL: Duration = Duration::from_secs(3);
/// The pause between a host's unproven races. It doubles each time, until the host is idle or has a proof.
const MIN_BACKOFF: Duration = Duration::from_secs(2);
const MAX_BACKOFF: Duration = Duration::from_secs(32);
/// Downloads that follow each other within this time count as one wait, like the layers of an image.
const IDLE_AFTER: Duration = Duration::from_secs(3);
/// Maximum number of messages that wait for the driver. Any of them may be lost.
const MAX_QUEUED_MESSAGES: usize = 512;

/// A message about a race, between a registrant and its coordinator, or within a zone. It may be duplicated, delayed or lost.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaceMessage {
    pub(crate) task: TaskId,
    pub(crate) version: VersionId,
    pub(crate) step: RaceMessageBody,
}

/// Rates are those of the registrant's other traffic, in bytes per second.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RaceMessageBody {
    /// The registrant asks for the turn, or keeps it.
    Ask { rate: u64 },
    /// The coordinator gives it the turn, and says whether the source has been slow to respond.
    Granted { responds_slowly: bool },
    /// The source was not faster, and it took `bytes` to learn that.
    Lost { rate: u64, bytes: u64 },
    /// The source is faster, but the version is a single response. The registrant asks to read a new one for all.
    StartOver,
    /// A gateway tells its neighbours in the zone that it tries the source. Releases up to 0.5.0 drop this step and the
    /// next two.
    ZoneTrial,
    /// It tells them the result.
    Verdict(RouteVerdict),
    /// It tells the other gateways that it reads the source for the zone.
    ReadsForZone,
}

/// The bytes that pass in `time` at `rate` bytes per second.
pub(crate) fn bytes_in(time: Duration, rate: u64) -> u64 {
    u64::try_from(time.as_micros().saturating_mul(u128::from(rate)) / 1_000_000).unwrap_or(u64::MAX)
}

/// What the races of all tasks share, because they share the host's link.
#[derive(Debug, Default)]
pub(crate) struct SharedRaceState {
    /// The number of a recent second, and the bytes that arrived in it other than by races.
    seconds: [(u64, u64); RATED_SECONDS + 1],
    /// The most bytes of one such second since the host began to wait.
    pub(crate) best_rate: u64,
    /// All bytes that have arrived other than by races.
    pub(crate) other_bytes: u64,
    pub(crate) routes: Routes,
    /// The bytes that all races have read.
    pub(crate) raced_bytes: u64,
    /// The bytes of the reads that have won in a row.
    pub(crate) won_bytes: u64,
    proven_until: Now,
    not_before: Now,
    backoff: Duration,
    waiting_since: Now,
    waiting_until: Now,
    crowded_until: Now,
    outbox: VecDeque<(PeerId, RaceMessage)>,
}

impl SharedRaceState {
    /// Counts a block from a peer, or from a read that is not a race.
    pub(crate) fn note_block(&mut self, now: Now, bytes: u64) {
        let second = now.as_micros() / 1_000_000;
        if self.seconds[0].0 != second {
            self.seconds.rotate_right(1);
            self.seconds[0] = (second, 0);
        }
        self.seconds[0].1 += bytes;
        self.other_bytes += bytes;
        self.best_rate = self.best_rate.max(self.seconds[0].1);
    }

    /// The bytes per second that the host receives other than by races.
    pub(crate) fn rate(&self, now: Now) -> u64 {
        let oldest = (now.as_micros() / 1_000_000).saturating_sub(RATED_SECONDS as u64);
        let recent = self.seconds.iter().filter(|(second, _)| *second >= oldest);
        recent.map(|(_, bytes)| *bytes).max().unwrap_or(0)
    }

    /// Notes that a download is waiting for blocks.
    pub(crate) fn note_waiting(&mut self, now: Now) {
        if now >= self.waiting_until {
            self.waiting_since = now;
            self.best_rate = 0;
            self.not_before = now;
            self.backoff = Duration::ZERO;
        }
        self.waiting_until = now + IDLE_AFTER;
    }

    /// Notes that a download waits among many neighbours. The host's other files wait in the same queues.
    pub(crate) fn note_crowd(&mut self, now: Now) {
        self.crowded_until = now + IDLE_AFTER;
    }

    pub(crate) fn is_in_crowd(&self, now: Now) -> bool {
        now < self.crowded_until
    }

    /// How long some download or other has been waiting.
    pub(crate) fn waited(&self, now: Now) -> Duration {
        now.saturating_since(self.waiting_since)
    }

    pub(crate) fn is_proven(&self, now: Now) -> bool {
        now < self.proven_until
    }

    pub(crate) fn backs_off(&self, now: Now) -> bool {
        now < self.not_before
    }

    /// Notes the start of a race without a proof.
    pub(crate) fn note_trial(&mut self, now: Now) {
        self.won_bytes = 0;
        self.backoff = (self.backoff * 2).clamp(MIN_BACKOFF, MAX_BACKOFF);
        self.not_before = now + self.backoff;
    }

    /// Notes that a read of `bytes` has won against `rate`.
    pub(crate) fn note_win(&mut self, now: Now, bytes: u64, rate: u64) {
        self.won_bytes = self.won_bytes.saturating_add(bytes);
        if self.won_bytes >= bytes_in(PROOF_TIME, rate) {
            self.proven_until = now + PROOF_TTL;
            self.not_before = now;
            self.backoff = Duration::ZERO;
        }
    }

    pub(crate) const fn note_loss(&mut self, now: Now) {
        self.won_bytes = 0;
        self.proven_until = now;
    }

    pub(crate) fn send(&mut self, to: PeerId, message: RaceMessage) {
        if self.outbox.len() >= MAX_QUEUED_MESSAGES {
            self.outbox.pop_front();
        }
        self.outbox.push_back((to, message));
    }

    pub(crate) fn poll_message(&mut self) -> Option<(PeerId, RaceMessage)> {
        self.outbox.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_stall_does_not_lower_the_rate() {
        let at = |second: u64| Now::from_micros(second * 1_000_000);
        let mut races = SharedRaceState::default();
        races.note_block(at(10), 900);
        races.note_block(at(12), 100);
        assert_eq!([13, 14, 16].map(|it| races.rate(at(it))), [900, 100, 0]);
    }
}

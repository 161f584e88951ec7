//! Tells a paused peer from a dead one, so that a coordinator waits only for the first.
//!
//! Both are silent. But if a process is stopped or starved of processor time, its kernel still accepts TCP connections
//! on its port. Shortly before a timeout, the driver therefore makes a *host check*: it connects to the peer.
//!
//! If the host check succeeds, the coordinator waits three seconds in all, or twice the node's last pause, up to ten.
//! Pauses do not count against a reader's rate, and a silent reader's lease is not split. A suspended virtual machine,
//! or a node without TCP, counts as dead.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

/// How long a host check may take. It starts this long before a timeout.
pub(crate) const CHECK_TIME: Duration = Duration::from_millis(250);
/// How long a peer may be silent while its host is up.
const MIN_PATIENCE: Duration = Duration::from_secs(3);
/// A peer that has paused before gets twice the length of that pause, up to this limit.
const MAX_PATIENCE: Duration = Duration::from_secs(10);
/// How long a peer has, from its first message after a pause, to send the awaited one.
const RESUME_TIME: Duration = Duration::from_millis(500);
/// Maximum number of silent peers that are recorded. Further ones get no host check.
const MAX_SILENCES: usize = 64;

/// The result of a host check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Host {
    Unknown,
    Up,
    Down,
}

/// One period in which a peer sent nothing.
#[derive(Debug, Clone, Copy)]
struct Silence {
    since: Now,
    /// When the host check was requested.
    checked: Now,
    host: Host,
    /// When the peer's next message arrived.
    ended: Option<Now>,
    patience: Duration,
}

impl Silence {
    /// When the peer counts as dead.
    fn deadline(&self) -> Now {
        match self.ended {
            Some(ended) => ended + RESUME_TIME,
            None if self.host == Host::Up => self.since + self.patience,
            None => self.checked + CHECK_TIME,
        }
    }

    /// Whether the record applies to a wait that began at `since`.
    fn applies(&self, now: Now, since: Now) -> bool {
        match self.ended {
            Some(ended) => ended > since + CHECK_TIME,
            // If this node is late itself, it may have missed the result of the check.
            None if self.host == Host::Unknown => now < self.deadline() + CHECK_TIME,
            None => now < self.deadline() + MAX_PATIENCE,
        }
    }

    /// The patience for the peer's next silence.
    fn next_patience(&self) -> Duration {
        let pause = self.ended.map(|ended| ended.saturating_since(self.since));
        let pause = pause.filter(|pause| self.host == Host::Up && *pause <= MAX_PATIENCE);
        (pause.unwrap_or_default() * 2).clamp(MIN_PATIENCE, MAX_PATIENCE)
    }
}

/// The latest silence of each peer that a coordinator on this node has waited for.
#[derive(Debug, Default)]
pub(crate) struct Pauses {
    silences: BTreeMap<PeerId, Silence>,
    to_check: BTreeSet<PeerId>,
}

impl Pauses {
    /// Decides whether to keep waiting for a message that `peer` owes since `since`. Returns when to ask again, or
    /// `None` to give up. The wait lasts `timeout`, or longer if the peer has only paused.
    pub(crate) fn keep_waiting(
        &mut self,
        now: Now,
        peer: PeerId,
        since: Now,
        timeout: Duration,
    ) -> Option<Now> {
        let check_at = since + timeout.saturating_sub(CHECK_TIME);
        if now < check_at {
            return Some(check_at);
        }
        let silence = self.check(now, peer, since);
        let until = silence.map_or(since, |silence| silence.deadline());
        let until = until.clamp(since + timeout, since + timeout.max(MAX_PATIENCE));
        (now < until).then(|| until.min(now + CHECK_TIME))
    }

    /// Returns the record of the peer's current silence. Requests a host check if the silence is new.
    fn check(&mut self, now: Now, peer: PeerId, since: Now) -> Option<Silence> {
        if let Some(known) = self.silences.get_mut(&peer)
            && known.applies(now, since)
        {
            if known.host == Host::Unknown && now >= known.checked + CHECK_TIME {
                known.host = Host::Down;
            }
            return Some(*known);
        }
        let known = self.silences.get(&peer).copied();
        if known.is_none() && self.silences.len() >= MAX_SILENCES {
            self.silences.retain(|_, other| other.applies(now, now));
            self.to_check.retain(|id| self.silences.contains_key(id));
            if self.silences.len() >= MAX_SILENCES {
                return None;
            }
        }
        let silence = Silence {
            since,
            checked: now,
            host: Host::Unknown,
            ended: None,
            patience: known.map_or(MIN_PATIENCE, |known| known.next_patience()),
        };
        self.silences.insert(peer, silence);
        self.to_check.insert(peer);
        Some(silence)
    }

    /// The next peer whose host is to be checked.
    pub(crate) fn poll_check(&mut self) -> Option<PeerId> {
        self.to_check.pop_first()
    }

    /// Records a successful host check.
    pub(crate) fn host_is_up(&mut self, peer: &PeerId) {
        if let Some(silence) = self.silences.get_mut(peer) {
            silence.host = Host::Up;
        }
    }

    /// Records a message from `peer`.
    pub(crate) fn heard(&mut self, now: Now, peer: &PeerId) {
        if let Some(silence) = self.silences.get_mut(peer) {
            silence.ended.get_or_insert(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: PeerId = PeerId::from_bytes([1; 32]);
    const TIMEOUT: Duration = Duration::from_secs(1);

    const fn at(millis: u64) -> Now {
        Now::from_micros(millis * 1000)
    }

    /// Waits for a peer that is silent since `since`, looking first at `now`. Returns when the wait ends.
    fn given_up(pauses: &mut Pauses, since: Now, mut now: Now, is_host_up: bool) -> Now {
        while let Some(next) = pauses.keep_waiting(now, PEER, since, TIMEOUT) {
            if let Some(peer) = pauses.poll_check().filter(|_| is_host_up) {
                pauses.host_is_up(&peer);
            }
            now = next;
        }
        now
    }

    #[test]
    fn only_a_live_host_extends_the_timeout() {
        let ends = [false, true].map(|is_up| given_up(&mut Pauses::default(), at(0), at(0), is_up));
        assert_eq!(ends, [at(1000), at(3000)]);
    }

    #[test]
    fn the_timeout_follows_the_last_pause() {
        let mut pauses = Pauses::default();
        given_up(&mut pauses, at(0), at(0), true);
        pauses.heard(at(4000), &PEER);
        assert_eq!(given_up(&mut pauses, at(5000), at(5000), true), at(13_000));
    }

    #[test]
    fn a_late_node_checks_before_it_gives_up() {
        let end = given_up(&mut Pauses::default(), at(0), at(2000), false);
        assert_eq!(end, at(2000) + CHECK_TIME);
    }

    #[test]
    fn a_dead_host_is_checked_once() {
        let mut pauses = Pauses::default();
        given_up(&mut pauses, at(0), at(0), false);
        assert_eq!(given_up(&mut pauses, at(0), at(2000), false), at(2000));
    }

    #[test]
    fn records_and_checks_are_bounded() {
        let mut pauses = Pauses::default();
        for number in 0..=u8::MAX {
            let peer = PeerId::from_bytes([number; 32]);
            let next = pauses.keep_waiting(at(750), peer, at(0), TIMEOUT);
            assert_eq!(next, Some(at(1000)));
        }
        assert_eq!(pauses.to_check.len(), MAX_SILENCES);
        pauses.keep_waiting(at(5000), PeerId::from_bytes([200; 32]), at(4000), TIMEOUT);
        assert_eq!((pauses.silences.len(), pauses.to_check.len()), (1, 1));
    }
}

//! Host checks. They pass the links' queues, and the peer's kernel answers them without its process.

use dfnode_gossip::PeerId;

use super::network::Payload;
use super::processor::cost;
use super::{Event, Input, StopKind, World, host_of};

/// Without an answer, the host counts as down after this long.
const LATE_MICROS: u64 = 200_000;
/// The kernel repeats an unanswered SYN after this long.
const REPEAT_MICROS: u64 = 1_000_000;
/// A later answer is ignored.
const TIMEOUT_MICROS: u64 = 3_000_000;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Check {
    from: usize,
    to: usize,
    began: u64,
}

impl World<'_> {
    pub(super) fn check_host(&mut self, from: usize, peer: PeerId) {
        let (to, began) = (host_of(&peer), self.now);
        if to == from {
            return;
        }
        self.hosts[from].tracker.handle_host_up(&peer);
        self.note("host check", 0);
        self.spend(from, cost::REQUEST);
        let check = Check { from, to, began };
        self.checks.insert(check);
        self.send_check(check);
        self.later(LATE_MICROS, Event::CheckIsLate(check));
        self.later(REPEAT_MICROS, Event::CheckRepeats(check));
    }

    pub(super) fn send_check(&mut self, check: Check) {
        if self.checks.contains(&check) {
            self.transmit(check.from, check.to, 0, Payload::Check(check));
        }
    }

    pub(super) fn answer_check(&mut self, check: Check) {
        let is_accepted = self.hosts[check.to].stop != Some(StopKind::Killed);
        self.transmit(
            check.to,
            check.from,
            0,
            Payload::Checked(check, is_accepted),
        );
    }

    pub(super) fn report_late_check(&mut self, check: Check) {
        if self.checks.contains(&check) {
            self.note("host check is late", 0);
            self.input(check.from, Input::HostDown(self.hosts[check.to].peer));
        }
    }

    pub(super) fn end_check(&mut self, check: Check, is_accepted: bool) {
        if self.checks.remove(&check) && self.now <= check.began + TIMEOUT_MICROS {
            let result = if is_accepted {
                Input::HostUp
            } else {
                Input::HostRefuses
            };
            self.input(check.from, result(self.hosts[check.to].peer));
        }
    }
}

//! The speeds of processors and links, and the queue before each direction of a link. Times are in µs.

use std::ops::Range;

/// A queue holds this many bytes, plus those of [`QUEUE_MICROS`] at the link's usual rate.
const QUEUE_BYTES: u64 = 128 * 1024;
const QUEUE_MICROS: u64 = 30_000;

/// A processor or link is `factor` times slower `during` a time.
#[derive(Debug, Clone)]
pub(super) struct SlowPeriod {
    pub(super) factor: u64,
    pub(super) during: Range<u64>,
}

impl SlowPeriod {
    pub(super) const USUAL: Self = Self {
        factor: 1,
        during: 0..0,
    };

    /// When something that usually takes `work` ends, if it begins at `start`.
    pub(super) fn end(&self, start: u64, work: u64) -> u64 {
        let before = work.min(self.during.start.saturating_sub(start));
        let slow_time = self.during.end.saturating_sub(start + before);
        let slowed = (work - before).min(slow_time / self.factor);
        start + work + slowed * (self.factor - 1)
    }
}

/// One direction of a host's link, which sends in the order of arrival.
///
/// Reliable bytes that find the queue full stand for those that a sender repeats. They take their time on the link, but
/// a message never waits behind more blocks than the queue holds.
#[derive(Debug, Clone)]
pub(super) struct Port {
    mbit: u64,
    speed: SlowPeriod,
    /// When everything has been sent.
    idle_at: u64,
    /// When the messages would have been sent if there were no blocks.
    messages_idle_at: u64,
    /// When the last message leaves.
    last_message: u64,
}

impl Port {
    pub(super) const fn new(mbit: u64, speed: SlowPeriod) -> Self {
        Self {
            mbit,
            speed,
            idle_at: 0,
            messages_idle_at: 0,
            last_message: 0,
        }
    }

    fn end(&self, start: u64, bytes: u64) -> u64 {
        self.speed.end(start, (bytes * 8).div_ceil(self.mbit))
    }

    /// When a queue that is full `now` has been sent.
    fn horizon(&self, now: u64) -> u64 {
        self.end(now, QUEUE_BYTES + QUEUE_MICROS * self.mbit / 8)
    }

    pub(super) fn is_full(&self, now: u64) -> bool {
        self.idle_at > now + QUEUE_MICROS && self.idle_at > self.horizon(now)
    }

    pub(super) fn is_full_of_messages(&self, now: u64) -> bool {
        self.messages_idle_at > self.horizon(now)
    }

    /// How long a packet waits in the queue.
    pub(super) fn delay(&self, now: u64) -> u64 {
        if self.is_full(now) {
            self.horizon(now) - now
        } else {
            self.idle_at.saturating_sub(now)
        }
    }

    /// Queues a part of a block, and returns when it has left.
    pub(super) fn send_segment(&mut self, now: u64, bytes: u64) -> u64 {
        self.idle_at = self.end(self.idle_at.max(now), bytes);
        self.idle_at
    }

    /// Queues a message, and returns when it has left.
    pub(super) fn send_message(&mut self, now: u64, bytes: u64) -> u64 {
        self.last_message = self.end(self.last_message.max(now + self.delay(now)), bytes);
        self.messages_idle_at = self.end(self.messages_idle_at.max(now), bytes);
        self.send_segment(now, bytes);
        self.last_message
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_work_within_a_slowdown_takes_longer() {
        let (factor, during) = (10, 100..200);
        let speed = SlowPeriod { factor, during };
        let ends = [(0, 50), (95, 10), (90, 30), (300, 5)].map(|(at, work)| speed.end(at, work));
        assert_eq!(ends, [50, 150, 210, 305]);
    }

    #[test]
    fn a_message_waits_for_one_full_queue() {
        for factor in [1, 30] {
            let during = 0..u64::MAX;
            let mut port = Port::new(8, SlowPeriod { factor, during });
            port.send_segment(0, 10 * QUEUE_BYTES);
            assert!(port.is_full(0) && !port.is_full_of_messages(0));
            let usual = QUEUE_BYTES + QUEUE_MICROS + 100;
            assert_eq!(port.send_message(0, 100), factor * usual);
        }
    }
}

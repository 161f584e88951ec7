//! The background's share of one direction of the host's link.
//!
//! Slots alone cannot hold it: one transfer among thirteen takes 8 % of a link, and half of it beside one source read.
//! While the foreground is active, the background is therefore paced at a fraction of the best rate seen.

use std::time::Duration;

use dfnode_gossip::Now;

/// The background's rate is the link's divided by this.
const SHARE_DIVISOR: u64 = 40;
/// The background's least rate, in bytes per second, for a link that has carried little so far.
const LEAST_RATE: u64 = 64 * 1024;
/// The foreground counts as active for this long after a transfer, which bridges its waits for the next one.
const HOLD: Duration = Duration::from_millis(500);
/// Background transfers may catch up on at most this much unused time, such as a wait for the other end's turn.
const MAX_CREDIT_MICROS: u64 = 500_000;
/// The longest pause, even after many large blocks that were under way when the foreground began.
const MAX_PAUSE: Duration = Duration::from_secs(20);
/// A measurement of the link takes this long and this many blocks, because a dozen blocks may end together.
const SAMPLE_TIME: Duration = Duration::from_millis(200);
const SAMPLE_BLOCKS: u32 = 64;
/// A measurement starts over after this long without a block.
const SAMPLE_GAP: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Share {
    foreground_until: Now,
    /// The time at which the background blocks transferred so far would have finished at the background's rate.
    paid_at: Now,
    /// The best rate measured, in bytes per second.
    link_rate: u64,
    sample: Option<Sample>,
}

#[derive(Debug, Clone, Copy)]
struct Sample {
    began: Now,
    last: Now,
    blocks: u32,
    bytes: u64,
}

impl Share {
    pub(super) fn note_foreground(&mut self, now: Now) {
        self.foreground_until = now + HOLD;
    }

    pub(super) fn has_recent_foreground(&self, now: Now) -> bool {
        now < self.foreground_until
    }

    /// The background's bytes per second.
    pub(super) fn rate(&self) -> u64 {
        (self.link_rate / SHARE_DIVISOR).max(LEAST_RATE)
    }

    pub(super) fn is_paid(&self, now: Now) -> bool {
        self.paid_at <= now
    }

    /// Delays the next background transfer for a block that has passed beside the foreground.
    pub(super) fn charge(&mut self, now: Now, bytes: u64) {
        let earliest = Now::from_micros(now.as_micros().saturating_sub(MAX_CREDIT_MICROS));
        let cost = Duration::from_micros(bytes.saturating_mul(1_000_000) / self.rate());
        self.paid_at = (self.paid_at.max(earliest) + cost).min(now + MAX_PAUSE);
    }

    /// Measures the link by a block of either class.
    pub(super) fn measure(&mut self, now: Now, bytes: u64) {
        let new = Sample {
            began: now,
            last: now,
            blocks: 0,
            bytes: 0,
        };
        let goes_on = |sample: &&mut Sample| now.saturating_since(sample.last) < SAMPLE_GAP;
        let Some(sample) = self.sample.as_mut().filter(goes_on) else {
            self.sample = Some(new);
            return;
        };
        sample.last = now;
        sample.blocks += 1;
        sample.bytes += bytes;
        let took = now.saturating_since(sample.began);
        if took >= SAMPLE_TIME && sample.blocks >= SAMPLE_BLOCKS {
            let rate = u128::from(sample.bytes) * 1_000_000 / took.as_micros();
            self.link_rate = self.link_rate.max(u64::try_from(rate).unwrap_or(0));
            *sample = new;
        }
    }
}

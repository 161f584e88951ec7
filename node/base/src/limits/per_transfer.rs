//! One transfer's share of a limit.
//!
//! Transfers take turns at a limit, each with the bytes of 5 ms. A source read has one share of the download limit, and
//! so do all blocks of one task from peers.

use std::sync::{Mutex, MutexGuard, PoisonError};

use super::Limiter;

/// A transfer takes at most its bytes so far, divided by this, in advance. Short transfers thus wait only for their own
/// bytes.
const ADVANCE_DIVISOR: u64 = 4;

/// Takes whole turns from a [`Limiter`], so that a transfer in small chunks gets as much as one in large chunks.
#[derive(Debug)]
pub struct TransferLimiter {
    limiter: Limiter,
    counts: Mutex<TurnCredit>,
}

#[derive(Debug, Default)]
struct TurnCredit {
    passed: u64,
    /// The unused bytes of the last turn.
    credit: u64,
}

impl TransferLimiter {
    /// Begins a transfer under `limiter`.
    pub fn new(limiter: Limiter) -> Self {
        Self {
            limiter,
            counts: Mutex::default(),
        }
    }

    /// Whether the limit is delaying bytes, of this transfer or another.
    pub fn is_exhausted(&self) -> bool {
        self.limiter.is_exhausted()
    }

    /// The longest chunk that keeps the transfer even, or `u64::MAX` without a limit.
    pub fn turn_bytes(&self) -> u64 {
        self.limiter.turn_bytes()
    }

    /// Waits until `bytes` may be transferred.
    pub async fn take(&self, mut bytes: u64) {
        while !self.limiter.is_unlimited() {
            let turn = self.turn_bytes();
            let next = {
                let mut counts = self.lock();
                let used = bytes.min(counts.credit);
                bytes -= used;
                counts.passed += used;
                // The credit may stem from a much higher limit.
                counts.credit = (counts.credit - used).min(turn);
                bytes.max(counts.passed / ADVANCE_DIVISOR).min(turn)
            };
            if bytes == 0 {
                return;
            }
            self.limiter.take(next).await;
            self.lock().credit += next;
        }
    }

    fn lock(&self) -> MutexGuard<'_, TurnCredit> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for TransferLimiter {
    fn drop(&mut self) {
        self.limiter.give_back(self.lock().credit);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::future::join_all;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn shares_are_equal_whatever_the_chunks() {
        const BYTES: u64 = 64 << 20;
        for rate in [1_000_000, 5_000_000, 40_000_000] {
            let limiter = Limiter::new(rate.to_string().parse().unwrap());
            let start = Instant::now();
            let transfers = [4096, 32 << 10, 4 << 20].map(|chunk| {
                let meter = TransferLimiter::new(limiter.clone());
                async move {
                    for _ in 0..BYTES / chunk {
                        meter.take(chunk).await;
                    }
                    start.elapsed()
                }
            });
            let due = Duration::from_millis(3 * BYTES * 1000 / rate);
            for took in join_all(transfers).await {
                assert!(took.abs_diff(due) < due / 10, "{took:?} at {rate}");
            }
        }
    }
}

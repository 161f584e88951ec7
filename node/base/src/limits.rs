//! Byte counts and rate limiting.

mod per_transfer;
mod sizes;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dfnode_gossip::Now;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

pub use self::per_transfer::TransferLimiter;
pub use self::sizes::{ByteRate, ByteSize, ParseBytesError};

/// The minimum burst, so that one socket read is not split into many short waits.
const MIN_BURST_BYTES: u64 = 64 * 1024;
/// A bucket's burst as a share of a second.
const BURSTS_PER_SEC: u64 = 20;
/// At a rate too low for [`MIN_BURST_BYTES`], the burst is one second's traffic divided by this. That is 2 % of ten
/// seconds' traffic.
const SLOW_BURSTS_PER_SEC: u64 = 5;
/// The chunk size of limited transfers. Larger chunks would make low rates uneven.
pub const SLICE_BYTES: usize = 16 * 1024;
/// Transfers take turns at a limit, each with one second's bytes divided by this. A turn is thus several times as long
/// as the timer's resolution.
const TURNS_PER_SEC: u64 = 200;
/// The least bytes of a turn, so that a low limit does not cause tiny packets.
const MIN_TURN_BYTES: u64 = 1024;
/// A limit counts as exhausted for this long after it has delayed bytes, which bridges the gaps between blocks.
const EXHAUSTED_FOR: Duration = Duration::from_millis(250);
/// The cost of one byte in the bucket's unit, microseconds × rate.
const MICROS_PER_SEC: u128 = 1_000_000;

/// A token bucket without rounding drift.
///
/// Requests are served in FIFO order, so none starves. At most `burst + rate × time` bytes pass in any interval.
#[derive(Debug, Clone)]
pub struct TokenBucket {
    rate: ByteRate,
    burst: u64,
    /// When all bytes taken so far are paid for, in microseconds × rate. This unit avoids rounding.
    paid_at: u128,
}

impl TokenBucket {
    /// A full bucket.
    pub fn new(rate: ByteRate) -> Self {
        let least = MIN_BURST_BYTES.min(rate.get() / SLOW_BURSTS_PER_SEC);
        let burst = (rate.get() / BURSTS_PER_SEC).max(least).max(1);
        Self {
            rate,
            burst,
            paid_at: 0,
        }
    }

    /// The burst size in bytes.
    pub const fn burst_bytes(&self) -> u64 {
        self.burst
    }

    /// Takes `bytes` and returns when they may be transferred: `now` or later.
    pub fn take(&mut self, now: Now, bytes: u64) -> Now {
        let rate = u128::from(self.rate.get());
        let start = self.paid_at.max(u128::from(now.as_micros()) * rate);
        self.paid_at = start.saturating_add(u128::from(bytes) * MICROS_PER_SEC);
        let go_at = self
            .paid_at
            .saturating_sub(u128::from(self.burst) * MICROS_PER_SEC)
            .div_ceil(rate);
        now.max(Now::from_micros(u64::try_from(go_at).unwrap_or(u64::MAX)))
    }
}

/// A [`TokenBucket`] that several tasks share, or no limit at all.
#[derive(Debug, Clone, Default)]
pub struct Limiter(Option<Arc<Shared>>);

#[derive(Debug)]
struct Shared {
    /// Siblings share the rate. A change wakes their waiters.
    rate: watch::Sender<Option<ByteRate>>,
    state: Mutex<State>,
    origin: Instant,
}

#[derive(Debug)]
struct State {
    bucket: Option<TokenBucket>,
    /// The last rate that the bucket has seen.
    seen: watch::Receiver<Option<ByteRate>>,
    exhausted_until: Now,
}

impl Shared {
    /// Returns the state, with a bucket for the current rate.
    fn lock(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if state.seen.has_changed().unwrap_or_default() {
            let rate = *state.seen.borrow_and_update();
            state.bucket = rate.map(TokenBucket::new);
            state.exhausted_until = Now::default();
        }
        state
    }

    fn now(&self) -> Now {
        Now::from_micros(u64::try_from(self.origin.elapsed().as_micros()).unwrap_or(u64::MAX))
    }
}

/// How long bytes that were taken have to wait, unless the rate changes.
struct TokenWait {
    length: Duration,
    changed: watch::Receiver<Option<ByteRate>>,
}

/// Bytes that go back to their limiter if the wait for them is cancelled.
struct Refund<'a> {
    limiter: &'a Limiter,
    bytes: u64,
}

impl Drop for Refund<'_> {
    fn drop(&mut self) {
        self.limiter.give_back(self.bytes);
    }
}

impl Limiter {
    /// Creates a limiter that never has a limit. This is the default.
    pub const fn unlimited() -> Self {
        Self(None)
    }

    /// Creates a limiter for `rate`. It uses the runtime's clock, which tests can pause.
    pub fn new(rate: ByteRate) -> Self {
        Self::of(Some(rate))
    }

    /// A limiter for an optional rate, which may change later.
    pub fn of(rate: Option<ByteRate>) -> Self {
        Self::following(watch::Sender::new(rate))
    }

    /// Creates a limiter with a bucket of its own, whose rate is always this one's.
    #[doc(hidden)]
    #[must_use]
    pub fn sibling(&self) -> Self {
        let shared = self.0.as_ref();
        shared.map_or_else(Self::unlimited, |shared| {
            Self::following(shared.rate.clone())
        })
    }

    fn following(rate: watch::Sender<Option<ByteRate>>) -> Self {
        let mut seen = rate.subscribe();
        seen.mark_changed();
        Self(Some(Arc::new(Shared {
            rate,
            state: Mutex::new(State {
                bucket: None,
                seen,
                exhausted_until: Now::default(),
            }),
            origin: Instant::now(),
        })))
    }

    /// Changes the rate for all clones and siblings, and releases their waiters.
    #[doc(hidden)]
    pub fn set(&self, rate: Option<ByteRate>) {
        debug_assert!(
            self.0.is_some(),
            "`Limiter::unlimited` stays so; use `Limiter::of(None)`"
        );
        if let Some(shared) = &self.0 {
            shared
                .rate
                .send_if_modified(|old| std::mem::replace(old, rate) != rate);
        }
    }

    /// Whether the burst is used up, so that bytes are being delayed.
    #[doc(hidden)]
    pub fn is_exhausted(&self) -> bool {
        self.0
            .as_ref()
            .is_some_and(|shared| shared.now() < shared.lock().exhausted_until)
    }

    /// The current rate, if there is a limit.
    #[doc(hidden)]
    pub fn rate(&self) -> Option<ByteRate> {
        *self.0.as_ref()?.rate.borrow()
    }

    /// Whether there is no limit.
    pub fn is_unlimited(&self) -> bool {
        self.rate().is_none()
    }

    /// The bytes of one turn, or `u64::MAX` without a limit.
    fn turn_bytes(&self) -> u64 {
        self.rate().map_or(u64::MAX, |rate| {
            let least = MIN_TURN_BYTES.min(TokenBucket::new(rate).burst);
            (rate.get() / TURNS_PER_SEC).max(least)
        })
    }

    /// Waits until `bytes` may be transferred. Callers take turns, so a large amount does not hold up the others.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the bytes that it was still waiting for are not charged.
    pub async fn take(&self, mut bytes: u64) {
        while bytes > 0 {
            let turn = bytes.min(self.turn_bytes());
            bytes -= turn;
            let Some(mut wait) = self.reserve(turn) else {
                continue;
            };
            let refund = Refund {
                limiter: self,
                bytes: turn,
            };
            tokio::select! {
                () = sleep(wait.length) => {}
                Ok(()) = wait.changed.changed() => {}
            }
            std::mem::forget(refund);
        }
    }

    /// Takes `bytes` and returns how long to wait before transferring them.
    pub fn claim(&self, bytes: u64) -> Duration {
        self.reserve(bytes)
            .map_or(Duration::ZERO, |wait| wait.length)
    }

    /// Takes `bytes`. Returns `None` if they may pass at once.
    fn reserve(&self, bytes: u64) -> Option<TokenWait> {
        let shared = self.0.as_ref()?;
        let (mut state, now) = (shared.lock(), shared.now());
        let due = state.bucket.as_mut()?.take(now, bytes);
        if due == now {
            return None;
        }
        state.exhausted_until = due + EXHAUSTED_FOR;
        Some(TokenWait {
            length: due - now,
            changed: state.seen.clone(),
        })
    }

    /// Returns bytes that were taken but not transferred.
    fn give_back(&self, bytes: u64) {
        if let Some(shared) = &self.0
            && let Some(bucket) = &mut shared.lock().bucket
        {
            bucket.paid_at = bucket
                .paid_at
                .saturating_sub(u128::from(bytes) * MICROS_PER_SEC);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use proptest::prelude::*;

    use super::*;

    fn rate(bytes: u64) -> ByteRate {
        ByteRate::per_sec(NonZeroU64::new(bytes).expect("not zero"))
    }

    #[tokio::test(start_paused = true)]
    async fn a_limiter_lets_bytes_go_at_its_rate() {
        let limiter = Limiter::new(rate(1_000_000));
        let start = Instant::now();
        for _ in 0..40 {
            limiter.take(50_000).await;
        }
        let seconds = start.elapsed().as_secs_f64();
        assert!((1.9..=2.0).contains(&seconds), "{seconds}");
        Limiter::unlimited().take(u64::MAX).await;
    }

    #[tokio::test(start_paused = true)]
    async fn siblings_follow_a_rate_with_separate_buckets() {
        let first = Limiter::of(None);
        let second = first.sibling();
        assert_eq!(second.claim(1 << 30), Duration::ZERO);
        first.set(Some(rate(1000)));
        let waits = [&first, &second].map(|limiter| limiter.claim(10_200));
        assert_eq!(waits, [Duration::from_secs(10); 2]);
        let start = Instant::now();
        tokio::join!(second.take(1000), async { first.set(None) });
        assert_eq!(start.elapsed(), Duration::ZERO);
        // Bytes that were taken at an earlier rate do not count against the new one.
        first.set(Some(rate(1000)));
        assert_eq!(second.claim(200), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn cancelled_bytes_are_not_charged() {
        let limiter = Limiter::new(rate(1_000_000));
        for _ in 0..100 {
            assert!(futures::FutureExt::now_or_never(limiter.take(4 << 20)).is_none());
        }
        assert!(limiter.claim(1000) <= Duration::from_millis(1));
    }

    /// Simulates consumers that saturate one bucket. Returns the time, consumer and size of each transfer.
    fn busy(bytes_per_sec: u64, chunks: &[u64], seconds: u64) -> Vec<(u64, usize, u64)> {
        let mut bucket = TokenBucket::new(rate(bytes_per_sec));
        let mut ready: Vec<(u64, usize)> = (0..chunks.len()).map(|taker| (0, taker)).collect();
        let mut gone = Vec::new();
        loop {
            ready.sort_unstable();
            let (now, taker) = ready[0];
            if now > seconds * 1_000_000 {
                return gone;
            }
            let at = bucket.take(Now::from_micros(now), chunks[taker]);
            gone.push((at.as_micros(), taker, chunks[taker]));
            ready[0].0 = at.as_micros();
        }
    }

    #[test]
    fn the_rate_holds_within_five_percent() {
        for bytes_per_sec in [64_000, 1_000_000, 12_500_000, 125_000_000, 1_000_000_000] {
            for chunks in [
                vec![1400],
                vec![SLICE_BYTES as u64],
                vec![SLICE_BYTES as u64; 3],
            ] {
                let gone = busy(bytes_per_sec, &chunks, 25);
                for start in (0..15_000_000).step_by(700_000) {
                    let window = start..start + 10_000_000;
                    let within = gone.iter().filter(|(at, ..)| window.contains(at));
                    let bytes: u64 = within.map(|(.., bytes)| bytes).sum();
                    let off = bytes.abs_diff(bytes_per_sec * 10);
                    assert!(
                        off * 20 <= bytes_per_sec * 10,
                        "{bytes} bytes in ten seconds at {bytes_per_sec}/s from {start} on"
                    );
                }
            }
        }
    }

    #[test]
    fn takers_of_one_limit_get_equal_shares() {
        let slice = SLICE_BYTES as u64;
        let gone = busy(1_000_000, &[slice; 4], 20);
        let share = |taker| -> u64 {
            let own = gone.iter().filter(|(_, one, _)| *one == taker);
            own.map(|(.., bytes)| bytes).sum()
        };
        let shares: Vec<u64> = (0..4).map(share).collect();
        let spread = shares.iter().max().unwrap() - shares.iter().min().unwrap();
        // The first consumer gets the initial burst; after that they take turns.
        assert!(spread <= slice + MIN_BURST_BYTES, "{shares:?}");
    }

    proptest! {
        #[test]
        fn throughput_never_exceeds_burst_plus_rate(
            per_sec in 1_u64..2_000_000_000,
            takes in proptest::collection::vec((0_u64..3_000_000, 0_u64..5_000_000), 1..60),
        ) {
            let mut bucket = TokenBucket::new(rate(per_sec));
            let (mut now, mut gone): (u64, Vec<(u64, u64)>) = (7, Vec::new());
            for (pause, bytes) in takes {
                now += pause;
                let go = bucket.take(Now::from_micros(now), bytes).as_micros();
                prop_assert!(go >= now);
                prop_assert!(gone.last().is_none_or(|(last, _)| *last <= go), "served in order");
                gone.push((go, bytes));
            }
            for first in 0..gone.len() {
                let mut sum = 0_u128;
                for (at, bytes) in &gone[first..] {
                    sum += u128::from(*bytes) * MICROS_PER_SEC;
                    let span = u128::from(at - gone[first].0 + 1);
                    // The first transfer may have waited before the window, so allow it on top of the burst.
                    let slack = u128::from(bucket.burst_bytes() + gone[first].1) * MICROS_PER_SEC;
                    prop_assert!(sum <= slack + span * u128::from(per_sec));
                }
            }
        }

        #[test]
        fn a_busy_bucket_wastes_nothing(per_sec in 1_000_u64..1_000_000_000, chunk in 1_u64..1_000_000) {
            let mut bucket = TokenBucket::new(rate(per_sec));
            let takes = 50;
            let last = (0..takes).map(|_| bucket.take(Now::from_micros(0), chunk)).last().expect("some");
            let due = (u128::from(chunk) * takes).saturating_sub(u128::from(bucket.burst_bytes())) * MICROS_PER_SEC;
            prop_assert_eq!(u128::from(last.as_micros()), due.div_ceil(u128::from(per_sec)));
        }
    }
}

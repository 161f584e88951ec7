//! Reads one range of a resource through as many responses as it takes.
//!
//! A [`Resume`] does no I/O. Its user requests what is [wanted](Resume::wanted), checks that the response has the same
//! version, and passes the bytes through.

use std::mem::take;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use dfnode_base::backoff::Backoff;
use tokio::time::Instant;

/// When a read tries again.
#[derive(Debug, Clone, Copy)]
pub struct RetryPolicy {
    backoff: Backoff,
    max_failures: u32,
    min_time: Duration,
    max_time: Option<Duration>,
    worthwhile_bytes: u64,
}

impl RetryPolicy {
    /// Gives up after `max_failures` consecutive attempts without a new byte.
    pub const fn new(backoff: Backoff, max_failures: u32) -> Self {
        Self {
            backoff,
            max_failures,
            min_time: Duration::ZERO,
            max_time: None,
            worthwhile_bytes: 1,
        }
    }

    /// Bounds the time without a new byte after which the read gives up. `min` applies once a response has begun.
    #[must_use]
    pub const fn lasting(mut self, min: Duration, max: Duration) -> Self {
        self.min_time = min;
        self.max_time = Some(max);
        self
    }

    /// Lets the backoff grow while each response has fewer new `bytes` than this. Default: 1.
    #[must_use]
    pub const fn worthwhile_from(mut self, bytes: u64) -> Self {
        self.worthwhile_bytes = bytes;
        self
    }
}

/// The progress of a read across responses.
#[derive(Debug)]
pub struct Resume {
    policy: RetryPolicy,
    wanted: Range<u64>,
    /// The offset of the current response's next byte.
    offset: u64,
    /// The highest offset that any response reached, if one has begun.
    furthest: Option<u64>,
    /// Bytes of the current response beyond all earlier responses.
    new_bytes: u64,
    /// Bytes of the current response that were wanted.
    wanted_bytes: u64,
    /// Consecutive attempts without progress.
    failures: u32,
    /// Consecutive attempts with less than worthwhile progress.
    poor_attempts: u32,
    progressed_at: Instant,
}

impl Resume {
    /// Starts a read of `wanted`.
    pub fn new(policy: RetryPolicy, wanted: Range<u64>) -> Self {
        Self {
            policy,
            wanted,
            offset: 0,
            furthest: None,
            new_bytes: 0,
            wanted_bytes: 0,
            failures: 0,
            poor_attempts: 0,
            progressed_at: Instant::now(),
        }
    }

    /// The bytes that are still missing.
    pub fn wanted(&self) -> Range<u64> {
        self.wanted.clone()
    }

    /// Replaces the missing range. Bytes that are read a second time do not count as progress.
    pub const fn want(&mut self, wanted: Range<u64>) {
        self.wanted = wanted;
    }

    /// The offset of the current response's next byte.
    pub const fn offset(&self) -> u64 {
        self.offset
    }

    /// Whether the last attempt made no progress.
    pub const fn is_failing(&self) -> bool {
        self.failures > 0
    }

    /// Begins a response whose first byte is at `offset`.
    pub fn begin(&mut self, offset: u64) {
        self.offset = offset;
        self.furthest.get_or_insert(0);
    }

    /// Returns the wanted part of the response's next `bytes`, which may be empty. Returns `None` if the response would
    /// leave a gap.
    pub fn accept(&mut self, mut bytes: Bytes) -> Option<Bytes> {
        let skip = self.wanted.start.checked_sub(self.offset)?;
        let (start, furthest) = (self.offset, self.furthest.unwrap_or(0));
        self.offset += bytes.len() as u64;
        self.new_bytes += self.offset.saturating_sub(start.max(furthest));
        self.furthest = Some(furthest.max(self.offset));
        let index = |count: u64| usize::try_from(count).unwrap_or(usize::MAX);
        bytes.truncate(index(self.wanted.end.saturating_sub(start)));
        let bytes = bytes.split_off(index(skip).min(bytes.len()));
        self.wanted.start += bytes.len() as u64;
        self.wanted_bytes += bytes.len() as u64;
        Some(bytes)
    }

    /// Like [`retry`](Self::retry), for an attempt that found the network interrupted. Once a response has begun, only
    /// the policy's longest time ends such attempts, if it has one.
    pub fn retry_in_gap(&mut self) -> Option<Duration> {
        let outlasts = self.furthest.is_some()
            && self.progressed_at.elapsed() < self.policy.max_time.unwrap_or_default();
        let pause = self.policy.backoff.delay(self.poor_attempts);
        self.retry(false).or_else(|| outlasts.then_some(pause))
    }

    /// Ends an attempt. Returns the pause before the next one, or `None` to give up.
    ///
    /// `is_complete` says that the response ended as announced, as it does if the server limits its size.
    pub fn retry(&mut self, is_complete: bool) -> Option<Duration> {
        let (new, wanted) = (take(&mut self.new_bytes), take(&mut self.wanted_bytes));
        let progress = if is_complete { new.max(wanted) } else { new };
        if progress > 0 {
            (self.failures, self.progressed_at) = (0, Instant::now());
        } else {
            self.failures += 1;
        }
        let (policy, lasted) = (self.policy, self.progressed_at.elapsed());
        let is_early = self.furthest.is_some() && lasted < policy.min_time;
        if self.failures >= policy.max_failures && !is_early
            || policy.max_time.is_some_and(|max| lasted >= max)
        {
            return None;
        }
        if progress < policy.worthwhile_bytes {
            self.poor_attempts = self.poor_attempts.saturating_add(1);
            return Some(policy.backoff.delay(self.poor_attempts));
        }
        self.poor_attempts = 0;
        Some(if is_complete {
            Duration::ZERO
        } else {
            policy.backoff.delay(0)
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const POLICY: RetryPolicy = RetryPolicy::new(Backoff::new(SECOND, Duration::from_secs(8)), 3);

    /// Runs an attempt whose response has the bytes of `range`. Returns the pause in seconds.
    fn attempt(resume: &mut Resume, range: Range<u8>, is_complete: bool) -> Option<u64> {
        resume.begin(range.start.into());
        assert!(resume.accept(range.collect()).is_some());
        resume.retry(is_complete).map(|pause| pause.as_secs())
    }

    #[test]
    fn only_new_bytes_reset_the_failures() {
        let mut resume = Resume::new(POLICY, 0..100);
        let pauses = [0..10, 0..10, 5..11, 0..11, 0..0, 0..5]
            .map(|range| attempt(&mut resume, range, false));
        assert_eq!(pauses, [Some(1), Some(2), Some(1), Some(2), Some(4), None]);
    }

    #[test]
    fn only_short_responses_are_slowed_down() {
        let mut resume = Resume::new(POLICY.worthwhile_from(10), 0..100);
        let pauses =
            [0..10, 10..11, 11..12, 12..13, 13..30].map(|range| attempt(&mut resume, range, true));
        assert_eq!(pauses, [0, 2, 4, 8, 0].map(Some));
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_begun_read_gets_the_minimum_time() {
        for (has_begun, min, max, seconds) in
            [(false, 15, 99, 6), (true, 15, 99, 22), (true, 15, 9, 14)]
        {
            let mut resume = Resume::new(POLICY.lasting(SECOND * min, SECOND * max), 0..100);
            if has_begun {
                resume.begin(0);
            }
            let began = Instant::now();
            while let Some(pause) = resume.retry(false) {
                tokio::time::advance(pause).await;
            }
            assert_eq!(began.elapsed().as_secs(), seconds);
        }
    }

    proptest! {
        #[test]
        fn any_responses_give_the_range_in_order(wanted: Range<u8>, responses: Vec<Range<u8>>, chunk in 1_usize..40) {
            let mut resume = Resume::new(POLICY, wanted.start.into()..wanted.end.into());
            let mut read = Vec::new();
            for response in responses.into_iter().chain(Some(0..u8::MAX)) {
                let has_gap = u64::from(response.start) > resume.wanted().start;
                resume.begin(response.start.into());
                for bytes in response.collect::<Vec<_>>().chunks(chunk) {
                    let Some(bytes) = resume.accept(Bytes::copy_from_slice(bytes)) else {
                        prop_assert!(has_gap || resume.wanted().is_empty());
                        break;
                    };
                    read.extend(bytes);
                }
            }
            prop_assert_eq!(read, wanted.collect::<Vec<_>>());
        }
    }
}

//! Bounds what the reads of sources bring in at once.
//!
//! Each open response costs memory. If this host is the limit, further ones gain nothing, so new files wait in line. If
//! the sources are the limit, the line moves on.
//!
//! While 128 reads are open and the host's disk or processors are the limit, a probe waits in line, for up to four
//! minutes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use dfnode_store::Store;
use futures::FutureExt as _;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::{Duration, Instant, sleep, timeout};

use super::requests::Permit;

/// The bytes of all reads' blocks that may wait for the loop. Reads pause at the limit.
const MAX_UNVERIFIED_BYTES: u32 = 16 * 1024 * 1024;
/// This many reads start at once in any case.
const FREE_READS: usize = 128;
/// The interval between the starts of further reads. If the timer is late by this much, the processors are overloaded.
const START_PERIOD: Duration = Duration::from_millis(10);
/// After this host was the bottleneck, no further read starts for this long.
const CALM_TIME: Duration = Duration::from_secs(1);
/// The longest wait in line. It is below the time after which a silent source counts as failed.
const MAX_WAIT: Duration = Duration::from_mins(4);

/// Shared by all reads of a node.
pub(super) struct ReadLimiter {
    /// One permit for each of [`MAX_UNVERIFIED_BYTES`].
    permits: Arc<Semaphore>,
    open: AtomicUsize,
    /// Whether a read has paused for the loop or the disk since the line last looked.
    has_paused: AtomicBool,
    /// Locked by the first read in line. It holds the time until which this host counts as the bottleneck.
    line: Mutex<Instant>,
}

/// Counts a read as open until it is dropped.
pub(super) struct OpenReadGuard<'a>(&'a ReadLimiter);

impl Drop for OpenReadGuard<'_> {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Relaxed);
    }
}

impl ReadLimiter {
    pub(super) fn new() -> Self {
        Self {
            permits: Arc::new(Semaphore::new(MAX_UNVERIFIED_BYTES as usize)),
            open: AtomicUsize::new(0),
            has_paused: AtomicBool::new(false),
            line: Mutex::new(Instant::now()),
        }
    }

    /// Counts a read. One that `is_first` of its file may have to wait.
    pub(super) async fn open(&self, is_first: bool) -> OpenReadGuard<'_> {
        if is_first {
            let _ = timeout(MAX_WAIT, self.wait_in_line()).await;
        }
        self.open.fetch_add(1, Relaxed);
        OpenReadGuard(self)
    }

    async fn wait_in_line(&self) {
        let mut busy_until = self.line.lock().await;
        while self.open.load(Relaxed) >= FREE_READS {
            let began = Instant::now();
            sleep(START_PERIOD).await;
            if self.has_paused.swap(false, Relaxed) || began.elapsed() > 2 * START_PERIOD {
                *busy_until = Instant::now() + CALM_TIME;
            } else if *busy_until <= Instant::now() {
                return;
            }
        }
    }

    /// Waits until the loop and the disk can take so many more bytes.
    pub(super) async fn permit(&self, store: &Store, bytes: usize) -> Permit {
        let bytes = u32::try_from(bytes).map_or(MAX_UNVERIFIED_BYTES, |bytes| {
            bytes.min(MAX_UNVERIFIED_BYTES)
        });
        let is_full = self.permits.available_permits() < bytes as usize;
        if is_full || store.write_capacity().now_or_never().is_none() {
            self.has_paused.store(true, Relaxed);
        }
        let permit = Arc::clone(&self.permits).acquire_many_owned(bytes).await;
        store.write_capacity().await;
        permit.ok().map(Arc::new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn new_files_wait_only_for_a_busy_host() {
        let (intake, began) = (ReadLimiter::new(), Instant::now());
        let mut open = Vec::new();
        for _ in 0..FREE_READS {
            open.push(intake.open(true).await);
        }
        intake.has_paused.store(true, Relaxed);
        open.push(intake.open(false).await);
        assert_eq!(began.elapsed(), Duration::ZERO);
        open.push(intake.open(true).await);
        assert!(began.elapsed() >= CALM_TIME);
        open.push(intake.open(true).await);
        assert!(began.elapsed() < 2 * CALM_TIME);
        open.clear();
        intake.has_paused.store(true, Relaxed);
        assert!(intake.wait_in_line().now_or_never().is_some());
    }
}

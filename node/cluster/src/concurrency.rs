//! Runs the downloads of a job or volume, as many at once as pay and as the memory allows.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::time::Duration;

use dfnode_base::memory::files_at_once;
use futures::stream::{self, FuturesUnordered};
use futures::{Stream, StreamExt as _};
use tokio::sync::{OnceCell, Semaphore};
use tokio::time::Instant;

/// A round shows a rate once it has lasted this long, and each place has finished two files.
const MIN_ROUND_TIME: Duration = Duration::from_millis(500);
/// Twice as many files at once must raise the rate by this factor.
const MIN_GAIN: f64 = 1.4;
/// After they have not, they are tried again after so many rounds.
const ROUNDS_BETWEEN_TRIALS: u32 = 16;
/// The time for a server to notice that connections have closed.
const CROWDED_PAUSE: Duration = Duration::from_millis(250);

/// The downloads of one job or volume. A failure among more files than it began with narrows it to that number for good,
/// because a server may refuse excess connections with any status.
pub(crate) struct DownloadSemaphore {
    least: usize,
    most: usize,
    has_widened: AtomicBool,
    is_narrowed: AtomicBool,
    /// Each attempt holds one.
    places: Semaphore,
    /// Set once only `least` places are left.
    drained: OnceCell<()>,
}

impl DownloadSemaphore {
    pub(crate) fn new(is_from_web: bool) -> Self {
        Self::between(files_at_once(is_from_web), files_at_once(false))
    }

    fn between(least: usize, most: usize) -> Self {
        Self {
            least,
            most,
            has_widened: AtomicBool::new(false),
            is_narrowed: AtomicBool::new(false),
            places: Semaphore::new(most),
            drained: OnceCell::new(),
        }
    }

    /// Yields the results of `downloads` in the order in which they end.
    pub(crate) fn run<F: Future>(
        &self,
        mut downloads: impl Iterator<Item = F>,
    ) -> impl Stream<Item = F::Output> {
        let mut width = ParallelFileTuner::new(self.least, self.most);
        let mut running = FuturesUnordered::new();
        stream::poll_fn(move |cx| {
            let is_narrowed = self.is_narrowed.load(Relaxed);
            let files = if is_narrowed { self.least } else { width.files };
            let free = files.saturating_sub(running.len());
            running.extend(downloads.by_ref().take(free));
            self.has_widened
                .fetch_or(running.len() > self.least, Relaxed);
            let next = running.poll_next_unpin(cx);
            if matches!(next, Poll::Ready(Some(_))) {
                width.count_file(Instant::now());
            }
            next
        })
    }

    /// Runs one attempt at a file. If the width may have made it fail, this also returns the pause before another one,
    /// which happens at most once for a file.
    pub(crate) async fn attempt<T, E>(
        &self,
        download: impl Future<Output = Result<T, E>>,
    ) -> (Result<T, E>, Option<Duration>) {
        let is_narrow = self.is_narrowed.load(Relaxed);
        if is_narrow {
            self.drained.get_or_init(|| self.drain()).await;
        }
        let _place = self.places.acquire().await;
        let result = download.await;
        let was_crowded = result.is_err() && !is_narrow && self.has_widened.load(Relaxed);
        self.is_narrowed.fetch_or(was_crowded, Relaxed);
        (result, was_crowded.then_some(CROWDED_PAUSE))
    }

    /// Takes the excess places away as their attempts end.
    async fn drain(&self) {
        for _ in self.least..self.most {
            if let Ok(place) = self.places.acquire().await {
                place.forget();
            }
        }
    }
}

/// The number of files at once, which doubles while more files per second end.
struct ParallelFileTuner {
    files: usize,
    most: usize,
    round_began: Instant,
    ended: u32,
    /// The files per second with half the width, while this one is on trial.
    rate_before: Option<f64>,
    rounds_to_wait: u32,
}

impl ParallelFileTuner {
    fn new(files: usize, most: usize) -> Self {
        Self {
            files,
            most,
            round_began: Instant::now(),
            ended: 0,
            rate_before: None,
            rounds_to_wait: 0,
        }
    }

    fn count_file(&mut self, now: Instant) {
        self.ended += 1;
        let took = now - self.round_began;
        if took < MIN_ROUND_TIME || (self.ended as usize) < 2 * self.files {
            return;
        }
        let rate = f64::from(self.ended) / took.as_secs_f64();
        (self.round_began, self.ended) = (now, 0);
        if self
            .rate_before
            .take()
            .is_some_and(|before| rate < before * MIN_GAIN)
        {
            (self.files, self.rounds_to_wait) = (self.files / 2, ROUNDS_BETWEEN_TRIALS);
        } else if self.rounds_to_wait > 0 {
            self.rounds_to_wait -= 1;
        } else if 2 * self.files <= self.most {
            (self.files, self.rate_before) = (2 * self.files, Some(rate));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_refusal_of_excess_connections_fails_no_file() {
        let (in_flight, open, refused) = (
            DownloadSemaphore::between(8, 64),
            Cell::new(0),
            Cell::new(0),
        );
        let read = async || {
            if open.get() == 8 {
                refused.set(refused.get() + 1);
                return Err(());
            }
            open.set(open.get() + 1);
            sleep(Duration::from_secs(1)).await;
            open.set(open.get() - 1);
            Ok(())
        };
        let file = async || match in_flight.attempt(read()).await {
            (_, Some(_)) => in_flight.attempt(read()).await.0,
            (result, None) => result,
        };
        let files = std::iter::repeat_with(|| Box::pin(file())).take(200);
        let results: Vec<_> = in_flight.run(files).collect().await;
        assert_eq!(results, [Ok(()); 200]);
        assert!((1..=16).contains(&refused.get()));
    }

    #[tokio::test(start_paused = true)]
    async fn the_width_follows_the_rate() {
        // Each connection brings a file per second, up to the link's rate.
        for (link, most, expected) in [(5, 64, 8), (30, 64, 32), (999, 64, 64), (999, 20, 16)] {
            let (mut width, mut now) = (ParallelFileTuner::new(8, most), Instant::now());
            for _ in 0..260 {
                now += Duration::from_secs(1) / u32::try_from(width.files.min(link)).unwrap();
                width.count_file(now);
            }
            assert_eq!(width.files, expected, "{link} {most}");
        }
    }
}

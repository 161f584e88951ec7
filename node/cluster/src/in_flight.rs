//! Runs the downloads of a job or volume, as many at once as pay and as the memory allows.

use std::task::Poll;
use std::time::Duration;

use dfnode_base::memory::files_at_once;
use futures::stream::{self, FuturesUnordered};
use futures::{Stream, StreamExt as _};
use tokio::time::Instant;

/// A round shows a rate once it has lasted this long, and each place has finished two files.
const MIN_ROUND_TIME: Duration = Duration::from_millis(500);
/// Twice as many files at once must raise the rate by this factor.
const MIN_GAIN: f64 = 1.4;
/// After they have not, they are tried again after so many rounds.
const ROUNDS_BETWEEN_TRIALS: u32 = 16;

/// Yields the results of `downloads` in the order in which they end.
pub(crate) fn run<F: Future>(
    mut downloads: impl Iterator<Item = F>,
    is_from_web: bool,
) -> impl Stream<Item = F::Output> {
    let mut width = Width::new(files_at_once(is_from_web), files_at_once(false));
    let mut running = FuturesUnordered::new();
    stream::poll_fn(move |cx| {
        let free = width.files.saturating_sub(running.len());
        running.extend(downloads.by_ref().take(free));
        let next = running.poll_next_unpin(cx);
        if matches!(next, Poll::Ready(Some(_))) {
            width.count_file(Instant::now());
        }
        next
    })
}

/// The number of files at once, which doubles while more files per second end.
struct Width {
    files: usize,
    most: usize,
    round_began: Instant,
    ended: u32,
    /// The files per second with half the width, while this one is on trial.
    rate_before: Option<f64>,
    rounds_to_wait: u32,
}

impl Width {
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
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_width_follows_the_rate() {
        // Each connection brings a file per second, up to the link's rate.
        for (link, most, expected) in [(5, 64, 8), (30, 64, 32), (999, 64, 64), (999, 20, 16)] {
            let (mut width, mut now) = (Width::new(8, most), Instant::now());
            for _ in 0..260 {
                now += Duration::from_secs(1) / u32::try_from(width.files.min(link)).unwrap();
                width.count_file(now);
            }
            assert_eq!(width.files, expected, "{link} {most}");
        }
    }
}

//! Keeps a folder of many small files from filling the log: beyond a limit, one line counts their downloads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dfnode_api::get::GetSummary;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};
use tracing::info;

/// A larger file always gets a line of its own.
const MAX_SMALL_BYTES: u64 = 1 << 20;
/// So many small downloads of one [`PERIOD`] get a line of their own.
const MAX_LINES: u32 = 40;
const PERIOD: Duration = Duration::from_secs(10);

/// Who has asked: a user, or else the proxy or a job.
type Requester = (Option<String>, Option<&'static str>);

/// The successful small downloads of the last seconds.
#[derive(Debug, Default)]
pub(crate) struct Bursts(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// When the first of the downloads in `lines` ended.
    since: Option<Instant>,
    lines: u32,
    /// The downloads without a line, while a burst lasts. The host's users bound its size.
    counted: Option<BTreeMap<Requester, Total>>,
}

#[derive(Debug)]
struct Total {
    first_url: String,
    files: u64,
    bytes: u64,
    from_peers: u64,
    from_source: u64,
    from_cache: u64,
}

impl Bursts {
    /// Counts a successful download if it belongs to a burst. Otherwise it returns `false`, and the caller logs it.
    pub(crate) fn count(
        &self,
        url: &str,
        user: Option<&str>,
        via: Option<&'static str>,
        summary: &GetSummary,
    ) -> bool {
        let Ok(runtime) = Handle::try_current() else {
            return false;
        };
        if summary.bytes > MAX_SMALL_BYTES {
            return false;
        }
        let mut state = self.0.lock();
        let is_new = state.counted.is_none();
        if is_new && state.takes_line(Instant::now()) {
            return false;
        }
        let counted = state.counted.get_or_insert_default();
        let total = counted.entry((user.map(str::to_owned), via));
        total.or_insert_with(|| Total::new(url)).add(summary);
        // A runtime that is shutting down drops the new task at once, which takes the lock.
        drop(state);
        if is_new {
            runtime.spawn(Reporter(Arc::clone(&self.0)).run());
        }
        true
    }
}

impl State {
    /// Whether the period has room for one more line.
    fn takes_line(&mut self, now: Instant) -> bool {
        if self.since.is_none_or(|since| now - since >= PERIOD) {
            (self.since, self.lines) = (Some(now), 0);
        }
        self.lines += 1;
        self.lines <= MAX_LINES
    }
}

impl Total {
    fn new(url: &str) -> Self {
        Self {
            first_url: url.to_owned(),
            files: 0,
            bytes: 0,
            from_peers: 0,
            from_source: 0,
            from_cache: 0,
        }
    }

    const fn add(&mut self, summary: &GetSummary) {
        self.files += 1;
        self.bytes += summary.bytes;
        self.from_peers += summary.from_peers;
        self.from_source += summary.from_source;
        self.from_cache += summary.from_cache;
    }
}

/// Logs the totals of one burst. Dropping it ends the burst, so a node that stops logs the rest.
struct Reporter(Arc<Mutex<State>>);

impl Reporter {
    async fn run(self) {
        loop {
            sleep(PERIOD).await;
            let counted = self.0.lock().counted.replace(BTreeMap::new());
            if log(counted) <= MAX_LINES.into() {
                return;
            }
        }
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        let counted = self.0.lock().counted.take();
        log(counted);
    }
}

/// Returns the number of downloads.
fn log(counted: Option<BTreeMap<Requester, Total>>) -> u64 {
    let mut files = 0;
    for ((user, via), total) in counted.unwrap_or_default() {
        files += total.files;
        info!(
            files = total.files,
            first_url = %total.first_url,
            user = user.map(display),
            via = via.map(display),
            bytes = total.bytes,
            from_peers = total.from_peers,
            from_source = total.from_source,
            from_cache = total.from_cache,
            "further small downloads done"
        );
    }
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of `files` downloads get a line of their own.
    fn lines(bursts: &Bursts, files: u32, bytes: u64) -> usize {
        let summary = GetSummary {
            bytes,
            ..GetSummary::default()
        };
        let is_logged = |_: &u32| !bursts.count("url", Some("alice"), None, &summary);
        (0..files).filter(is_logged).count()
    }

    #[tokio::test(start_paused = true)]
    async fn lines_return_when_a_burst_has_ended() {
        let bursts = Bursts::default();
        assert_eq!(lines(&bursts, 1000, 5000), 40);
        assert_eq!(lines(&bursts, 50, MAX_SMALL_BYTES + 1), 50);
        sleep(PERIOD * 3 / 2).await;
        assert_eq!(lines(&bursts, 3, 5000), 0, "the last period was a burst");
        sleep(PERIOD).await;
        assert_eq!(lines(&bursts, 1000, 5000), 40);
    }
}

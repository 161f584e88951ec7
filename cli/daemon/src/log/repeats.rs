//! Keeps one cause from filling the log with a line for each file: beyond a limit, one line counts equal messages.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};
use tracing::field::Field;
use tracing::{Event, Level, Metadata, Subscriber, info, warn};
use tracing_subscriber::layer::{Context, Layer};

/// So many equal messages of one [`PERIOD`] get a line of their own.
const MAX_LINES: u64 = 5;
const PERIOD: Duration = Duration::from_mins(1);
/// Maximum number of different messages that are counted. Further ones get their lines.
const MAX_MESSAGES: usize = 256;
/// These lines are the record of the downloads. The node sums up those of small files itself.
const RECORDS: [&str; 2] = ["download done", "download failed"];
/// The modules whose lines are about one request, although they name no URL or task.
const REQUEST_TARGETS: [&str; 5] = [
    "dfnode_proxy::serve",
    "dfnode_proxy::hub",
    "dfnode_content",
    "dfnode_api",
    "dfnode_source",
];

/// The recent messages about files.
#[derive(Clone)]
pub(super) struct RepeatCounts {
    counts: Arc<Mutex<BTreeMap<String, RepeatDecision>>>,
    /// Whether the log's level asks for every line.
    is_verbose: fn() -> bool,
}

enum RepeatDecision {
    /// The message has had so many lines since this time.
    Shown(u64, Instant),
    /// It was left out so often since the last sum. A [`RepeatReporter`] runs.
    Omitted(u64),
}

impl RepeatCounts {
    pub(super) fn new(is_verbose: fn() -> bool) -> Self {
        Self {
            counts: Arc::default(),
            is_verbose,
        }
    }

    fn counts(&self) -> MutexGuard<'_, BTreeMap<String, RepeatDecision>> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts a message, and returns whether it gets a line.
    fn admit(&self, runtime: &Handle, level: Level, message: String) -> bool {
        let (mut counts, now) = (self.counts(), Instant::now());
        counts.retain(
            |_, it| !matches!(it, RepeatDecision::Shown(_, since) if now - *since >= PERIOD),
        );
        if counts.len() >= MAX_MESSAGES && !counts.contains_key(&message) {
            return true;
        }
        match counts
            .entry(message.clone())
            .or_insert(RepeatDecision::Shown(0, now))
        {
            RepeatDecision::Shown(lines, _) if *lines < MAX_LINES => {
                *lines += 1;
                return true;
            }
            RepeatDecision::Omitted(times) => {
                *times += 1;
                return false;
            }
            count @ RepeatDecision::Shown(..) => *count = RepeatDecision::Omitted(1),
        }
        // A runtime that is shutting down drops the new task at once, which takes the lock.
        drop(counts);
        let reporter = RepeatReporter {
            repeats: self.clone(),
            level,
            message,
        };
        runtime.spawn(reporter.run());
        false
    }
}

impl<S: Subscriber> Layer<S> for RepeatCounts {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let about = event.metadata();
        if (self.is_verbose)() || !is_about_a_file(about) {
            return true;
        }
        let Ok(runtime) = Handle::try_current() else {
            return true;
        };
        let mut message = String::new();
        event.record(&mut |field: &Field, value: &dyn Debug| {
            if field.name() == "message" {
                message = format!("{value:?}");
            }
        });
        RECORDS.contains(&message.as_str()) || self.admit(&runtime, *about.level(), message)
    }
}

fn is_about_a_file(about: &Metadata<'_>) -> bool {
    let mut fields = about.fields().iter();
    fields.any(|it| matches!(it.name(), "url" | "task"))
        || REQUEST_TARGETS
            .iter()
            .any(|it| about.target().starts_with(it))
}

/// Logs the sums of one message while it is frequent. Dropping it logs the rest, as when the daemon stops.
struct RepeatReporter {
    repeats: RepeatCounts,
    level: Level,
    message: String,
}

impl RepeatReporter {
    async fn run(self) {
        loop {
            sleep(PERIOD).await;
            let count = self
                .repeats
                .counts()
                .insert(self.message.clone(), RepeatDecision::Omitted(0));
            if self.log(count.as_ref()) <= MAX_LINES {
                return;
            }
        }
    }

    /// Returns the number of omitted lines.
    fn log(&self, count: Option<&RepeatDecision>) -> u64 {
        let Some(&RepeatDecision::Omitted(times @ 1..)) = count else {
            return 0;
        };
        if self.level <= Level::WARN {
            warn!(times, "repeated: {}", self.message);
        } else {
            info!(times, "repeated: {}", self.message);
        }
        times
    }
}

impl Drop for RepeatReporter {
    fn drop(&mut self) {
        let count = self.repeats.counts().remove(&self.message);
        self.log(count.as_ref());
    }
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::layer::SubscriberExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn one_line_counts_a_repeated_message() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let log = tracing_subscriber::fmt()
            .with_ansi(false)
            .with_writer(file.reopen().unwrap());
        let _log = tracing::subscriber::set_default(log.finish().with(RepeatCounts::new(|| false)));
        let count = |words| {
            std::fs::read_to_string(&file)
                .unwrap()
                .matches(words)
                .count()
        };
        for round in 1..=2 {
            for task in 0..100 {
                warn!(task, "no answer");
                warn!(task, "download failed");
            }
            sleep(3 * PERIOD).await;
            let found = ["no answer task", "no answer times=95", "download failed"].map(count);
            assert_eq!(found, [5, 1, 100].map(|lines| lines * round));
        }
    }
}

//! What a download waits for, and how its source behaves meanwhile.

use std::sync::Arc;
use std::time::Duration;

use dfnode_base::ambient::{Clock, unix_millis};
use dfnode_gossip::Now;
use dfnode_source::{Pause, is_web};
use dfnode_tracker::{SourceFailure, WaitReason};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use url::Url;

/// The limit on the failed reads that are remembered.
const MAX_ERRORS: usize = 3;

/// How the source has behaved since a download last received data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceWait {
    /// The time since the last data, even if that did not complete a block.
    pub silence: Duration,
    /// The attempt that follows a failed read, if one has failed.
    pub retry: Option<Retry>,
}

/// Another attempt to read the source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retry {
    /// Why the attempt before it failed.
    pub cause: String,
    /// This host's attempt number. The first retry is attempt 2.
    pub attempt: u32,
    /// The usual number of attempts. A download that has begun gets more if they fail quickly.
    pub of: u32,
}

/// What a download currently waits for. Clones share the value, which may be a few seconds old.
#[derive(Debug, Clone, Default)]
pub struct WaitReasonCell(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<WaitState>,
    retried: Notify,
}

#[derive(Debug, Default)]
struct WaitState {
    reason: Option<WaitReason>,
    /// The source's behaviour, and when its silence was measured.
    source: Option<(SourceWait, Now)>,
    /// When the reason was last set.
    set_at: Option<Now>,
    past: WaitHistory,
    has_final_failure: bool,
    /// The end of the long pause that the last failed read asked for.
    paused_until: Option<Now>,
}

/// What a download has been through.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WaitHistory {
    /// How long it has waited for each reason.
    pub times: Vec<(WaitReason, Duration)>,
    /// Its last failed reads, each with its time in milliseconds since 1970.
    pub errors: Vec<(u64, String)>,
}

impl WaitHistory {
    /// Counts a wait.
    pub fn add(&mut self, reason: WaitReason, time: Duration) {
        match self.times.iter_mut().find(|(known, _)| *known == reason) {
            Some((_, sum)) => *sum = sum.saturating_add(time),
            None => self.times.push((reason, time)),
        }
    }

    /// Remembers an error, in place of the oldest.
    pub fn add_error(&mut self, unix_ms: u64, text: String) {
        self.errors.push((unix_ms, text));
        self.errors
            .drain(..self.errors.len().saturating_sub(MAX_ERRORS));
    }
}

impl WaitReasonCell {
    /// Returns the latest reason, or `None` if the node has named none.
    pub fn get(&self) -> Option<WaitReason> {
        self.0.state.lock().reason
    }

    /// Returns how the source behaves, or `None` if the node has not said.
    pub fn source(&self) -> Option<SourceWait> {
        let (mut source, measured) = self.0.state.lock().source.clone()?;
        let age = Clock::now().saturating_since(measured);
        source.silence = source.silence.saturating_add(age);
        Some(source)
    }

    #[doc(hidden)]
    pub fn set(&self, reason: Option<WaitReason>) {
        let (mut state, now) = (self.0.state.lock(), Clock::now());
        state.reason = reason;
        // The time since the last call counts for the new reason, because the first reason lasts only a moment.
        if let Some((reason, since)) = reason.zip(state.set_at.replace(now)) {
            state.past.add(reason, now - since);
        }
    }

    /// What the download has waited for so far.
    #[doc(hidden)]
    pub fn waits(&self) -> WaitHistory {
        let state = self.0.state.lock();
        let mut waits = state.past.clone();
        if let Some((reason, since)) = state.reason.zip(state.set_at) {
            waits.add(reason, Clock::now() - since);
        }
        waits
    }

    #[doc(hidden)]
    pub fn set_source(&self, source: Option<SourceWait>) {
        let is_retry = source.as_ref().is_some_and(|source| source.retry.is_some());
        self.0.state.lock().source = source.map(|source| (source, Clock::now()));
        if is_retry {
            self.0.retried.notify_one();
        }
    }

    /// Restarts the silence and the count of attempts.
    #[doc(hidden)]
    pub fn reset_source(&self) {
        self.set_source(Some(SourceWait::default()));
    }

    /// Records that the source has sent data.
    ///
    /// A pause that it has asked for goes on, because the data belongs to a request that was made before.
    #[doc(hidden)]
    pub fn note_source_data(&self) {
        if !self.is_paused() {
            self.reset_source();
        }
    }

    /// Whether the source has asked for a long pause that still lasts.
    fn is_paused(&self) -> bool {
        let until = self.0.state.lock().paused_until;
        until.is_some_and(|until| Clock::now() < until)
    }

    /// Counts a failed read of `url`, if such a failure is retried, against `of` attempts.
    #[doc(hidden)]
    pub fn note_failure(&self, url: &Url, failure: &SourceFailure, of: u32) {
        self.0.state.lock().has_final_failure = matches!(failure, SourceFailure::Final { .. });
        let cause = match failure {
            SourceFailure::Transient { what } => what.clone(),
            SourceFailure::Busy {
                status,
                retry_after_ms,
            } if !failure.is_over_quota() => format!(
                "{} is busy (status {status}) and gets a pause of {} s",
                url.host_str()
                    .filter(|_| is_web(url))
                    .unwrap_or("the source"),
                retry_after_ms.div_ceil(1000)
            ),
            SourceFailure::Busy { .. }
            | SourceFailure::Refused { .. }
            | SourceFailure::NotFound
            | SourceFailure::Final { .. }
            | SourceFailure::Changed => return,
        };
        self.0
            .state
            .lock()
            .past
            .add_error(unix_millis(), cause.clone());
        if let Some(pause) = Pause::of(failure) {
            self.0.state.lock().paused_until = Some(Clock::now() + pause.length);
        } else if self.is_paused() {
            // The download waits for the pause, whatever becomes of the requests that were under way.
            return;
        }
        if let Some((source, _)) = &mut self.0.state.lock().source {
            let failed = source.retry.as_ref().map_or(1, |retry| retry.attempt);
            let attempt = failed.saturating_add(1);
            source.retry = Some(Retry { cause, attempt, of });
        }
        self.0.retried.notify_one();
    }

    /// Whether the last failed read would fail in the same way again. The download's error does not tell that.
    #[doc(hidden)]
    pub fn has_final_failure(&self) -> bool {
        self.0.state.lock().has_final_failure
    }

    /// Waits until there may be a new [`Retry`]. Only one waiter wakes up.
    pub async fn retried(&self) {
        self.0.retried.notified().await;
    }
}

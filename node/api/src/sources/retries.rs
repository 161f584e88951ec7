//! Repeats the questions that precede a download, while their source is down or busy.

use std::time::Duration;

use dfnode_source::Pause;
use dfnode_source::hubs::HubPath;
use dfnode_tracker::SourceFailure;
use dfnode_tracker::source_retries::MAX_FAILURES;
use tokio::time::{Instant, sleep};
use tracing::info;
use url::Url;

use crate::get::{Fetch, GetError, WaitReasonCell};
use crate::stale_if_error::{Answer, Attempt};

/// The pauses before further attempts at a listing, or at a hub's digest.
pub const RETRY_PAUSES: [Duration; 4] = [
    Duration::from_millis(200),
    Duration::from_secs(1),
    Duration::from_secs(2),
    Duration::from_secs(4),
];

/// An attempt that fails only after this time has already waited as long as curl would, so none follows.
const LONG_ATTEMPT: Duration = Duration::from_mins(2);

/// Who waits for an answer.
pub(super) enum RetryWaitMode {
    /// The download of this URL, which is told of each pause.
    Download(WaitReasonCell, Url),
    /// A caller that gets an error in the place of a longer pause.
    Within(Duration),
}

impl RetryWaitMode {
    pub(super) const PATIENT: Self = Self::Within(Duration::MAX);

    /// See [`with_retries`].
    pub(super) async fn retry<T, F>(&self, ask: impl Fn(usize) -> F) -> Result<T, GetError>
    where
        F: Future<Output = Result<T, SourceFailure>>,
    {
        for (failures, least) in RETRY_PAUSES.into_iter().enumerate() {
            let asked = Instant::now();
            let pause = match ask(failures).await {
                Err(SourceFailure::Transient { .. }) if asked.elapsed() < LONG_ATTEMPT => least,
                // Only the last attempt lets all notes answer.
                Err(failure) if failure.is_over_quota() => break,
                Err(failure @ SourceFailure::Busy { retry_after_ms, .. }) => {
                    self.announce(&failure)?;
                    Duration::from_millis(retry_after_ms).clamp(least, Pause::MAX)
                }
                Err(failure @ SourceFailure::Final { .. }) => {
                    self.announce(&failure)?;
                    return Err(failure.into());
                }
                outcome => return Ok(outcome?),
            };
            sleep(pause).await;
        }
        match ask(RETRY_PAUSES.len()).await {
            // The caller has waited enough.
            Err(failure @ SourceFailure::Busy { status, .. }) if !failure.is_over_quota() => {
                Err(GetError::busy(status))
            }
            outcome => Ok(outcome?),
        }
    }

    fn announce(&self, failure: &SourceFailure) -> Result<(), GetError> {
        match (self, Pause::of(failure)) {
            (Self::Download(cell, url), _) => cell.note_failure(url, failure, MAX_FAILURES),
            (Self::Within(limit), Some(pause)) if pause.length > *limit => {
                return Err(GetError::paused(pause));
            }
            (Self::Within(_), Some(pause)) => info!("a source {pause}; waiting"),
            (Self::Within(_), None) => {}
        }
        Ok(())
    }
}

/// Repeats `ask` while the source is down or busy, and tells it how many attempts have failed.
///
/// # Errors
/// With the last failure.
pub async fn with_retries<T, F>(ask: impl Fn(usize) -> F) -> Result<T, GetError>
where
    F: Future<Output = Result<T, SourceFailure>>,
{
    RetryWaitMode::PATIENT.retry(ask).await
}

/// Makes an attempt. If a hub asks for a long pause, makes a second that the notes may answer, and returns the pause too.
pub(super) async fn ask_or_recall<'a, T>(
    request: &'a Fetch,
    failures: usize,
    ask: impl Fn(Attempt<'a>) -> Answer<'a, T>,
) -> Result<(T, Option<Pause>), SourceFailure> {
    let attempt = |is_paused| Attempt {
        request,
        failures,
        is_paused,
    };
    let failure = match ask(attempt(false)).await {
        Ok(answer) => return Ok((answer, None)),
        Err(failure) => failure,
    };
    match Pause::of(&failure).filter(|_| HubPath::of(&request.url).is_some()) {
        Some(pause) => Ok((ask(attempt(true)).await?, Some(pause))),
        None => Err(failure),
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_window_is_waited_out_or_handed_over() {
        let busy = SourceFailure::Busy {
            status: 429,
            retry_after_ms: 301_000,
        };
        let ask = |failures: usize| {
            ready(if failures == 0 {
                Err(busy.clone())
            } else {
                Ok(())
            })
        };
        let (began, cell) = (Instant::now(), WaitReasonCell::default());
        let handed = RetryWaitMode::Within(Pause::SHORT)
            .retry(ask)
            .await
            .unwrap_err()
            .pause();
        assert_eq!(handed.unwrap().length.as_secs(), 301);
        cell.reset_source();
        let waiter = RetryWaitMode::Download(cell.clone(), "hf://o/r/f".parse().unwrap());
        assert_eq!(waiter.retry(ask).await, Ok(()));
        assert_eq!(began.elapsed().as_secs(), 301);
        assert_eq!(
            Pause::in_text(&cell.source().unwrap().retry.unwrap().cause),
            handed
        );
        let endless = with_retries(|_| ask(0)).await.unwrap_err();
        assert_eq!(endless.pause(), None);
    }
}

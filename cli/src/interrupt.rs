//! Ends a download at Ctrl-C.

use std::time::Duration;

use anyhow::anyhow;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::exit::{Exit, ExitError};
use crate::signals;

/// How long a write may take to end after Ctrl-C.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs `work` until it ends or is interrupted.
pub(crate) async fn interruptible(
    stop: &CancellationToken,
    work: impl Future<Output = Result<Exit, ExitError>>,
) -> Result<Exit, ExitError> {
    let mut work = Box::pin(work);
    tokio::select! {
        biased;
        outcome = &mut work => return outcome,
        () = signals::shutdown_requested() => stop.cancel(),
    }
    // Allow time to remove a partial file, but do not hang on a blocked pipe.
    timeout(SHUTDOWN_TIMEOUT, work)
        .await
        .unwrap_or_else(|_| Err(interrupted()))
}

/// The failure for Ctrl-C.
pub(crate) fn interrupted() -> ExitError {
    let what = "interrupted; the same command resumes from the data that could be kept";
    ExitError::new(Exit::Interrupted, anyhow!(what))
}

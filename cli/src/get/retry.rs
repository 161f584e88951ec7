//! Decides whether a failed attempt is repeated, for downloads, small files and listings alike.

use std::time::Duration;

use dfnode_node::control::{ClientError, FrameError};
use dfnode_node::get::GetError;
use dfnode_source::{Pause, is_web};
use tokio::time::sleep;
use url::Url;

use super::context::CommandContext;
use super::request::preparer::ReadyRequest;
use crate::exit::{Exit, ExitError};

/// How many attempts in a row may end without progress, although something was corrected for each.
const MAX_CORRECTIONS: u32 = 3;
/// How many nodes may be lost in a row without progress.
const MAX_LOST: u32 = 8;
/// The delay before trying another node.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// What one request has used up since its last progress.
#[derive(Debug, Default)]
pub(super) struct RetryBudget {
    lost: u32,
    corrections: u32,
    pauses: u32,
}

impl RetryBudget {
    /// As if so many `pauses` had been waited out already.
    pub(super) fn after_pauses(pauses: u32) -> Self {
        Self {
            pauses,
            ..Self::default()
        }
    }

    /// Records that a node has delivered something.
    pub(super) const fn node_works(&mut self) {
        self.lost = 0;
    }

    /// Counts a correction, and returns whether another attempt may follow it.
    pub(super) const fn may_correct(&mut self) -> bool {
        self.corrections += 1;
        self.corrections <= MAX_CORRECTIONS
    }

    /// Returns the pause, if any, before the next attempt at `url`. The clients of stores and hubs wait for minutes, but
    /// curl does not.
    ///
    /// # Errors
    /// With the explained `failure`, if no further attempt can fare better.
    pub(super) async fn after_failure(
        &mut self,
        shared: &CommandContext,
        (url, opened): (&Url, &ReadyRequest),
        failure: ExitError,
        has_progressed: bool,
    ) -> Result<Option<Pause>, ExitError> {
        if has_progressed {
            (self.corrections, self.pauses) = (0, 0);
        }
        if let Some(pause) = failure.error.downcast_ref().and_then(GetError::pause) {
            self.pauses += 1;
            if self.pauses <= Pause::MAX_IN_A_ROW && !is_web(url) {
                return Ok(Some(pause));
            }
        }
        if has_progressed || self.may_correct() {
            let asked = Box::pin(opened.may_retry(&failure, has_progressed));
            let may_retry = shared.stop.run_until_cancelled(asked).await;
            if may_retry.unwrap_or(Ok(false))? {
                return Ok(None);
            }
        }
        Err(Box::pin(shared.explain(opened, failure)).await)
    }

    /// Waits a moment for another node.
    ///
    /// # Errors
    /// If trying one is pointless.
    pub(super) async fn after_loss(&mut self, error: ClientError) -> Result<(), ExitError> {
        self.lost += 1;
        let is_permanent = matches!(
            error,
            ClientError::Frame(FrameError::Version { .. })
                | ClientError::Refused(_)
                | ClientError::TooLong
        );
        if is_permanent || self.lost > MAX_LOST {
            return Err(ExitError::new(Exit::Other, error));
        }
        sleep(RETRY_DELAY).await;
        Ok(())
    }
}

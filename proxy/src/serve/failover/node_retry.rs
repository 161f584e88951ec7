//! Tries a failed node again while the upstream continues the response.

use std::time::Duration;

use dfnode_base::backoff::Backoff;
use dfnode_http::BodyError;
use dfnode_node::get::{ByteStream, GetError, StreamError};
use dfnode_node::store::{SpaceWatch, WORTH_BYTES};
use dfnode_tracker::TaskId;
use tokio::time::Instant;
use tracing::info;

use super::FailoverBody;
use super::upstream::DirectRead;

/// Backoff before retrying a node whose source failed. Retrying matters because direct reads cost the upstream an extra
/// copy.
const NODE_BACKOFF: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_mins(1));

/// When to retry a failed node.
pub(super) enum NodeRetryCondition {
    Never,
    /// Once this host has free space for the file.
    FreeSpace(SpaceWatch),
    /// After a backoff, in which the source may recover, peers may appear or the node may restart.
    Later {
        at: Instant,
        /// Number of backoffs before this one.
        earlier: u32,
    },
}

impl FailoverBody {
    pub(super) fn next_retry(
        &mut self,
        error: &StreamError,
        task: Option<TaskId>,
    ) -> NodeRetryCondition {
        let before = std::mem::replace(&mut self.retry, NodeRetryCondition::Never);
        match (error, before) {
            (StreamError::Get(GetError::NoSpace), NodeRetryCondition::FreeSpace(mut space)) => {
                space.lost(self.node_bytes);
                NodeRetryCondition::FreeSpace(space)
            }
            (StreamError::Get(GetError::NoSpace), _) => {
                NodeRetryCondition::FreeSpace(self.source.shared.node.watch_space(task))
            }
            (
                // This client's token may have expired while other clients have fresh ones.
                StreamError::Get(
                    GetError::SourceFailed { .. }
                    | GetError::SourceRefused { .. }
                    | GetError::NoSource
                    | GetError::Cancelled,
                )
                | StreamError::Stalled(_),
                before,
            ) => {
                let earlier = match before {
                    NodeRetryCondition::Later { earlier, .. } => earlier + 1,
                    NodeRetryCondition::Never | NodeRetryCondition::FreeSpace(_) => 0,
                };
                let at = Instant::now() + NODE_BACKOFF.delay(earlier);
                NodeRetryCondition::Later { at, earlier }
            }
            _ => NodeRetryCondition::Never,
        }
    }

    /// Retries a failed node when due, and switches back once it makes progress. The upstream continues meanwhile.
    pub(super) async fn try_node_again(&mut self) -> Result<(), BodyError> {
        if let Some(trial) = &mut self.trial {
            trial.skip_to(self.at);
            match trial.goes_on().await {
                Ok(false) => {}
                Ok(true) => {
                    if let Some(node) = self.trial.take() {
                        self.go_back_to(node);
                    }
                }
                Err(error) => {
                    let task = self.trial.take().and_then(|trial| trial.task());
                    // No bytes of another version were sent, but bytes that fail the digest may have been.
                    let has_other = matches!(error, StreamError::Changed);
                    if self.source.validator.is_invalidated_by(&error) && !has_other {
                        return Err(self.abort(&error));
                    }
                    self.retry = self.next_retry(&error, task);
                }
            }
            return Ok(());
        }
        let left = self.end - self.at;
        // If the upstream is failing, retry the node even for a small remainder.
        let is_worth = left >= WORTH_BYTES || self.upstream.as_ref().is_some_and(DirectRead::fails);
        if self.node.is_some() || !is_worth {
            return Ok(());
        }
        let source = &self.source;
        let is_due = match &mut self.retry {
            NodeRetryCondition::Never => false,
            NodeRetryCondition::FreeSpace(space) => space.is_there(source.length, left).await,
            NodeRetryCondition::Later { at, .. } => Instant::now() >= *at,
        };
        if !is_due {
            return Ok(());
        }
        let remaining = Some((self.at, Some(self.end - 1)));
        let shared = source.shared.current().await;
        match shared.client.download(source.get.clone(), remaining).await {
            Ok(mut node) => {
                node.expect(source.version, source.length);
                if matches!(self.retry, NodeRetryCondition::FreeSpace(_)) {
                    // Only space was missing. Switch now, or the node would read the same bytes in parallel.
                    if node.started().await.is_ok() {
                        self.go_back_to(Box::new(node));
                    }
                } else {
                    self.trial = Some(Box::new(node));
                }
            }
            Err(_) => self.retry = NodeRetryCondition::Never,
        }
        Ok(())
    }

    /// Switches to a retried download.
    fn go_back_to(&mut self, node: Box<ByteStream>) {
        info!(host = %self.source.origin.authority, at = self.at, "continuing a response from the node");
        self.node = Some(node);
        self.upstream = None;
    }
}

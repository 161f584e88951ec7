//! Enters a job's copy in the journal, so that the views count it as a download.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use dfnode_api::get::{Download, DownloadSender, Fetch, GetEvent, GetProgress, GetSummary};
use dfnode_api::names::{Privacy, TaskUrl};
use dfnode_base::limits::Limiter;
use dfnode_tracker::{TaskId, VersionId, WaitReason};
use tokio::sync::watch;
use tokio::time::sleep;

use super::background_events::Context;
use crate::driver::tasks::TaskState;
use crate::replica_request::ReplicaRequest;
use crate::telemetry::journal::DownloadTicket;

/// How often the journal learns how far a copy is.
const PROGRESS_PERIOD: Duration = Duration::from_millis(500);

/// The record of a running copy. It leaves the journal if it is dropped before [`Self::succeed`].
pub(super) struct ReplicaJournalEntry {
    context: Context,
    task: TaskId,
    version: VersionId,
    state: watch::Receiver<TaskState>,
    /// The task's attempt and its bytes from peers when the copy began.
    before: (u64, u64),
    /// Whether the URL is public if the version is.
    may_publish: bool,
    ticket: DownloadTicket,
    sender: DownloadSender,
    /// The sender takes events only while this exists.
    _download: Download,
}

impl ReplicaJournalEntry {
    pub(super) fn begin(
        context: Context,
        replica: &ReplicaRequest,
        request: &Fetch,
        state: watch::Receiver<TaskState>,
    ) -> Self {
        let (sender, download) = Download::channel();
        let news = Arc::clone(&context.news);
        let ticket = news.journal.begin_copy(request, &download);
        download.on_end(move |ending| news.journal.end(ticket, &ending));
        sender.set_task(replica.name.task());
        let mut url = TaskUrl::default();
        url.note_request(request, None);
        let before = counts(&state);
        Self {
            context,
            task: replica.task(),
            version: replica.version,
            state,
            before,
            may_publish: !matches!(url.privacy(), Privacy::Private(_)),
            ticket,
            sender,
            _download: download,
        }
    }

    /// Keeps the record up to date. `limiter` is that of the task.
    pub(super) async fn follow(&self, limiter: &Limiter) -> Infallible {
        loop {
            let is_limited = limiter.is_exhausted() || self.context.limits.download.is_exhausted();
            let reason = if is_limited {
                WaitReason::Limit
            } else {
                WaitReason::Peers
            };
            self.sender.wait_reason().set(Some(reason));
            sleep(PROGRESS_PERIOD).await;
            let _ = self.sender.send(GetEvent::Progress(self.look()));
        }
    }

    pub(super) fn succeed(&self) {
        let progress = self.look();
        let _ = self.sender.send(GetEvent::Done(GetSummary {
            bytes: progress.done_bytes,
            from_peers: progress.from_peers,
            from_cache: progress.from_cache,
            peers: progress.peers,
            ..GetSummary::default()
        }));
    }

    /// Returns the progress, and publishes the name once the version allows that.
    fn look(&self) -> GetProgress {
        let (attempt, mut received) = counts(&self.state);
        if attempt == self.before.0 {
            received = received.saturating_sub(self.before.1);
        }
        // Until a block arrives, the cache may have an earlier version.
        let stored = self.context.store.summary(self.task);
        let Some(stored) = stored.filter(|it| received > 0 || it.meta.version == self.version)
        else {
            return GetProgress::default();
        };
        if self.may_publish && stored.meta.public {
            self.context.news.journal.publish(self.ticket);
        }
        let done_bytes = self.context.store.readable_bytes(self.task);
        GetProgress {
            done_bytes,
            length: stored.meta.layout.length(),
            from_peers: received.min(done_bytes),
            from_cache: done_bytes.saturating_sub(received),
            peers: self.state.borrow().peers,
            ..GetProgress::default()
        }
    }
}

fn counts(state: &watch::Receiver<TaskState>) -> (u64, u64) {
    let state = state.borrow();
    (state.attempt, state.from_peers)
}

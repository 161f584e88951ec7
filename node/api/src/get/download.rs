//! The channel that carries a download's events from the node to the caller.
//!
//! Sending never blocks. Unread progress events are merged, and a restart discards the events that it invalidates.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use dfnode_source::Pause;
use dfnode_tracker::TaskId;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::result::{DownloadResult, ResultCollector};
use super::{GetError, GetEvent, GetProgress, SharedOutputState, WaitReasonCell};

/// A download under way: dropping it leaves the download, and what was verified stays in the cache.
#[derive(Debug)]
pub struct Download {
    shared: Arc<Shared>,
}

/// The node's end of a [`Download`]: dropping it ends the download with [`GetError::Cancelled`],
/// unless it ended before.
#[derive(Debug)]
pub struct DownloadSender {
    shared: Arc<Shared>,
}

/// A look at a download, which does not keep it running.
#[derive(Debug)]
pub struct WeakDownloadHandle {
    shared: Weak<Shared>,
    wait_reason: WaitReasonCell,
}

impl WeakDownloadHandle {
    /// The facts so far, without a duration and an outcome. `None` once it has ended.
    pub fn so_far(&self) -> Option<DownloadResult> {
        let shared = self.shared.upgrade()?;
        shared.tally().as_ref().map(|tally| tally.so_far().clone())
    }

    /// Whether the caller has been given a version.
    pub fn has_started(&self) -> bool {
        let shared = self.shared.upgrade();
        shared.is_some_and(|shared| shared.has_started.load(Relaxed))
    }

    /// What it waits for.
    pub const fn wait_reason(&self) -> &WaitReasonCell {
        &self.wait_reason
    }
}

/// The caller has left.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the caller has left the download")]
pub struct Gone;

#[derive(Debug, Default)]
struct Shared {
    wait_reason: WaitReasonCell,
    output: SharedOutputState,
    /// Whether the node compares the whole file with a digest.
    has_digest: AtomicBool,
    /// Whether the source is read for this caller alone, because the cache has no room.
    lacks_space: AtomicBool,
    /// See [`WeakDownloadHandle::has_started`].
    has_started: AtomicBool,
    /// See [`Download::file_task`].
    file_task: OnceLock<TaskId>,
    /// See [`Download::saved`].
    saved: AtomicU64,
    /// See [`Download::has_parent`].
    has_parent: AtomicBool,
    /// See [`Download::parent_bytes`].
    parent_bytes: AtomicU64,
    /// See [`Download::confirmation_age`].
    confirmation_age: OnceLock<Duration>,
    /// The pause because of which only peers are asked.
    pause: OnceLock<Pause>,
    queue: Mutex<EventQueue>,
    ready: Notify,
    fetched: Notify,
    left: CancellationToken,
    tally: Mutex<Option<ResultCollector>>,
}

/// At most a restart, a start, one merged progress and an end.
#[derive(Debug, Default)]
struct EventQueue {
    events: VecDeque<Result<GetEvent, GetError>>,
    ended: bool,
    /// Whether the caller is still processing events that were forwarded to it.
    held: bool,
}

impl Download {
    /// Both ends of a new download.
    pub fn channel() -> (DownloadSender, Self) {
        let shared = Arc::new(Shared::default());
        shared.wait_reason.reset_source();
        (
            DownloadSender {
                shared: Arc::clone(&shared),
            },
            Self { shared },
        )
    }

    /// Waits for the next event; `None` after `Done` or an error.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future loses no event.
    pub async fn next(&mut self) -> Option<Result<GetEvent, GetError>> {
        loop {
            let ready = self.shared.ready.notified();
            {
                let mut queue = self.shared.lock();
                if let Some(event) = queue.events.pop_front() {
                    self.shared.fetched.notify_one();
                    return Some(event);
                }
                if queue.ended {
                    return None;
                }
            }
            ready.await;
        }
    }

    /// Has `record` called once when the download ends, before the caller learns of that. It must not block.
    #[doc(hidden)]
    pub fn on_end(&self, record: impl FnOnce(DownloadResult) + Send + 'static) {
        *self.shared.tally() = Some(ResultCollector::new(record));
    }

    /// Lets others follow a download whose [end](Self::on_end) is recorded.
    #[doc(hidden)]
    pub fn watch(&self) -> WeakDownloadHandle {
        WeakDownloadHandle {
            shared: Arc::downgrade(&self.shared),
            wait_reason: self.wait_reason(),
        }
    }

    /// What the download waits for.
    pub fn wait_reason(&self) -> WaitReasonCell {
        self.shared.wait_reason.clone()
    }

    /// After `Done`, how many of the bytes from peers compression and deltas have kept off the wire.
    #[doc(hidden)]
    pub fn saved(&self) -> u64 {
        self.shared.saved.load(Relaxed)
    }

    /// After `Done`, whether the node has a parent cluster, whose bytes count as the source's.
    #[doc(hidden)]
    pub fn has_parent(&self) -> bool {
        self.shared.has_parent.load(Relaxed)
    }

    /// How many of the bytes from the source a parent cluster has supplied so far.
    #[doc(hidden)]
    pub fn parent_bytes(&self) -> u64 {
        self.shared.parent_bytes.load(Relaxed)
    }

    /// After `Done`, how long ago the source confirmed the version, if it may have had another when the caller came.
    #[doc(hidden)]
    pub fn confirmation_age(&self) -> Option<Duration> {
        self.shared.confirmation_age.get().copied()
    }

    /// The task of the file, if the download gets a version that lies aside under another id.
    #[doc(hidden)]
    pub fn file_task(&self) -> Option<TaskId> {
        self.shared.file_task.get().copied()
    }

    pub(super) fn lacks_space(&self) -> bool {
        self.shared.lacks_space.load(Relaxed)
    }

    pub(super) fn has_digest(&self) -> bool {
        self.shared.has_digest.load(Relaxed)
    }

    /// Always `false`: an output is never a link to the cache file.
    pub const fn offers_file(&self) -> bool {
        false
    }

    /// Always `false`; see [`Self::offers_file`].
    #[expect(clippy::unused_async, reason = "keeps the public signature stable")]
    pub async fn borrow_file(&mut self) -> bool {
        false
    }

    /// Has no effect; see [`Self::offers_file`].
    #[expect(clippy::unused_async, reason = "keeps the public signature stable")]
    pub async fn confirm_link(&mut self) {}

    /// The state of an output that is written once.
    #[doc(hidden)]
    pub fn output(&self) -> &SharedOutputState {
        &self.shared.output
    }

    /// Sets whether the caller that events are forwarded to is still processing earlier ones.
    #[doc(hidden)]
    pub fn hold(&self, is_busy: bool) {
        self.shared.lock().held = is_busy;
        if !is_busy {
            self.shared.fetched.notify_one();
        }
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        self.shared.left.cancel();
    }
}

impl DownloadSender {
    /// Sends an event without blocking.
    ///
    /// # Errors
    ///
    /// [`Gone`] if the caller has left: the download is to be ended.
    pub fn send(&self, event: GetEvent) -> Result<(), Gone> {
        if self.is_gone() {
            return Err(Gone);
        }
        if matches!(event, GetEvent::Restarted) {
            self.set_parent_bytes(0);
        }
        self.shared.push(event);
        Ok(())
    }

    /// The cell that the caller reads.
    #[doc(hidden)]
    pub fn wait_reason(&self) -> WaitReasonCell {
        self.shared.wait_reason.clone()
    }

    /// The state of an output that is written once.
    #[doc(hidden)]
    pub fn output(&self) -> &SharedOutputState {
        &self.shared.output
    }

    /// Names the task that the download has joined.
    #[doc(hidden)]
    pub fn set_task(&self, task: TaskId) {
        if let Some(tally) = &mut *self.shared.tally() {
            tally.set_task(task);
        }
    }

    /// Sets [`Download::file_task`].
    #[doc(hidden)]
    pub fn set_file_task(&self, task: TaskId) {
        let _ = self.shared.file_task.set(task);
    }

    /// Says whether the version that starts next has a digest.
    #[doc(hidden)]
    pub fn set_has_digest(&self, has_digest: bool) {
        self.shared.has_digest.store(has_digest, Relaxed);
    }

    /// Says that the bytes from the source go past the cluster, because the cache has no room.
    #[doc(hidden)]
    pub fn note_lack_of_space(&self) {
        self.shared.lacks_space.store(true, Relaxed);
    }

    /// Sets [`Download::saved`]. Call it before sending `Done`.
    #[doc(hidden)]
    pub fn set_saved(&self, bytes: u64) {
        self.shared.saved.store(bytes, Relaxed);
    }

    /// Sets [`Download::has_parent`]. Call it before sending `Done`.
    #[doc(hidden)]
    pub fn set_has_parent(&self, has_parent: bool) {
        self.shared.has_parent.store(has_parent, Relaxed);
    }

    /// Sets [`Download::parent_bytes`]. Call it before sending the event that has those bytes.
    #[doc(hidden)]
    pub fn set_parent_bytes(&self, bytes: u64) {
        self.shared.parent_bytes.store(bytes, Relaxed);
        if let Some(tally) = &mut *self.shared.tally() {
            tally.set_parent_bytes(bytes);
        }
    }

    /// Sets [`Download::confirmation_age`]. Call it before sending `Done`.
    #[doc(hidden)]
    pub fn set_confirmation_age(&self, age: Duration) {
        let _ = self.shared.confirmation_age.set(age);
    }

    /// Makes `pause` the download's error if no peer has the content.
    pub(crate) fn set_pause(&self, pause: Pause) {
        let _ = self.shared.pause.set(pause);
    }

    /// Ends the download with an error.
    pub fn fail(&self, error: GetError) {
        let pause = self
            .shared
            .pause
            .get()
            .filter(|_| error == GetError::NoSource);
        self.shared
            .end(Err(pause.copied().map_or(error, GetError::paused)));
    }

    /// Whether the caller has left.
    pub fn is_gone(&self) -> bool {
        self.shared.left.is_cancelled()
    }

    /// Waits until the caller has consumed all events.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future loses nothing.
    #[doc(hidden)]
    pub async fn caught_up(&self) {
        while self.shared.lock().is_behind() {
            self.shared.fetched.notified().await;
        }
    }

    /// Waits until the caller has left.
    pub async fn gone(&self) {
        self.shared.left.cancelled().await;
    }
}

impl Drop for DownloadSender {
    fn drop(&mut self) {
        self.shared.end(Err(GetError::Cancelled));
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, EventQueue> {
        self.queue.lock()
    }

    fn tally(&self) -> MutexGuard<'_, Option<ResultCollector>> {
        self.tally.lock()
    }

    fn push(&self, event: GetEvent) {
        if matches!(event, GetEvent::Started(_) | GetEvent::Restarted) {
            self.output.start();
        }
        match event {
            GetEvent::Done(summary) => return self.end(Ok(GetEvent::Done(summary))),
            GetEvent::Progress(progress) => {
                if progress.from_peers > 0 {
                    self.wait_reason.reset_source();
                } else {
                    self.wait_reason.note_source_data();
                }
                if let Some(tally) = &mut *self.tally() {
                    tally.progress(&progress);
                }
                self.lock().push_progress(progress);
            }
            GetEvent::Restarted => {
                let mut queue = self.lock();
                queue.events.clear();
                queue.push(Ok(GetEvent::Restarted));
            }
            GetEvent::Started(started) => {
                self.has_started.store(true, Relaxed);
                self.lock().push(Ok(GetEvent::Started(started)));
            }
        }
        self.ready.notify_one();
    }

    fn end(&self, event: Result<GetEvent, GetError>) {
        self.output.seal();
        let mut queue = self.lock();
        if let Some(tally) = self.tally().take() {
            tally.end(&event, self.left.is_cancelled());
        }
        queue.push(event);
        queue.ended = true;
        drop(queue);
        self.ready.notify_one();
    }
}

impl EventQueue {
    fn is_behind(&self) -> bool {
        self.held || !self.events.is_empty()
    }

    fn push(&mut self, event: Result<GetEvent, GetError>) {
        if !self.ended {
            self.events.push_back(event);
        }
    }

    fn push_progress(&mut self, mut progress: GetProgress) {
        if let Some(Ok(GetEvent::Progress(waiting))) = self.events.back_mut() {
            let mut runs = std::mem::take(&mut waiting.runs);
            runs.append(&mut progress.runs);
            progress.runs = merge_runs(runs);
            *waiting = progress;
        } else {
            self.push(Ok(GetEvent::Progress(progress)));
        }
    }
}

/// Sorts ranges and merges adjacent ones, so that they do not pile up for a stalled caller.
pub(super) fn merge_runs(mut runs: Vec<Range<u64>>) -> Vec<Range<u64>> {
    runs.sort_unstable_by_key(|run| run.start);
    let mut merged: Vec<Range<u64>> = Vec::with_capacity(runs.len());
    for run in runs {
        match merged.last_mut() {
            Some(last) if run.start <= last.end => last.end = last.end.max(run.end),
            _ => merged.push(run),
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    fn progress(done: u64, run: Range<u64>) -> GetEvent {
        GetEvent::Progress(GetProgress {
            done_bytes: done,
            runs: vec![run],
            ..GetProgress::default()
        })
    }

    #[tokio::test]
    async fn progress_that_nobody_fetched_is_merged() {
        let (sender, mut download) = Download::channel();
        sender.send(progress(10, 0..10)).unwrap();
        sender.send(progress(15, 30..35)).unwrap();
        sender.send(progress(35, 10..30)).unwrap();
        let Some(Ok(GetEvent::Progress(merged))) = download.next().await else {
            panic!("progress")
        };
        assert_eq!((merged.done_bytes, merged.runs.len()), (35, 1));
        assert_eq!(merged.runs[0], 0..35);
    }

    #[test]
    fn earlier_requests_hide_no_long_pause() {
        let url = "http://source.test/f".parse().unwrap();
        for (retry_after_ms, is_kept) in [(300_000, true), (1000, false)] {
            let (sender, download) = Download::channel();
            let busy = dfnode_tracker::SourceFailure::Busy {
                status: 429,
                retry_after_ms,
            };
            let wait = download.wait_reason();
            wait.note_failure(&url, &busy, 5);
            let pause = wait.source().unwrap().retry;
            let what = "the answer broke off".to_owned();
            wait.note_failure(&url, &dfnode_tracker::SourceFailure::Transient { what }, 5);
            wait.note_source_data();
            sender.send(progress(10, 0..10)).unwrap();
            assert_eq!(wait.source().unwrap().retry, pause.filter(|_| is_kept));
        }
    }

    #[tokio::test]
    async fn a_restart_erases_what_was_not_fetched() {
        let (sender, mut download) = Download::channel();
        sender.send(progress(10, 0..10)).unwrap();
        sender.send(GetEvent::Restarted).unwrap();
        sender
            .send(GetEvent::Done(super::super::GetSummary::default()))
            .unwrap();
        assert!(matches!(
            download.next().await,
            Some(Ok(GetEvent::Restarted))
        ));
        assert!(matches!(download.next().await, Some(Ok(GetEvent::Done(_)))));
        drop(sender);
        assert!(download.next().await.is_none());
    }

    #[tokio::test]
    async fn a_slow_caller_can_be_waited_for() {
        let (sender, mut download) = Download::channel();
        sender.caught_up().await;
        sender.send(progress(10, 0..10)).unwrap();
        assert!(sender.caught_up().now_or_never().is_none());
        download.next().await;
        sender.caught_up().await;
        download.hold(true);
        assert!(sender.caught_up().now_or_never().is_none());
        download.hold(false);
        sender.caught_up().await;
    }

    #[tokio::test]
    async fn a_node_that_drops_its_end_cancels() {
        let (sender, mut download) = Download::channel();
        drop(sender);
        assert!(matches!(
            download.next().await,
            Some(Err(GetError::Cancelled))
        ));
        assert!(download.next().await.is_none());
    }

    #[tokio::test]
    async fn the_node_learns_that_the_caller_left() {
        let (sender, download) = Download::channel();
        drop(download);
        sender.gone().await;
        assert_eq!(sender.send(GetEvent::Restarted), Err(Gone));
    }
}

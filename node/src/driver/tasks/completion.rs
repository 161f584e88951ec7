//! Completes a task once its whole-file digests are right.

use dfnode_api::get::GetError;
use dfnode_base::ambient::unix_millis;
use dfnode_gossip::Now;
use dfnode_store::{ReadError, whole_digest};
use dfnode_tracker::{BlockIndex, Digest, LocalTracker, Meta, TaskId, VersionId};
use tracing::{debug, warn};

use super::entry::{Completion, EarlyHash, Entry, FileState};
use super::{Context, Report, Tasks, same_kind};
use crate::driver::context::StateMachines;

impl Tasks {
    /// Whether the tracker is investigating a digest mismatch.
    pub(in crate::driver) fn is_disputed(&self, task: TaskId) -> bool {
        self.entries
            .get(&task)
            .is_some_and(|entry| entry.disputed.is_some())
    }

    /// Whether all blocks are here. They may not have been hashed yet.
    pub(in crate::driver) fn is_complete(&self, task: TaskId) -> bool {
        self.entries.get(&task).is_some_and(Entry::is_complete)
    }

    /// Whether this process has found the whole file to have the digest that names the task.
    pub(in crate::driver) fn has_matched(&self, task: TaskId) -> bool {
        self.entries.get(&task).is_some_and(Entry::has_matched)
    }

    /// The next task that [has matched](Self::has_matched) or has lost a block since, so that its guests must be judged again.
    pub(in crate::driver) fn poll_matched(&mut self) -> Option<TaskId> {
        self.matched.pop_front()
    }

    /// Hashes a file while it arrives if a client of the proxy reads all of it, because its last bytes wait for that.
    pub(super) fn hash_early(&mut self, task: TaskId) {
        let Some(entry) = self.entries.get_mut(&task) else {
            return;
        };
        let mut requests = entry.requests.values();
        let is_awaited = requests.any(|it| it.is_for_proxy() && it.range.is_none());
        if !is_awaited || entry.is_complete() || entry.early_hash.is_some() {
            return;
        }
        let (store, wanted) = (self.context.store.clone(), entry.expected_digests());
        if let Some(meta) = entry.meta.clone().filter(|_| !wanted.is_empty()) {
            let work = async move {
                whole_digest::of_task(&store, task, &meta, &wanted)
                    .await
                    .ok()
            };
            entry.early_hash = Some(EarlyHash::new(tokio::spawn(work)));
        }
    }

    /// The tracker has all blocks.
    pub(in crate::driver) fn handle_complete(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        task: TaskId,
    ) {
        // The store may have rejected the last block since the event was queued.
        if !machines
            .tracker
            .task(&task)
            .is_some_and(|view| view.complete)
        {
            return;
        }
        let Some(entry) = self.entries.get_mut(&task) else {
            return;
        };
        if entry.file == FileState::Ready {
            entry.completion = Completion::Complete;
            self.check_whole(now, machines, task);
        } else {
            entry.completion = Completion::AwaitsFile;
        }
    }

    /// Checks the expected whole-file digests in the background. Completes immediately if there are none to compute.
    pub(super) fn check_whole(&mut self, now: Now, machines: &mut StateMachines, task: TaskId) {
        let Some(entry) = self.entries.get_mut(&task) else {
            return;
        };
        let Some(meta) = entry.meta.clone() else {
            return;
        };
        let known = entry.state.borrow().digests.clone();
        let wanted: Vec<Digest> = entry
            .expected_digests()
            .into_iter()
            .filter(|wanted| !known.iter().any(|known| same_kind(known, wanted)))
            .collect();
        if wanted.is_empty() {
            self.found_whole(now, machines, task);
            return;
        }
        let context = self.context.clone();
        // An early hash would wait for ever for blocks that went to another caller's output.
        let early = entry.early_hash.take();
        let early = early.filter(|_| !context.store.has_outside(task));
        self.context.spawn(async move {
            check(&context, task, meta, &wanted, early).await;
        });
    }

    /// Handles the computed whole-file digests.
    pub(super) fn handle_checked(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        task: TaskId,
        version: VersionId,
        found: Result<Vec<Digest>, String>,
    ) {
        let Some(entry) = self.entries.get_mut(&task) else {
            return;
        };
        if !entry.is_complete()
            || entry
                .meta
                .as_ref()
                .is_none_or(|meta| meta.version != version)
        {
            return;
        }
        match found {
            Ok(found) => {
                let expected = entry.expected_digests();
                let differs = |got: &Digest| {
                    expected
                        .iter()
                        .any(|wanted| same_kind(got, wanted) && got != wanted)
                };
                // Content with the digest in its name is right, and only a caller that expects another fails.
                let is_right =
                    entry.has_matched() || entry.named.iter().any(|it| found.contains(it));
                if !is_right && found.iter().any(differs) {
                    entry.disputed = Some(found);
                    entry.completion = Completion::Partial;
                    warn!(url = %self.url(task), task = %task.short(), "the file does not match an expected digest");
                    machines.tracker.handle_wrong_digest(now, &task);
                    return;
                }
                entry.state.send_modify(|state| state.digests.extend(found));
                self.found_whole(now, machines, task);
            }
            Err(what) => self.fail_task(now, machines, task, GetError::Internal { what }),
        }
    }

    pub(super) fn found_whole(&mut self, now: Now, machines: &mut StateMachines, task: TaskId) {
        let Some(entry) = self.entries.get_mut(&task) else {
            return;
        };
        debug!(task = %task.short(), "task complete");
        entry.state.send_modify(|state| {
            state.completions += 1;
            state.completed = Some(state.attempt);
        });
        entry.disputed = None;
        (entry.base, entry.last_used_unix_ms) = (None, unix_millis());
        self.matched.extend(entry.has_matched().then_some(task));
        self.hub_files.note(task, entry);
        self.context.store.complete(task);
        self.retire_earlier(now, machines, task);
        if !self.context.store.versions_aside(task).is_empty() {
            self.context.news.successors.notify_waiters();
        }
    }

    /// Handles a block that the store dropped as damaged.
    pub(in crate::driver) fn handle_damaged(
        &mut self,
        now: Now,
        tracker: &mut LocalTracker,
        task: TaskId,
        block: BlockIndex,
    ) {
        warn!(url = %self.url(task), %block, task = %task.short(), "a block was damaged on disk; dropping it");
        self.handle_lost(now, tracker, task, block);
    }

    /// Handles a block that has left the store.
    pub(in crate::driver) fn handle_lost(
        &mut self,
        now: Now,
        tracker: &mut LocalTracker,
        task: TaskId,
        block: BlockIndex,
    ) {
        if let Some(entry) = self.entries.get_mut(&task) {
            self.matched.extend(entry.has_matched().then_some(task));
            entry.completion = Completion::Partial;
            // Completeness and the whole-file digests must be established again.
            entry.state.send_modify(|state| {
                state.completed = None;
                state.digests.clear();
            });
        }
        tracker.handle_block_damaged(now, &task, block);
    }
}

/// Reports the file's digests of the `wanted` kinds, or else its damaged blocks.
async fn check(
    context: &Context,
    task: TaskId,
    meta: Meta,
    wanted: &[Digest],
    early: Option<EarlyHash>,
) {
    let found = if let Some(early) = early
        && let Ok(Some(found)) = early.await
        && wanted.iter().all(|digest| found.contains(digest))
    {
        Ok(found)
    } else {
        whole_digest::of_task(&context.store, task, &meta, wanted).await
    };
    let differs = |got: &Digest| wanted.iter().any(|one| same_kind(got, one) && got != one);
    let is_wrong = found.as_ref().is_ok_and(|found| found.iter().any(differs));
    // Rule out local disk damage before suspecting a signer.
    if is_wrong && report_damage(context, task).await.unwrap_or_default() {
        return;
    }
    let report = Report::Checked {
        task,
        version: meta.version,
        found: found.map_err(|error| error.to_string()),
    };
    context.report(report).await;
}

/// Audits the whole file. Returns whether any block was damaged.
async fn report_damage(context: &Context, task: TaskId) -> Result<bool, ReadError> {
    let damaged = context.store.audit(task, 0..u64::MAX).await?;
    for &block in &damaged {
        context.report(Report::Damaged { task, block }).await;
    }
    Ok(!damaged.is_empty())
}

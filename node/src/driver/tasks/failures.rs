//! Fails a task for all of its callers.

use dfnode_api::get::GetError;
use dfnode_gossip::Now;
use dfnode_tracker::{BlockSet, SourceFailure, TaskFailure, TaskId, Tracker as _};
use tracing::debug;

use super::entry::{Completion, Entry, FileState};
use super::{Tasks, same_kind};
use crate::driver::context::StateMachines;

impl Tasks {
    /// Handles a task that the tracker reports as failed.
    pub(in crate::driver) fn handle_failed(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        task: TaskId,
        failure: &TaskFailure,
    ) {
        debug!(task = %task.short(), %failure, "task failed");
        let Some(entry) = self.entries.get_mut(&task) else {
            return;
        };
        entry.close_window();
        if matches!(failure, TaskFailure::WrongDigest)
            && let Some(found) = entry.disputed.clone()
            && entry.matches_source_digest(&found)
        {
            // Only the callers that named a different digest fail.
            entry.completion = Completion::Complete;
            entry.state.send_modify(|state| state.digests.extend(found));
            self.found_whole(now, machines, task);
            return;
        }
        // A source that contradicts itself cannot repair a wrong copy, which would fail the next caller too.
        let is_wrong = matches!(failure, TaskFailure::WrongDigest) || entry.disputed.is_some();
        let is_corrupt = is_wrong && is_contradiction(failure) && entry.is_content();
        let error = of_task(failure.clone(), entry);
        let is_contradicted = if entry.is_content() {
            // Only a source that no longer sends the wrong copy is worth another read.
            is_corrupt && error == GetError::Changed
        } else {
            is_contradiction(failure)
        };
        let mut failed = machines.access.failed_authorities(task);
        if let Some(meta) = entry.meta.as_ref().filter(|meta| !meta.has_no_source()) {
            // A guest's own request may have failed long ago.
            failed.retain(|authority| *authority == meta.version);
        }
        // Only the version's own authority can cause these. Any other failure may be that of another's first request.
        if matches!(
            failure,
            TaskFailure::WrongDigest | TaskFailure::Source(SourceFailure::Transient { .. })
        ) {
            failed.extend(entry.meta.as_ref().map(|meta| meta.version));
        }
        entry.state.send_modify(|state| {
            state.failed_authorities = failed;
            state.failures += 1;
            state.failure = Some(error);
            state.space_needed = None;
            state.is_contradicted = is_contradicted;
        });
        if is_corrupt {
            // Content that does not match the digest in its name is useless.
            self.context.store.remove(task);
            self.forget(now, machines, task);
        }
        self.withdraw_if_denied(now, machines, task, failure);
    }

    /// Fails a task that cannot be written. Written blocks are kept, and the tracker forgets the others.
    pub(in crate::driver) fn fail_writing(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        task: TaskId,
        error: GetError,
    ) {
        if self.stream_instead(now, machines, task, &error) {
            return;
        }
        self.fail_for_lack_of_space(now, machines, task, error);
        let Some(progress) = self.context.store.held(task) else {
            return self.forget(now, machines, task);
        };
        let (written, blocks) = (progress.written, progress.layout.blocks());
        let Some(blocks) = blocks else {
            // A stream of unknown length cannot be resumed.
            self.context.store.remove(task);
            return machines.tracker.forget(now, &task);
        };
        for block in BlockSet::all(blocks).minus(&written) {
            machines.tracker.handle_block_damaged(now, &task, block);
        }
    }

    pub(super) fn fail_for_lack_of_space(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        task: TaskId,
        error: GetError,
    ) {
        let meta = machines.tracker.task(&task).and_then(|view| view.meta);
        let bytes = meta.and_then(|meta| meta.layout.length());
        self.give_up(now, machines, task, error, Some(bytes.unwrap_or(0)));
    }

    /// Fails a task for all of its local callers.
    pub(super) fn fail_task(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        task: TaskId,
        error: GetError,
    ) {
        self.give_up(now, machines, task, error, None);
    }

    fn give_up(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        task: TaskId,
        error: GetError,
        space_needed: Option<u64>,
    ) {
        let Some(entry) = self.entries.get_mut(&task) else {
            return;
        };
        entry.file = FileState::Absent;
        if entry.close_window() {
            machines.tracker.close_window(now, &task);
        }
        entry
            .state
            .send_modify(|state| state.fail(error, entry.meta.as_ref(), space_needed));
        self.stopped.push_back(task);
        machines.tracker.service_down(now, &task);
    }
}

/// The error for all callers of a failed task.
fn of_task(failure: TaskFailure, entry: &Entry) -> GetError {
    match failure {
        TaskFailure::Source(failure) => failure.into(),
        TaskFailure::WrongDigest => wrong_digest(entry),
        TaskFailure::KeepsChanging => GetError::Changed,
        TaskFailure::NoSource => GetError::NoSource,
    }
}

/// Whether the source's responses were inconsistent with each other or with the content. A plain GET may still work.
const fn is_contradiction(failure: &TaskFailure) -> bool {
    matches!(
        failure,
        TaskFailure::Source(SourceFailure::Final { .. } | SourceFailure::Changed)
            | TaskFailure::KeepsChanging
            | TaskFailure::WrongDigest
    )
}

fn wrong_digest(entry: &Entry) -> GetError {
    let expected = entry.expected_digests();
    let state = entry.state.borrow();
    let pair = expected.iter().find_map(|wanted| {
        let got = state
            .digests
            .iter()
            .find(|got| same_kind(got, wanted) && *got != wanted)?;
        Some((wanted.to_string(), got.to_string()))
    });
    let (expected, got) = pair.unwrap_or_else(|| {
        let wanted = expected.first().map_or_default(ToString::to_string);
        (wanted, "another".to_owned())
    });
    GetError::DigestMismatch { expected, got }
}

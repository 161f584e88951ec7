//! Manages a task's file: reserves space, stores blocks and checks the whole-file digest.

use std::borrow::Cow;
use std::fs::File;
use std::sync::Arc;

use bytes::Bytes;
use dfnode_gossip::{Now, PeerId};
use dfnode_source::authority;
use dfnode_store::{About, Progress, ReserveError};
use dfnode_tracker::{
    BlockIndex, BlockSet, Digest, Meta, SignedBatch, TaskFailure, TaskId, Tracker as _, Verdict,
    VersionId,
};
use tokio::sync::watch;
use tracing::{debug, error, info, warn};
use url::{Position, Url};

use super::state::Ready;
use super::whole_check;
use super::{Entry, FileState};
use crate::driver::callers::part_of;
use crate::driver::callers::session::{same_kind, wanted};
use crate::driver::{Driver, DriverContext, Report};
use crate::get::GetError;

/// An encoded ellipsis that replaces a query, which may hold secrets.
const HIDDEN_QUERY: &str = "?%E2%80%A6";

/// An open file for which the store has reserved space.
pub(crate) struct ReservedFile {
    file: Arc<File>,
    written: watch::Receiver<Progress>,
}

impl Driver {
    /// The version became known, or its length did.
    pub(in crate::driver) fn handle_meta(&mut self, now: Now, task: TaskId, meta: Meta) {
        let limit = self.context.limits.task;
        let entry = self
            .tasks
            .entries
            .entry(task)
            .or_insert_with(|| Entry::new(None, limit));
        let is_longer_known = match &entry.meta {
            Some(known) if known.version == meta.version => {
                if *known == meta {
                    self.admit_callers(now, task);
                    return self.complete_for_admitted(now, task);
                }
                true
            }
            Some(_) => {
                entry.restart();
                false
            }
            None => false,
        };
        debug!(task = %task.short(), version = %meta.version, length = ?meta.layout.length(), "version known");
        let is_unfit = meta.single && entry.is_content();
        entry.meta = Some(meta);
        if is_unfit {
            // A response without a length cannot be shared, so the caller must read the source itself.
            let what = "the source does not tell how long the content is".to_owned();
            return self.fail_task(now, task, GetError::SourceFailed { what });
        }
        if is_longer_known && matches!(entry.file, FileState::Ready) {
            // The store takes the new length for the same file.
            entry.file = FileState::Absent;
        }
        self.ensure_file(now, task);
        self.admit_callers(now, task);
        self.decide_access(now, task);
    }

    /// Reserves space for a task whose version is known, unless that is done or in progress.
    pub(in crate::driver) fn ensure_file(&mut self, now: Now, task: TaskId) {
        let validated_at_ms = self.confirmed_unix_ms(now, task);
        let Some(entry) = self.tasks.entries.get_mut(&task) else {
            return;
        };
        let (Some(meta), FileState::Absent) = (entry.meta.clone(), &entry.file) else {
            return;
        };
        entry.file = FileState::Reserving;
        if entry.pin.is_none() && !entry.callers.is_empty() {
            entry.pin = Some(self.context.store.pin(task));
        }
        let about = About {
            url: entry.url.as_ref().map(storable),
            digest: entry.expected_digests().into_iter().next(),
            credentialed: !meta.public,
            authorities: if entry.is_content() {
                entry.authorities()
            } else {
                entry.url.as_ref().map(authority).into_iter().collect()
            },
            validated_at_ms,
        };
        // The store accepts blocks from this call on. Only callers, which need the descriptor, wait for the file.
        let part = self.missing_part(task, &meta);
        let reserved = self.context.store.reserve_part(task, &meta, about, part);
        let context = self.context.clone();
        self.context.spawn(async move {
            let file = match reserved.await {
                Ok(()) => open_reserved(&context, task),
                Err(error) => Err(error),
            };
            context.report(Report::Reserved { task, meta, file }).await;
        });
    }

    /// The number of requested bytes that are not cached, if all callers want only ranges.
    fn missing_part(&self, task: TaskId, meta: &Meta) -> Option<u64> {
        let length = meta.layout.length()?;
        let mut missing = BlockSet::new();
        for waiting in self.tasks.entries.get(&task)?.callers.values() {
            let part = wanted(part_of(&waiting.request), Some(length));
            if part == (0..length) {
                return None;
            }
            if part.is_empty() {
                continue;
            }
            let first = meta.layout.block_at(part.start)?.0;
            let last = meta.layout.block_at(part.end - 1)?.0;
            missing.insert_run(first..last + 1);
        }
        if let Some(progress) = self.context.store.progress(task) {
            missing.subtract(&progress.borrow().written);
        }
        Some(u64::from(missing.len()) * u64::from(meta.layout.block_bytes()))
    }

    /// Handles the result of a reservation.
    pub(in crate::driver) fn handle_reserved(
        &mut self,
        now: Now,
        task: TaskId,
        meta: &Meta,
        file: Result<ReservedFile, ReserveError>,
    ) {
        let Some(entry) = self.tasks.entries.get_mut(&task) else {
            return;
        };
        if entry
            .meta
            .as_ref()
            .is_none_or(|current| current.version != meta.version)
        {
            return;
        }
        entry.file = FileState::Absent;
        if entry.meta.as_ref() != Some(meta) {
            // The length became known during the reservation.
            return self.ensure_file(now, task);
        }
        match file {
            // No caller needs the open file.
            Ok(_) if entry.callers.is_empty() => {}
            // The task was removed and recreated in the meantime.
            Ok(file) if file.written.borrow().gone => self.ensure_file(now, task),
            Ok(file) => {
                entry.file = FileState::Ready;
                let ready = Ready {
                    meta: meta.clone(),
                    file: file.file,
                    written: file.written,
                };
                entry.state.send_modify(|state| state.ready = Some(ready));
                if std::mem::take(&mut entry.is_unchecked) {
                    self.check_whole(now, task);
                }
            }
            Err(failure) => {
                error!(task = %task.short(), %failure, "cannot reserve space for the task");
                if self.context.store.progress(task).is_some() {
                    // Keep the parts that are already stored.
                    return self.fail_writing(now, task, failure.into());
                }
                self.fail_for_lack_of_space(now, task, failure.into());
                // Nothing was stored, but the tracker counts the blocks that were waiting for the reservation.
                self.tracker.forget(now, &task);
            }
        }
    }

    /// Stores a good block, which makes it available to callers and peers. `sender` is `None` for the source.
    pub(in crate::driver) fn apply_verdict(
        &mut self,
        now: Now,
        verdict: Verdict,
        (task, block): (TaskId, BlockIndex),
        sender: Option<PeerId>,
        bytes: Bytes,
    ) {
        let Verdict::Good(version) = verdict else {
            self.context.stats.blocks_dropped.add(1);
            return;
        };
        let Some(entry) = self.tasks.entries.get_mut(&task) else {
            return;
        };
        let length = bytes.len() as u64;
        if let Some(peer) = sender {
            self.context.stats.from_peers.add(length);
            self.peers.received(peer, length);
            *entry.suppliers.entry(peer).or_default() += length;
        }
        let peers = u32::try_from(entry.suppliers.len()).unwrap_or(u32::MAX);
        entry.state.send_if_modified(|state| {
            match sender {
                Some(_) => state.from_peers += length,
                None => state.from_source += length,
            }
            state.peers = peers;
            // The file's own progress wakes the callers.
            false
        });
        let is_current = entry
            .meta
            .as_ref()
            .is_some_and(|meta| meta.version == version);
        if let Err(error) = self.context.store.put(task, version, block, bytes) {
            warn!(task = %task.short(), %block, %error, "a block was not stored");
            if is_current {
                // Otherwise the block would count as present and never be fetched again.
                self.tracker.handle_block_damaged(now, &task, block);
            }
        }
    }

    /// Stores signed block digests with the task.
    pub(in crate::driver) fn keep_batch(&self, task: TaskId, batch: SignedBatch) {
        if let Err(error) = self.context.store.put_batch(task, batch) {
            warn!(task = %task.short(), %error, "digests were not stored");
        }
    }

    /// The source has a newer version, or a response that cannot be validated has expired.
    pub(in crate::driver) fn handle_restarted(&mut self, now: Now, task: TaskId) {
        self.keep_as_previous(now, task);
        info!(task = %task.short(), "the cached version is out of date; starting over");
        if let Some(entry) = self.tasks.entries.get_mut(&task) {
            entry.restart();
        }
    }

    pub(in crate::driver) fn handle_complete(&mut self, now: Now, task: TaskId) {
        // The store may have rejected the last block since the event was queued.
        if !self.tracker.task(&task).is_some_and(|view| view.complete) {
            return;
        }
        let Some(entry) = self.tasks.entries.get_mut(&task) else {
            return;
        };
        entry.complete = true;
        entry.is_unchecked = !matches!(entry.file, FileState::Ready);
        if !entry.is_unchecked {
            self.check_whole(now, task);
        }
    }

    /// Checks the expected whole-file digests in the background. Completes immediately if there are none to compute.
    fn check_whole(&mut self, now: Now, task: TaskId) {
        let Some(entry) = self.tasks.entries.get_mut(&task) else {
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
            self.found_whole(now, task);
            return;
        }
        let context = self.context.clone();
        self.context.spawn(async move {
            whole_check::run(&context, task, meta, &wanted).await;
        });
    }

    /// Handles the computed whole-file digests.
    pub(in crate::driver) fn handle_checked(
        &mut self,
        now: Now,
        task: TaskId,
        version: VersionId,
        found: Result<Vec<Digest>, String>,
    ) {
        let Some(entry) = self.tasks.entries.get_mut(&task) else {
            return;
        };
        if !entry.complete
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
                let is_wrong = found.iter().any(differs);
                if is_wrong {
                    warn!(task = %task.short(), "the file does not match an expected digest");
                    entry.disputed = Some(found);
                    entry.complete = false;
                    self.tracker.handle_wrong_digest(now, &task);
                    return;
                }
                entry.state.send_modify(|state| state.digests.extend(found));
                self.found_whole(now, task);
            }
            Err(what) => self.fail_task(now, task, GetError::Internal { what }),
        }
    }

    fn found_whole(&mut self, now: Now, task: TaskId) {
        let Some(entry) = self.tasks.entries.get_mut(&task) else {
            return;
        };
        info!(task = %task.short(), "task complete");
        entry.state.send_modify(|state| {
            state.completions += 1;
            state.completed = Some(state.attempt);
        });
        self.context.store.complete(task);
        self.drop_previous(now, task);
    }

    /// Handles a block that the store dropped as damaged.
    pub(in crate::driver) fn handle_damaged(&mut self, now: Now, task: TaskId, block: BlockIndex) {
        warn!(task = %task.short(), %block, "a block was damaged on disk");
        if let Some(entry) = self.tasks.entries.get_mut(&task) {
            entry.complete = false;
            // Completeness and the whole-file digests must be established again.
            entry.state.send_modify(|state| {
                state.completed = None;
                state.digests.clear();
            });
        }
        self.tracker.handle_block_damaged(now, &task, block);
    }

    /// Handles a task that the tracker reports as failed.
    pub(in crate::driver) fn handle_failed(
        &mut self,
        now: Now,
        task: TaskId,
        failure: &TaskFailure,
    ) {
        info!(task = %task.short(), %failure, "task failed");
        self.fall_back_to_previous(now, task, failure);
        let Some(entry) = self.tasks.entries.get_mut(&task) else {
            return;
        };
        if matches!(failure, TaskFailure::WrongDigest)
            && let Some(found) = entry.disputed.clone()
            && entry.matches_source_digest(&found)
        {
            // Only the callers that named a different digest fail.
            entry.complete = true;
            entry.state.send_modify(|state| state.digests.extend(found));
            self.found_whole(now, task);
            return;
        }
        let is_corrupt = matches!(failure, TaskFailure::WrongDigest) && entry.is_content();
        let is_contradicted = super::errors::is_contradiction(failure) && !entry.is_content();
        let error = super::errors::of_task(failure.clone(), entry);
        entry.state.send_modify(|state| {
            state.failures += 1;
            state.failure = Some(error);
            state.space_needed = None;
            state.is_contradicted = is_contradicted;
        });
        if is_corrupt {
            // Content that does not match the digest in its name is useless.
            self.context.store.remove(task);
            self.forget(now, task);
        }
        self.withdraw_if_denied(now, task, failure);
    }

    /// Fails a task that cannot be written. Written blocks are kept, and the tracker forgets the others.
    pub(in crate::driver) fn fail_writing(&mut self, now: Now, task: TaskId, error: GetError) {
        self.fail_for_lack_of_space(now, task, error);
        let Some(progress) = self.context.store.progress(task) else {
            return self.forget(now, task);
        };
        let (written, blocks) = {
            let progress = progress.borrow();
            (progress.written.clone(), progress.layout.blocks())
        };
        let Some(blocks) = blocks else {
            // A stream of unknown length cannot be resumed.
            self.context.store.remove(task);
            return self.tracker.forget(now, &task);
        };
        for block in BlockSet::all(blocks).minus(&written) {
            self.tracker.handle_block_damaged(now, &task, block);
        }
    }

    fn fail_for_lack_of_space(&mut self, now: Now, task: TaskId, error: GetError) {
        let meta = self.tracker.task(&task).and_then(|view| view.meta);
        let bytes = meta.and_then(|meta| meta.layout.length());
        self.give_up(now, task, error, Some(bytes.unwrap_or(0)));
    }

    /// Fails a task for all of its local callers.
    pub(in crate::driver) fn fail_task(&mut self, now: Now, task: TaskId, error: GetError) {
        self.give_up(now, task, error, None);
    }

    fn give_up(&mut self, now: Now, task: TaskId, error: GetError, space_needed: Option<u64>) {
        let Some(entry) = self.tasks.entries.get_mut(&task) else {
            return;
        };
        entry.file = FileState::Absent;
        entry.state.send_modify(|state| {
            state.ready = None;
            state.failures += 1;
            state.failure = Some(error);
            state.space_needed = space_needed;
            state.is_contradicted = false;
        });
        self.stop_reads_of(task);
        self.tracker.service_down(now, &task);
    }

    /// Drops the state of a task that is no longer stored.
    pub(in crate::driver) fn forget(&mut self, now: Now, task: TaskId) {
        self.stop_reads_of(task);
        self.tracker.forget(now, &task);
        if let Some(entry) = self.tasks.entries.get_mut(&task) {
            entry.restart();
            if entry.callers.is_empty() {
                self.tasks.entries.remove(&task);
            }
        }
    }
}

fn open_reserved(context: &DriverContext, task: TaskId) -> Result<ReservedFile, ReserveError> {
    let opened = context.store.open_with_progress(task);
    let (file, written) = opened.map_err(|error| ReserveError::Io {
        why: error.to_string(),
    })?;
    Ok(ReservedFile {
        file: Arc::new(file),
        written,
    })
}

/// Formats a URL without user info and query, which may hold credentials.
pub(in crate::driver) fn storable(url: &Url) -> String {
    let mut url = Cow::Borrowed(url);
    if !url.username().is_empty() || url.password().is_some() {
        let url = url.to_mut();
        // These fail only for URLs that have no user info.
        let _ = url.set_username("");
        let _ = url.set_password(None);
    }
    let query = url.query().map_or("", |_| HIDDEN_QUERY);
    format!("{}{query}", &url[..Position::AfterPath])
}

//! Manages a task's file: reserves space and stores blocks.

use std::sync::Arc;

use bytes::Bytes;
use dfnode_api::access::must_await_digest;
use dfnode_api::get::{Fetch, GetError};
use dfnode_api::wanted_range::{checks_git_digest, takes_stream};
use dfnode_gossip::{Now, PeerId};
use dfnode_source::authority;
use dfnode_store::{About, ProtectedFrom, PutError, ReservationScope, ReserveError, UnsavedHold};
use dfnode_tracker::eviction::is_keeper;
use dfnode_tracker::{
    BlockDigest, BlockIndex, BlockSet, LocalTracker, Meta, SignedBatch, TaskId, Verdict,
};
use tracing::{debug, warn};

use super::entry::{Completion, FileState};
use super::{Context, EarlyBlocks, ReadableVersion, Report, ReservedFile, Tasks, part_of, wanted};
use crate::driver::context::StateMachines;
use crate::traces::ByteRoute;

/// A block that was received and hashed.
pub(in crate::driver) struct ArrivedBlock {
    pub(in crate::driver) task: TaskId,
    pub(in crate::driver) block: BlockIndex,
    pub(in crate::driver) digest: BlockDigest,
    /// `None` for the source.
    pub(in crate::driver) sender: Option<PeerId>,
    pub(in crate::driver) bytes: Bytes,
}

/// What has changed after the tracker reported a task's version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::driver) enum VersionChange {
    /// Nothing: the version was known.
    Known,
    /// The version or its length is new.
    New,
    /// The version cannot be shared, and the task has failed.
    Unfit,
}

impl Tasks {
    /// The version became known, or its length did.
    pub(in crate::driver) fn handle_meta(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        task: TaskId,
        meta: Meta,
    ) -> VersionChange {
        if self.meta(task).is_some_and(|it| !it.is_same_version(&meta))
            && self.context.store.is_kept(task)
        {
            self.set_aside(now, machines, task);
        }
        let entry = self.entry(task);
        let is_longer_known = match &entry.meta {
            Some(known) if *known == meta => return VersionChange::Known,
            Some(known) if known.is_same_version(&meta) => true,
            Some(_) => {
                entry.restart();
                machines.access.restart(task);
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
            self.fail_task(now, machines, task, GetError::SourceFailed { what });
            return VersionChange::Unfit;
        }
        if is_longer_known && matches!(entry.file, FileState::Ready) {
            // The store takes the new length for the same file.
            entry.file = FileState::Absent;
        }
        self.choose_base(now, machines, task);
        self.ensure_file(now, machines, task);
        VersionChange::New
    }

    /// Reserves space for a task whose version is known, unless that is done or in progress.
    pub(in crate::driver) fn ensure_file(
        &mut self,
        now: Now,
        machines: &StateMachines,
        task: TaskId,
    ) {
        let validated_at_ms = self.confirmed_at(now, &machines.tracker, task);
        let Some(entry) = self.entries.get_mut(&task) else {
            return;
        };
        let (Some(meta), FileState::Absent) = (entry.meta.clone(), &entry.file) else {
            return;
        };
        entry.file = FileState::Reserving;
        if entry.in_use.is_none() && !entry.requests.is_empty() {
            entry.in_use = Some(self.context.store.pin(task));
        }
        let about = About {
            url: entry.url.for_store(),
            digest: entry.expected_digests().into_iter().next(),
            credentialed: !meta.public,
            authorities: if entry.is_content() {
                machines.access.authorities(task, meta.version)
            } else {
                let url = entry.url.for_node().filter(|_| !entry.is_hearsay);
                url.map(authority).into_iter().collect()
            },
            validated_at_ms,
        };
        entry.url.note_supplier(&about, &meta);
        // A job or volume learns its task only after the reservation, for which the file must count as kept already.
        let is_to_keep = entry
            .requests
            .values()
            .any(|it| it.is_to_keep() || it.is_background());
        let kept =
            is_to_keep.then(|| UnsavedHold::of(&self.context.store, task, ProtectedFrom::Removal));
        // The store accepts blocks from this call on. Only callers, which need the descriptor, wait for the file.
        let needed = self.needed_space(task, &meta);
        let reserved = self.context.store.reserve_for(task, &meta, about, needed);
        let context = self.context.clone();
        self.context.spawn(async move {
            let file = match reserved.await {
                Ok(()) => open_reserved(&context, task),
                Err(error) => Err(error),
            };
            drop(kept);
            context.report(Report::Reserved { task, meta, file }).await;
        });
    }

    /// What the callers of a task need in the cache. A window gives way only to room for the whole file.
    fn needed_space(&self, task: TaskId, meta: &Meta) -> ReservationScope {
        let Some(entry) = self
            .entries
            .get(&task)
            .filter(|entry| entry.window.is_none())
        else {
            return ReservationScope::Whole;
        };
        // A caller that must wait for a digest is asked for its draft too late.
        let offers_draft = |request: &Arc<Fetch>| {
            request.may_offer_draft()
                && !must_await_digest(request, meta)
                && !checks_git_digest(request)
        };
        if entry.requests.values().any(offers_draft)
            && entry.requests.values().all(|request| takes_stream(request))
            && self.context.writes_output()
        {
            return ReservationScope::Output;
        }
        self.missing_part(task, meta)
            .map_or(ReservationScope::Whole, ReservationScope::Part)
    }

    /// The number of requested bytes that are not cached, if all callers want only ranges.
    fn missing_part(&self, task: TaskId, meta: &Meta) -> Option<u64> {
        let length = meta.layout.length()?;
        let mut missing = BlockSet::new();
        for request in self.entries.get(&task)?.requests.values() {
            let part = wanted(part_of(request), Some(length));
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
    pub(super) fn handle_reserved(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        task: TaskId,
        meta: &Meta,
        file: Result<ReservedFile, ReserveError>,
    ) {
        let early = self.early.remove(&task);
        let early = early.filter(|it| {
            self.meta(task)
                .is_some_and(|meta| meta.version == it.version)
        });
        if file.is_ok() || self.meta(task) != Some(meta) {
            for block in early.iter().flat_map(|it| it.rejected.iter()) {
                machines.tracker.handle_block_damaged(now, &task, block);
            }
        }
        let is_too_small = self.context.store.is_part(task)
            && !self.context.store.is_unreserved(task)
            && !self.context.store.has_outside(task)
            && self.needed_space(task, meta) == ReservationScope::Whole;
        let Some(entry) = self.entries.get_mut(&task) else {
            return;
        };
        if entry
            .meta
            .as_ref()
            .is_none_or(|current| !current.is_same_version(meta))
        {
            return;
        }
        entry.file = FileState::Absent;
        if entry.meta.as_ref() != Some(meta) {
            // The length became known during the reservation.
            return self.ensure_file(now, machines, task);
        }
        match file {
            // No caller needs the open file.
            Ok(_) if entry.requests.is_empty() => {}
            // A caller of the whole file has come while a part was being reserved.
            Ok(_) if is_too_small => self.ensure_file(now, machines, task),
            // The task was removed and recreated in the meantime.
            Ok(file) if file.written.borrow().gone => self.ensure_file(now, machines, task),
            Ok(file) => {
                // The store's event may have overtaken this report.
                let failure = file.written.borrow().failure.clone();
                if let Some(failure) = failure {
                    return self.fail_writing(now, machines, task, failure.into());
                }
                if entry.close_window() {
                    machines.tracker.close_window(now, &task);
                }
                entry.file = FileState::Ready;
                let ready = ReadableVersion {
                    meta: meta.clone(),
                    file: file.file,
                    written: file.written,
                };
                entry.state.send_modify(|state| state.ready = Some(ready));
                if entry.completion == Completion::AwaitsFile {
                    entry.completion = Completion::Complete;
                    self.check_whole(now, machines, task);
                }
                self.hash_early(task);
                self.choose_base(now, machines, task);
            }
            Err(failure) => {
                let had_window = entry.window.is_some();
                if self.stream_instead(now, machines, task, &failure.clone().into()) {
                    if !had_window {
                        let early = early.unwrap_or_else(|| EarlyBlocks::new(meta.version));
                        self.refused.push_back((task, early));
                    }
                    debug!(error = %failure, task = %task.short(), "cannot reserve space for a file");
                    return;
                }
                warn!(url = %self.url(task), error = %failure, task = %task.short(), "cannot reserve space for a file");
                if self.context.store.progress(task).is_some() {
                    // Keep the parts that are already stored.
                    return self.fail_writing(now, machines, task, failure.into());
                }
                self.fail_for_lack_of_space(now, machines, task, failure.into());
                // Nothing was stored, but the tracker counts the blocks that were waiting for the reservation.
                machines.tracker.forget(now, &task);
            }
        }
    }

    /// Stores a good block, which makes it available to callers and peers.
    pub(in crate::driver) fn store_block(
        &mut self,
        now: Now,
        tracker: &mut LocalTracker,
        verdict: Verdict,
        arrived: ArrivedBlock,
    ) {
        let ArrivedBlock {
            task,
            block,
            digest,
            sender,
            bytes,
        } = arrived;
        let Verdict::Good(version) = verdict else {
            self.context.stats.blocks_dropped.add(1);
            return;
        };
        let Some(entry) = self.entries.get_mut(&task) else {
            return;
        };
        let length = bytes.len() as u64;
        let is_new_peer = entry.suppliers.add(block, sender);
        debug!(
            task = %task.short(),
            piece = entry.meta.as_ref().map(|meta| meta.layout.piece_of(block).0),
            %block,
            from = sender.map_or_else(|| "the source".to_owned(), |peer| self.context.host(&peer)),
            "a block has arrived"
        );
        if let Some(peer) = sender {
            self.context.stats.from_peers.add(length);
            self.context
                .traces
                .note(now, task, ByteRoute::From(peer), length);
            // What a job has brought must wait for its first use.
            if is_new_peer && !entry.requests.values().any(|it| it.is_background()) {
                self.context.store.note_copied(task);
            }
        } else if let Some(meta) = &entry.meta {
            let read_bytes = entry.state.borrow().from_source + length;
            if is_keeper(&meta.layout, block, read_bytes) {
                self.context.store.make_regular(task);
            }
        }
        let peers = u32::try_from(entry.suppliers.count_peers()).unwrap_or(u32::MAX);
        entry.state.send_if_modified(|state| {
            match sender {
                Some(_) => state.from_peers += length,
                None => state.from_source += length,
            }
            state.peers = peers;
            // The file's own progress wakes the callers.
            false
        });
        if let Some(window) = &entry.window {
            return window.put(block, bytes);
        }
        let is_current = entry
            .meta
            .as_ref()
            .is_some_and(|meta| meta.version == version);
        let mut early = None;
        if is_current && sender.is_none() && entry.file == FileState::Reserving {
            let new = || EarlyBlocks::new(version);
            early = self
                .early
                .entry(task)
                .or_insert_with(new)
                .keep(version, block, &bytes);
        }
        if let Err(error) = self
            .context
            .store
            .put_hashed(task, version, block, bytes, Some(digest))
        {
            if let Some(early) = early.filter(|_| matches!(error, PutError::NotReserved)) {
                // The reservation has failed, and its report is on the way. A new lease would read the block again.
                early.rejected.insert(block);
                return;
            }
            // A block may arrive after its file was evicted or replaced, or after a failure that has its own line.
            if !matches!(error, PutError::NotReserved) {
                warn!(url = %self.url(task), %block, %error, task = %task.short(), "cannot store a block");
            }
            if is_current {
                // Otherwise the block would count as present and never be fetched again.
                tracker.handle_block_damaged(now, &task, block);
            }
        }
    }

    /// Stores signed block digests with the task.
    pub(in crate::driver) fn keep_batch(&self, task: TaskId, batch: SignedBatch) {
        // The tracker repeats the digests when a window closes, by which time the task may have no place in the store.
        if self
            .entries
            .get(&task)
            .is_some_and(|entry| entry.window.is_some())
        {
            return;
        }
        if let Err(error) = self.context.store.put_batch(task, batch)
            && !matches!(error, PutError::NotReserved)
        {
            warn!(url = %self.url(task), %error, task = %task.short(), "cannot store a file's digests");
        }
    }
}

fn open_reserved(context: &Context, task: TaskId) -> Result<ReservedFile, ReserveError> {
    let opened = context.store.open_with_progress(task);
    let (file, written) = opened.map_err(|error| ReserveError::Io {
        why: error.to_string(),
    })?;
    Ok(ReservedFile {
        file: Arc::new(file),
        written,
    })
}

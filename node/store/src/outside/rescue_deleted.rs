//! Takes the content of deleted outside files and abandoned drafts into the cache, and lets go of their descriptors.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dfnode_base::blocking::spawn_blocking;
use dfnode_tracker::{BlockIndex, TaskId};
use rustix::io::Errno;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::saved_path;
use crate::entry::{BlockLocation, Entry, OutsideMode};
use crate::inner::Inner;
use crate::{About, Store, WriteFailure};

/// How often the outside files are looked at, if there are any.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How many blocks of a rewritten file one check verifies, so that the other files need not wait.
const BLOCKS_PER_CHECK: u32 = 256;
/// How long a stopping node copies from drafts and from shared files that still exist. `get` waits only 20 s for its successor.
const MAX_STOP_TIME: Duration = Duration::from_secs(10);
/// Parked outputs are looked for at every such check. Each look uses their disk for a moment.
const CHECKS_PER_PARKED: u32 = 5;

impl Store {
    /// Looks after the outside files. Never returns.
    #[doc(hidden)]
    #[dfnode_base::compiled_once(Sync)]
    pub async fn tend_outside(&self) {
        let registry = &self.inner().outside;
        loop {
            if registry.lock().entries.is_empty() {
                registry.added.notified().await;
            }
            sleep(CHECK_INTERVAL).await;
            self.tend_outside_once().await;
        }
    }

    pub(crate) async fn tend_outside_once(&self) {
        let inner = Arc::clone(self.inner());
        let orphans = spawn_blocking(move || inner.check_outside()).await;
        for entry in orphans.unwrap_or_default() {
            let is_gone = !entry.has_empty_outside()
                && (entry.custody() != Some(OutsideMode::Abandoned) || !has_name(&entry))
                && !entry.outside_files().iter().any(|it| it.is_changed);
            let is_protected = self.inner().catalog().is_protected(entry.task);
            let is_taken = if is_protected {
                self.copy_outside(entry.task).await
            } else {
                self.take_in(&entry).await
            };
            if is_taken && is_gone {
                info!(task = %entry.task.short(), "an outside file is gone; the cache takes its content");
            } else if !is_taken && !is_protected {
                let inner = Arc::clone(self.inner());
                let _ = spawn_blocking(move || inner.give_up(&entry)).await;
            }
        }
    }

    /// Copies what a task has in outside files into the cache, and lets go of them once the copy is in the index. Blocks
    /// that have changed are lost. Returns `false` if the cache has no room; the files then stay in use.
    #[doc(hidden)]
    #[dfnode_base::compiled_once(Sync)]
    pub async fn copy_outside(&self, task: TaskId) -> bool {
        let Some(entry) = self
            .inner()
            .outside
            .entry(task)
            .filter(|it| it.has_outside())
        else {
            return true;
        };
        // A reader keeps the reservation, and ends the writing into a draft.
        let _reader = self.reader(task);
        if !self.take_in(&entry).await
            || self.try_flush().await.is_err()
            || entry.progress.borrow().failure.is_some()
        {
            return false;
        }
        entry.release_reference();
        let inner = Arc::clone(self.inner());
        spawn_blocking(move || inner.let_go(&entry)).await.is_ok()
    }

    async fn take_in(&self, entry: &Arc<Entry>) -> bool {
        let _pin = self.hold(entry.task);
        let (inner, taken) = (Arc::clone(self.inner()), Arc::clone(entry));
        let reserved = spawn_blocking(move || inner.reserve_rest(&taken)).await;
        let has_room = reserved.unwrap_or(false);
        if has_room {
            self.recall(entry, 0..u64::MAX, &AtomicU64::new(0)).await;
        }
        has_room
    }

    /// Copies the held files that were deleted. This has no time limit, because a descriptor may be all that is left of
    /// the content.
    #[doc(hidden)]
    #[dfnode_base::compiled_once(Sync)]
    pub async fn copy_deleted(&self) {
        for entry in self.inner().outside_entries() {
            if !self.is_held(entry.task) || !entry.is_outside_deleted() {
                continue;
            }
            let (task, url) = (entry.task.short(), entry.about().url);
            let is_linked = saved_path::is_linked(&entry);
            info!(%task, "copying a shared or pinned file into the cache before the node stops");
            if !self.copy_outside(entry.task).await && !is_linked {
                warn!(%task, url, "the cache has no room for the deleted file; this host loses its content, unless an equal file is shared too");
            }
        }
    }

    /// Copies the shared files to which the cache has no hard link, the smallest first.
    async fn copy_unlinked(&self) {
        let mut entries = self.inner().outside_entries();
        entries.retain(|it| {
            self.is_held(it.task)
                && saved_path::wants_link(it)
                && !saved_path::is_linked(it)
                && !it.is_outside_deleted()
        });
        if entries.is_empty() {
            return;
        }
        entries.sort_by_key(|it| it.whole_bytes());
        // The service manager may not wait for the copies.
        self.flush().await;
        for entry in entries {
            if !self.copy_outside(entry.task).await {
                let (task, url) = (entry.task.short(), entry.about().url);
                warn!(%task, url, "the cache has no room for a shared file; do not delete or replace it while the node is stopped");
            }
        }
    }

    /// Copies the references that the next process may not find: deleted files, and new layers, which an engine may discard
    /// once it has unpacked them.
    async fn copy_passing(&self, entries: &[Arc<Entry>]) {
        for entry in entries {
            let may_pass = entry.is_fresh() || entry.is_outside_deleted();
            if entry.reference_count() > 0
                && may_pass
                && !self.is_held(entry.task)
                && self.inner().is_worth_copying(entry)
            {
                self.copy_outside(entry.task).await;
            }
        }
    }

    /// Queues the blocks of unfinished outputs for the cache, because the next process cannot open a nameless file.
    /// Also records where referenced files are, which may have been renamed, and copies those that could be lost.
    #[doc(hidden)]
    #[dfnode_base::compiled_once(Sync)]
    pub async fn recall_drafts(&self) {
        self.copy_deleted().await;
        let entries = self.inner().outside_entries();
        let is_draft =
            |custody: OutsideMode| custody != OutsideMode::Kept && !custody.is_reference();
        let drafts = entries
            .iter()
            .filter(|entry| entry.custody().is_some_and(is_draft))
            // The next command goes on in a draft that this one has kept.
            .filter(|entry| !self.inner().outside.writes_once() || !has_name(entry));
        let drafts: Vec<_> = drafts.collect();
        let recall = async {
            let mut references = entries.clone();
            references.retain(|entry| entry.reference_count() > 0);
            let _ = spawn_blocking(move || references.iter().for_each(|it| saved_path::update(it)))
                .await;
            for entry in drafts {
                entry.seal(None);
                self.recall(entry, 0..u64::MAX, &AtomicU64::new(0)).await;
            }
            self.copy_unlinked().await;
            self.copy_passing(&entries).await;
        };
        if timeout(MAX_STOP_TIME, recall).await.is_err() {
            info!(
                "no time to cache all unfinished downloads and shared files; do not delete or replace a shared file while the node is stopped"
            );
        }
    }
}

/// Whether the task's outside file is open and has a name. Blocks briefly.
fn has_name(entry: &Entry) -> bool {
    let found = entry.outside_file().and_then(|it| it.metadata().ok());
    found.is_some_and(|it| it.nlink() > 0)
}

/// Whether a write has failed for lack of space or descriptors, which may pass.
fn is_shortage(failure: &WriteFailure) -> bool {
    let of = |errno: Errno| WriteFailure::Io(io::Error::from(errno).to_string());
    [WriteFailure::NoSpace, of(Errno::MFILE), of(Errno::NFILE)].contains(failure)
}

impl Inner {
    /// Reads and verifies an outside block. One that fails is dropped and reported. Blocking.
    pub(crate) fn read_outside(&self, entry: &Arc<Entry>, block: BlockIndex) -> Option<Bytes> {
        let reopen = || {
            let opened = saved_path::open_output(entry);
            if opened.as_ref().is_err_and(saved_path::is_definite) {
                self.forget_output(entry);
            }
            opened.ok()
        };
        let bytes = entry.read_outside(block, reopen);
        if bytes.is_none() && entry.lose_outside(block) {
            self.outside.report_lost(entry, block);
        }
        bytes
    }

    /// Verifies a held reference or a whole output that somebody has written to, so that it counts as lost before a reader
    /// finds that out. Blocking.
    fn check_rewritten(&self, entry: &Arc<Entry>) {
        let is_watched = match entry.custody() {
            Some(OutsideMode::Referenced) => self.catalog().is_held(entry.task),
            custody => custody == Some(OutsideMode::Kept) && entry.is_complete(),
        };
        if !is_watched {
            return;
        }
        let doubted = entry.take_doubted(BLOCKS_PER_CHECK).map(BlockIndex);
        for block in doubted.filter(|it| matches!(entry.locate(*it), BlockLocation::Outside)) {
            if self.read_outside(entry, block).is_none() {
                return;
            }
        }
    }

    fn outside_entries(&self) -> Vec<Arc<Entry>> {
        self.outside.lock().entries.values().cloned().collect()
    }

    /// Returns the tasks whose outside file has no other use. Blocking.
    fn check_outside(&self) -> Vec<Arc<Entry>> {
        let (mut orphans, mut kept) = (Vec::new(), Vec::new());
        for entry in self.outside_entries() {
            self.check_rewritten(&entry);
            if entry.custody() == Some(OutsideMode::Referenced) {
                if !entry.is_outside_deleted() {
                    if entry
                        .outside_files()
                        .iter()
                        .all(|it| it.synced_as.is_some())
                    {
                        // This follows a rename. After a failure, the next check tries again.
                        let _ = saved_path::sync(&entry);
                    } else {
                        saved_path::follow(&entry);
                    }
                    self.drop_own_copy(&entry);
                    continue;
                }
                entry.release_reference();
            }
            if entry.custody() == Some(OutsideMode::Released) && !self.is_worth_copying(&entry) {
                self.evict_outside(&entry);
            }
            if entry.has_empty_outside() && self.catalog().is_protected(entry.task) {
                // The index may not have the copy yet.
                orphans.push(entry);
                continue;
            }
            self.let_go(&entry);
            let is_deleted =
                entry.custody() == Some(OutsideMode::Kept) && entry.is_outside_deleted();
            if entry.custody() == Some(OutsideMode::Kept) && !is_deleted {
                self.drop_early_blocks(&entry);
            }
            let is_held = self.catalog().is_held(entry.task);
            let mut lists = self.outside.lock();
            match entry.custody() {
                None => lists.entries.retain(|_, one| !Arc::ptr_eq(one, &entry)),
                Some(OutsideMode::Placing | OutsideMode::Sealed | OutsideMode::Referenced) => {}
                Some(OutsideMode::Released) if is_held => orphans.push(entry),
                // Readers recall what they need, within their own reservation.
                Some(_) if lists.readers.contains_key(&entry.task) => {}
                Some(OutsideMode::Kept) if !is_deleted => {
                    self.release_reservation(&entry);
                    kept.push(entry);
                }
                Some(OutsideMode::Kept | OutsideMode::Abandoned | OutsideMode::Released) => {
                    orphans.push(entry);
                }
            }
        }
        for entry in &kept {
            saved_path::follow(entry);
            self.leave_other_disk(entry);
        }
        let checks = self.outside.checks.fetch_add(1, Ordering::Relaxed);
        if checks.is_multiple_of(CHECKS_PER_PARKED) {
            self.check_parked(&kept);
        }
        let is_full = self.outside.lock().has_most_outputs();
        kept.retain(|entry| !self.catalog().is_protected(entry.task));
        let oldest = kept.iter().min_by_key(|entry| entry.used_at_ms());
        if let Some(entry) = oldest.filter(|_| is_full) {
            self.evict_outside(entry);
        }
        orphans
    }

    /// Closes and forgets the outside files of a task if they have no block to give. Blocking.
    pub(super) fn let_go(&self, entry: &Arc<Entry>) {
        let is_spoilt = entry.reference_count() > 0
            && !entry.is_complete()
            && self.catalog().is_held(entry.task);
        if entry.release_empty_outside() {
            // The record of a spoilt reference stays for the next start, because a read may have failed only once.
            if is_spoilt {
                saved_path::remove_links(entry);
                if !self.catalog().is_pinned(entry.task) {
                    self.release_reservation(entry);
                }
            } else {
                saved_path::remove(entry);
            }
            self.committer.touch(entry, 0);
        }
    }

    /// Frees the blocks that arrived before the draft was offered. The caller has copied them to its output. Blocking.
    fn drop_early_blocks(&self, entry: &Arc<Entry>) {
        if entry.has_early_blocks()
            && !self.catalog().is_pinned(entry.task)
            && let Ok(digests) = self.digests(entry)
        {
            entry.learn_outside(digests.undisputed());
            self.drop_own_copy(entry);
        }
    }

    /// Charges a task only for the blocks in its own file.
    fn release_reservation(&self, entry: &Arc<Entry>) {
        let mut catalog = self.catalog();
        if !entry.progress.borrow().gone {
            entry.set_part(true);
            catalog.charge(entry.task, entry.written_bytes());
        }
    }

    /// Reserves space for all of a task. Only a download that may resume can exceed the quota. Blocking.
    fn reserve_rest(&self, entry: &Entry) -> bool {
        let failure = entry.progress.borrow().failure.clone();
        let may_retry = failure.as_ref().is_some_and(is_shortage);
        let is_held = self.catalog().is_held(entry.task);
        if may_retry && is_held && self.would_fit(Some(entry.task), entry.whole_bytes()) {
            entry.refresh(&entry.meta(), About::default());
        }
        let is_copied = entry.progress.borrow().is_whole();
        if is_copied || entry.has_empty_outside() {
            return true;
        }
        let fits = entry.whole_bytes() <= self.limits_for(entry).cache_bytes
            || entry.custody() == Some(OutsideMode::Abandoned);
        let is_writable = entry.progress.borrow().failure.is_none();
        is_writable && fits && (!entry.is_part() || self.admit(entry, None).is_ok())
    }

    /// Ends an outside file whose content the cache cannot take. A draft that has a name may be offered again, so its
    /// digests stay. Blocking.
    fn give_up(&self, entry: &Arc<Entry>) {
        if entry.custody() == Some(OutsideMode::Abandoned) && has_name(entry) {
            self.forget_output(entry);
        } else {
            self.evict_outside(entry);
        }
    }

    fn evict_outside(&self, entry: &Entry) {
        if entry.has_outside() {
            let mut catalog = self.catalog();
            if !entry.progress.borrow().gone {
                // A reference is exempt from eviction.
                catalog.admit(entry.task, entry.charge());
            }
            drop(catalog);
            self.evict(entry.task);
        }
    }
}

//! The outside files of one task. A reference has several if users share equal files, and any of them can give a block.
//!
//! If users share equal files, the task refers to up to 16 of them, and reads each block from one in which it is
//! intact. They all stay open for as long as the task is a reference. The log names a changed file once. When one of
//! them is deleted, the cache takes the content, and a node that stops finishes that first, unless its service manager
//! kills it. If the cache has no room, the deleted file stays open, or stays as the cache's hard link. One that is larger than the
//! cache gives way to an equal file that only its own owner can write to. A held task never gives up its copy in the
//! cache for a reference.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;

use bytes::Bytes;
use dfnode_base::disk::read_resident;
use dfnode_tracker::{BlockDigest, BlockIndex};
use tracing::warn;

use super::Entry;
use super::outside::{FileStat, MAX_TWINS, OutsideFile};
use crate::blocks::files::{current_path, read_range};

const WRITE_BY_OTHERS: u32 = 0o022;
/// Hashing a longer block would hold up the other tasks of its thread.
const MAX_AT_ONCE_BYTES: u64 = 1024 * 1024;

impl Entry {
    pub(crate) fn outside_files(&self) -> Vec<OutsideFile> {
        let state = self.lock();
        let files = state.outside.as_ref().map(|it| it.files.clone());
        files.unwrap_or_default()
    }

    /// The number of descriptors that the task's references take.
    pub(crate) fn reference_count(&self) -> usize {
        let state = self.lock();
        let outside = state
            .outside
            .as_ref()
            .filter(|it| it.custody.is_reference());
        outside.map_or(0, |it| it.files.len())
    }

    /// Whether one of the outside files has no name. Blocks briefly.
    pub(crate) fn is_outside_deleted(&self) -> bool {
        self.outside_files().iter().any(OutsideFile::is_deleted)
    }

    /// Adds a file with the same content to a reference. It replaces an earlier descriptor of the same file, or else a
    /// file that has changed. With `replaces_deleted`, it may also replace a deleted file if only that file's owner can
    /// write to the new one. Otherwise it is appended, if the list `may_grow`. Returns `false` if it was not added.
    /// Blocks briefly.
    pub(crate) fn add_twin(&self, file: File, may_grow: bool, replaces_deleted: bool) -> bool {
        // A hard link is a file of its own here, because its owner may remove it.
        let identity = |file: &File| {
            let inode = file.metadata().ok().map(|it| (it.dev(), it.ino()));
            (inode, current_path(file).ok())
        };
        // This list closes a replaced file, after the lock is released.
        let (known, own) = (self.outside_files(), identity(&file));
        let same = known.iter().find(|it| identity(&it.file) == own);
        let is_spent = |it: &&OutsideFile| {
            it.is_changed || replaces_deleted && it.is_deleted() && is_as_safe(&file, &it.file)
        };
        let old = same.or_else(|| known.iter().find(is_spent));
        let mut state = self.lock();
        let Some(outside) = state
            .outside
            .as_mut()
            .filter(|it| it.custody.is_reference())
        else {
            return false;
        };
        let is_old = |it: &OutsideFile| old.is_some_and(|old| Arc::ptr_eq(&old.file, &it.file));
        let files = &mut outside.files;
        match files.iter().position(is_old) {
            Some(place) => files[place] = OutsideFile::new(file),
            None if may_grow && files.len() < MAX_TWINS => files.push(OutsideFile::new(file)),
            None => return false,
        }
        true
    }

    /// Changes what is known of `file`, if it still is one of the outside files.
    pub(crate) fn update_outside<T>(
        &self,
        file: &Arc<File>,
        change: impl FnOnce(&mut OutsideFile) -> T,
    ) -> Option<T> {
        let mut state = self.lock();
        let mut files = state.outside.as_mut()?.files.iter_mut();
        files.find(|it| Arc::ptr_eq(&it.file, file)).map(change)
    }

    /// Has the outside files verified as if somebody had written to them.
    pub(crate) fn doubt_outside(&self) {
        for OutsideFile { file, .. } in self.outside_files() {
            self.update_outside(&file, |it| it.verified = None);
        }
    }

    /// The next blocks to verify, at most `limit`, of an outside file to which somebody has written. They are due once the
    /// file has not changed between two calls. Blocks briefly.
    pub(crate) fn take_doubted(&self, limit: u32) -> Range<u32> {
        let (blocks, mut due) = (self.meta().layout.blocks().unwrap_or(0), 0..0);
        for OutsideFile { file, .. } in self.outside_files() {
            let look = FileStat::of(&file);
            self.update_outside(&file, |it| {
                if std::mem::replace(&mut it.seen, look) == look && it.verified != look {
                    (it.verified, it.doubted) = (look, 0..blocks);
                }
                if due.is_empty() {
                    let end = it.doubted.end.min(it.doubted.start.saturating_add(limit));
                    due = std::mem::replace(&mut it.doubted.start, end)..end;
                }
            });
        }
        due
    }

    /// Reads a short outside block, if it is in the page cache and matches its digest.
    pub(super) fn read_outside_at_once(&self, block: BlockIndex) -> Option<Bytes> {
        let (file, digest, range) = {
            let state = self.lock();
            let outside = state.outside.as_ref().filter(|it| it.holds(block))?;
            let intact = outside.files.iter().find(|it| !it.is_changed)?;
            let range = state.meta.layout.range_of(block);
            (
                Arc::clone(&intact.file),
                *outside.digests.get(&block)?,
                range,
            )
        };
        if range.end - range.start > MAX_AT_ONCE_BYTES {
            return None;
        }
        read_resident(&file, &range).filter(|bytes| BlockDigest::of(bytes) == digest)
    }

    /// Reads an outside block from a file in which it matches its digest. `reopen` opens a parked output. Blocking.
    pub(crate) fn read_outside(
        &self,
        block: BlockIndex,
        reopen: impl FnOnce() -> Option<File>,
    ) -> Option<Bytes> {
        let (mut files, digest, range) = {
            let state = self.lock();
            let outside = state.outside.as_ref().filter(|it| it.holds(block))?;
            let range = state.meta.layout.range_of(block);
            (outside.files.clone(), *outside.digests.get(&block)?, range)
        };
        if files.is_empty() {
            files.push(OutsideFile::new(reopen()?));
            self.unpark(&files[0]);
        }
        files.sort_by_key(|it| it.is_changed);
        files.iter().find_map(|OutsideFile { file, .. }| {
            let what = match read_range(file, &range, true) {
                Ok(Some(bytes)) if BlockDigest::of(&bytes) == digest => return Some(bytes),
                Ok(_) => "was overwritten after it was shared or downloaded",
                Err(_) => "cannot be read",
            };
            let mark = |it: &mut OutsideFile| std::mem::replace(&mut it.is_changed, true);
            if self.update_outside(file, mark) == Some(false) {
                let path = current_path(file).unwrap_or_default();
                warn!(?path, task = %self.task.short(), "a file {what}; its earlier content is available only if another copy exists");
            }
            None
        })
    }
}

/// Whether only the owner of `old` can change `new`.
fn is_as_safe(new: &File, old: &File) -> bool {
    let both = new.metadata().ok().zip(old.metadata().ok());
    both.is_some_and(|(new, old)| new.uid() == old.uid() && new.mode() & WRITE_BY_OTHERS == 0)
}

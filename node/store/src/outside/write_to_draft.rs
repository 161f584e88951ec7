//! Writes a task's blocks into a caller's draft instead of the cache.
//!
//! A daemon writes a whole file of at least 16 MiB straight into the draft of its only caller, if that is on
//! the cache's file system (ext4, XFS or tmpfs). `large_outputs` counts why it did not. `node/api/src/get/output.rs`
//! describes the exchange. Before `get` names the draft, it flushes any holes that the kernel has left on disk.
//!
//! A daemon writes a draft on another ext4, XFS or tmpfs only if the cache cannot make room, and the file is smaller
//! than the free space of the cache's disk. `close_for_unmount.rs` keeps that disk free to be unmounted.
//!
//! The node of a single command [writes once](Store::write_once): every file of at least 1 MiB, on any local disk.
//!
//! | event | the store |
//! |---|---|
//! | `get` succeeds | releases the reservation, and within a second the blocks that arrived before the draft; evicts the least recently used output at their limit |
//! | the daemon cannot open an output below 64 MiB by its path | copies all blocks, because a restart would lose them |
//! | another local caller comes | copies the blocks that it wants into the cache |
//! | the output is renamed | records its new path |
//! | somebody writes to the output | verifies it, up to the first changed block |
//! | the output is deleted, or `get` fails | copies all blocks, within the quota, and closes the file |
//! | the node stops | copies from drafts for at most 10 s |
//! | the node is killed | keeps the digests of the blocks in drafts, by which it verifies a draft that is offered again |
//! | the node starts | opens the outputs that its user can read, and keeps only the digests of the others |

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use std::{fmt, io, thread};

use rustix::fs::{OFlags, fcntl_getfl, fstatfs, statfs};

use super::copy_reasons::CopyReason;
use super::copy_to_cache::MIN_LARGE_BYTES;
use super::{UntrustedFd, saved_path};
use crate::Store;
use crate::entry::Entry;
use crate::inner::Inner;

/// The types of ext4, XFS and tmpfs: they are local, and [`fill_holes`](super::fill_holes) holds for them.
const FILE_SYSTEMS: [i128; 3] = [0xEF53, 0x5846_5342, 0x0102_1994];
/// The types of overlayfs and ZFS, which take writes in any order too. Only a node of the draft's own user asks for them.
const OWN_FILE_SYSTEMS: [i128; 2] = [0x794C_7630, 0x2FC1_2FC1];
/// A write of root's would keep these bits.
const SET_ID_BITS: u32 = 0o6000;
/// The unit of [`MetadataExt::blocks`](std::os::unix::fs::MetadataExt::blocks).
const SECTOR_BYTES: u64 = 512;
/// How many milliseconds to wait for running reads of the draft.
const MAX_CLOSE_WAITS: u32 = 1000;

/// The right to offer a draft for one version of a task.
pub struct DraftPermit {
    pub(super) inner: Arc<Inner>,
    pub(super) entry: Arc<Entry>,
}

/// A draft that its caller is waiting for. Unless it is [kept](Self::keep), the cache takes its blocks back.
#[derive(Debug)]
pub struct PendingDraft(DraftPermit);

impl fmt::Debug for DraftPermit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Invitation({})", self.entry.task)
    }
}

impl Drop for DraftPermit {
    fn drop(&mut self) {
        self.entry.note_draft_answer();
        self.entry.wake_readers();
    }
}

impl Store {
    /// Keeps no second copy of an output, even if the cache has room. All callers must be of this process's user.
    #[doc(hidden)]
    pub fn write_once(&self) {
        let registry = &self.inner().outside;
        registry.writes_once.store(true, Ordering::Relaxed);
    }
}

impl DraftPermit {
    /// Directs the task's further blocks into `draft`, until the placement is sealed or a second reader comes.
    ///
    /// # Errors
    /// If the draft cannot be used. It is closed untouched.
    pub fn accept(self, draft: UntrustedFd) -> Result<PendingDraft, CopyReason> {
        let (inner, entry) = (&self.inner, &self.entry);
        let is_supported = statfs(&inner.folder)
            .is_ok_and(|found| FILE_SYSTEMS.contains(&i128::from(found.f_type)));
        let is_resumed = entry.resumable().is_some();
        let device = if inner.outside.writes_once() {
            let found = draft.device_and_type().filter(|_| is_local(draft.file()));
            found.map(|(device, _)| device)
        } else {
            draft.local_device()
        };
        let draft = match device {
            Some(device) if entry.awaits_draft() || is_resumed => draft.on_device(device),
            _ => draft.beside(&inner.folder).filter(|_| is_supported),
        };
        let draft = draft.ok_or(CopyReason::FileSystem)?;
        if !is_suitable(&draft, entry.whole_bytes(), is_resumed).unwrap_or(false) {
            return Err(CopyReason::Unsuitable);
        }
        let mut lists = inner.outside.lock();
        if lists.readers.get(&entry.task) != Some(&1) && !entry.is_unreserved() {
            return Err(CopyReason::SecondCaller);
        }
        if !is_resumed && lists.has_most_outputs() {
            return Err(CopyReason::TooMany);
        }
        let is_placing = if is_resumed {
            entry.resume_placing(draft)
        } else {
            entry.begin_placing(draft)
        };
        if !is_placing {
            return Err(CopyReason::Unfinished);
        }
        lists.entries.insert(entry.task, Arc::clone(entry));
        drop(lists);
        inner.outside.added.notify_one();
        entry.note_draft_answer();
        entry.wake_readers();
        Ok(PendingDraft(self))
    }
}

impl Inner {
    /// Opens a finished output by its path, as the next process must. Returns whether that worked, or need not. Blocking.
    ///
    /// The new descriptor replaces the caller's, which cannot follow a rename once the caller's mount namespace has ended.
    fn reopen_output(&self, entry: &Entry) -> bool {
        if self.outside.writes_once() {
            return true;
        }
        let Some((callers, own)) = entry
            .outside_file()
            .zip(saved_path::open_output(entry).ok())
        else {
            return false;
        };
        let inode = |file: &File| file.metadata().ok().map(|it| (it.dev(), it.ino()));
        if inode(&own) == inode(&callers) {
            entry.update_outside(&callers, |it| it.file = Arc::new(own));
        }
        true
    }

    /// Whether a task has an outside file on another file system than the cache's. Blocks briefly.
    pub(super) fn is_on_other_disk(&self, entry: &Entry) -> bool {
        let Some(device) = entry.outside_device() else {
            return false;
        };
        self.folder.metadata().is_ok_and(|own| own.dev() != device)
    }
}

/// Whether a file of this process's own user is on a local file system that takes writes in any order.
pub fn is_local(file: &File) -> bool {
    fstatfs(file).is_ok_and(|found| {
        let kind = i128::from(found.f_type);
        FILE_SYSTEMS.contains(&kind) || OWN_FILE_SYSTEMS.contains(&kind)
    })
}

/// Whether the node's writes can neither damage a file nor use space that the caller could not get by itself.
fn is_suitable(draft: &File, length: u64, is_resumed: bool) -> io::Result<bool> {
    let (found, flags) = (draft.metadata()?, fcntl_getfl(draft)?);
    let is_plain = !flags.intersects(OFlags::APPEND | OFlags::DIRECT | OFlags::SYNC);
    Ok(found.is_file()
        && (is_resumed || found.len() == 0)
        && found.mode() & SET_ID_BITS == 0
        && found.blocks().saturating_mul(SECTOR_BYTES) >= length
        && flags.contains(OFlags::RDWR)
        && is_plain)
}

impl PendingDraft {
    /// The ranges that were written into the draft, and whether that is final.
    pub fn placed(&self) -> (Vec<Range<u64>>, bool) {
        self.0.entry.placed()
    }

    /// Sends further blocks to the cache.
    pub fn seal(&self) {
        self.0.entry.seal(None);
    }

    /// Closes a draft that has got no block, because a file that is open for writing cannot be executed.
    pub fn withdraw(self) {
        self.0.entry.abandon_draft();
        self.0.entry.release_empty_outside();
    }

    /// Exchanges the draft for `output`, which is the same file opened by its name. A descriptor for writing would keep
    /// the file from being executed. Blocking.
    ///
    /// # Errors
    /// If it is another file, or the cache takes over some of the download.
    pub fn keep(self, output: UntrustedFd) -> Result<(), CopyReason> {
        let entry = &self.0.entry;
        let device = entry.outside_device().ok_or(CopyReason::Unfinished)?;
        let output = output.on_device(device).ok_or(CopyReason::Unfinished)?;
        // The upkeep releases the reservation of a kept output.
        let has_room = !entry.is_part();
        let (draft, mut fallback) = entry.keep_outside(output).ok_or(CopyReason::Unfinished)?;
        saved_path::update(entry);
        let is_reachable = self.0.inner.reopen_output(entry);
        if has_room && !is_reachable && entry.whole_bytes() < MIN_LARGE_BYTES {
            entry.abandon_output();
            fallback.get_or_insert(CopyReason::Unreachable);
        }
        self.0.inner.park(entry);
        for _ in 0..MAX_CLOSE_WAITS {
            if Arc::strong_count(&draft) == 1 {
                break;
            }
            thread::sleep(Duration::from_millis(1));
        }
        fallback.map_or(Ok(()), Err)
    }
}

impl Drop for PendingDraft {
    fn drop(&mut self) {
        self.0.entry.abandon_draft();
    }
}

//! Writes a task's blocks into a caller's draft instead of the cache.
//!
//! A daemon writes a whole file of at least 64 MiB straight into the nameless draft of its only caller, if that is on
//! the cache's file system (ext4, XFS or tmpfs). `large_outputs` counts why it did not. `node/api/src/get/output.rs`
//! describes the exchange. Before `get` names the draft, it flushes any holes that the kernel has left on disk.
//!
//! A draft on another ext4, XFS or tmpfs is written only if the cache cannot make room, and the file is smaller than
//! the free space of the cache's disk. The store forgets such an output five minutes after its last use, and at a
//! restart.
//!
//! | event | the store |
//! |---|---|
//! | `get` succeeds | releases the reservation, and within a second the blocks that arrived before the draft; holds at most 128 outputs, and evicts the least recently used |
//! | another local caller comes | copies the blocks that it wants into the cache |
//! | the output is deleted, or `get` fails | copies all blocks, within the quota, and closes the file |
//! | the node stops | copies from drafts for at most 10 s |
//! | the node is killed | loses the blocks in drafts |
//! | the node starts | opens the outputs that its user can read, and forgets the others |

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io, thread};

use rustix::fs::{OFlags, fcntl_getfl, statfs};

use super::fallback::Fallback;
use super::{Descriptor, record};
use crate::entry::Entry;
use crate::inner::Inner;

/// The types of ext4, XFS and tmpfs: they are local, and [`fill_holes`](super::fill_holes) holds for them.
const FILE_SYSTEMS: [i128; 3] = [0xEF53, 0x5846_5342, 0x0102_1994];
/// The unit of [`MetadataExt::blocks`](std::os::unix::fs::MetadataExt::blocks).
const SECTOR_BYTES: u64 = 512;
/// How many milliseconds to wait for running reads of the draft.
const MAX_CLOSE_WAITS: u32 = 1000;

/// The right to offer a draft for one version of a task.
pub struct Invitation {
    pub(super) inner: Arc<Inner>,
    pub(super) entry: Arc<Entry>,
}

/// A draft that its caller is waiting for. Unless it is [kept](Self::keep), the cache takes its blocks back.
#[derive(Debug)]
pub struct Placement(Invitation);

impl fmt::Debug for Invitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Invitation({})", self.entry.task)
    }
}

impl Drop for Invitation {
    fn drop(&mut self) {
        self.entry.note_draft_answer();
    }
}

impl Invitation {
    /// Directs the task's further blocks into `draft`, until the placement is sealed or a second reader comes.
    ///
    /// # Errors
    /// If the draft cannot be used. It is closed untouched.
    pub fn accept(self, draft: Descriptor) -> Result<Placement, Fallback> {
        let (inner, entry) = (&self.inner, &self.entry);
        let is_supported = statfs(&inner.folder)
            .is_ok_and(|found| FILE_SYSTEMS.contains(&i128::from(found.f_type)));
        let draft = match draft.local_device() {
            Some(device) if entry.awaits_draft() => draft.on_device(device),
            _ => draft.beside(&inner.folder).filter(|_| is_supported),
        };
        let draft = draft.ok_or(Fallback::FileSystem)?;
        if !is_suitable(&draft, entry.whole_bytes()).unwrap_or(false) {
            return Err(Fallback::Unsuitable);
        }
        let mut lists = inner.outside.lock();
        if lists.readers.get(&entry.task) != Some(&1) && !entry.is_unreserved() {
            return Err(Fallback::SecondCaller);
        }
        if lists.has_most_outputs() {
            return Err(Fallback::TooMany);
        }
        if !entry.begin_placing(draft) {
            return Err(Fallback::Unfinished);
        }
        lists.entries.insert(entry.task, Arc::clone(entry));
        drop(lists);
        inner.outside.added.notify_one();
        entry.note_draft_answer();
        Ok(Placement(self))
    }
}

impl Inner {
    /// Whether a task has an outside file on another file system than the cache's. Blocks briefly.
    pub(super) fn is_on_other_disk(&self, entry: &Entry) -> bool {
        let Some(device) = entry.outside_device() else {
            return false;
        };
        self.folder.metadata().is_ok_and(|own| own.dev() != device)
    }
}

/// Whether the node's writes can neither damage a file nor use space that the caller could not get by itself.
fn is_suitable(draft: &File, length: u64) -> io::Result<bool> {
    let (found, flags) = (draft.metadata()?, fcntl_getfl(draft)?);
    let is_plain = !flags.intersects(OFlags::APPEND | OFlags::DIRECT | OFlags::SYNC);
    Ok(found.is_file()
        && (found.nlink(), found.len()) == (0, 0)
        && found.blocks().saturating_mul(SECTOR_BYTES) >= length
        && flags.contains(OFlags::RDWR)
        && is_plain)
}

impl Placement {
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
    /// If it is another file, or the cache has taken over a part of the download.
    pub fn keep(self, output: Descriptor) -> Result<(), Fallback> {
        let entry = &self.0.entry;
        let device = entry.outside_device().ok_or(Fallback::Unfinished)?;
        let output = output.on_device(device).ok_or(Fallback::Unfinished)?;
        let (draft, fallback) = entry.keep_outside(output).ok_or(Fallback::Unfinished)?;
        record::update(entry);
        for _ in 0..MAX_CLOSE_WAITS {
            if Arc::strong_count(&draft) == 1 {
                break;
            }
            thread::sleep(Duration::from_millis(1));
        }
        fallback.map_or(Ok(()), Err)
    }
}

impl Drop for Placement {
    fn drop(&mut self) {
        self.0.entry.abandon_draft();
    }
}

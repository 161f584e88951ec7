//! Lends a cache file to its only caller, who links it as the output, so that the bytes are written once.
//!
//! Peers get blocks straight from the lent file. Later callers read by descriptor, where nothing could check the bytes,
//! so the blocks that they want are first hashed and copied back to a file of the store.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::fchown;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::SystemTime;

use bytes::Bytes;
use dfnode_tracker::{BlockDigest, BlockIndex, BlockSet, TaskId};
use tokio::sync::{oneshot, watch};
use tokio::task::spawn_blocking;
use tracing::debug;

use super::entry::Entry;
use super::inner::Inner;
use super::lent_file::{LentFile, backdate, lent_path};
use super::writeback::{start_sync, writeback_may_skip};
use super::writer::{Job, Part};
use super::{Progress, ReadError, Store};
use crate::ambient::Clock;
use crate::disk::is_full;
use crate::get::Caller;

/// This many lent files stay open. Further ones are opened for each read.
const MAX_OPEN_LOANS: usize = 256;

/// A caller's option to borrow the file of its download.
#[derive(Debug)]
pub(crate) struct LoanOffer {
    inner: Weak<Inner>,
    entry: Weak<Entry>,
    borrower: Caller,
}

/// A loan whose borrower has yet to link the file.
#[derive(Debug)]
pub(crate) struct NewLoan {
    file: Weak<LentFile>,
    blocks: BlockSet,
    modified: SystemTime,
    borrower: Caller,
}

fn node_user() -> Caller {
    let uid = rustix::process::geteuid().as_raw();
    Caller { uid }
}

impl Store {
    /// Sets whether files are offered to callers.
    pub(crate) fn set_lends(&self, lends: bool) {
        self.inner().lends.store(lends, Ordering::Relaxed);
    }

    /// Records a caller before it can get a descriptor. A file that two callers may have open is never lent.
    ///
    /// Returns `true` if the file was lent since the last call. Older descriptors must then go to no further caller.
    pub(crate) fn note_caller(&self, task: TaskId, caller: u64) -> bool {
        let entry = self.inner().entry(task);
        entry.is_some_and(|entry| entry.note_caller(caller))
    }

    /// Offers the file whose progress is `written`, if it is fresh and this process can give it to `borrower`.
    pub(crate) fn offer(
        &self,
        task: TaskId,
        written: &watch::Receiver<Progress>,
        borrower: Caller,
    ) -> Option<LoanOffer> {
        let entry = self.inner().entry(task)?;
        let can_lend = self.inner().lends.load(Ordering::Relaxed)
            && entry.is_fresh()
            && entry.progress.subscribe().same_channel(written)
            && (node_user().is_root() || node_user() == borrower);
        can_lend.then(|| LoanOffer {
            inner: Arc::downgrade(self.inner()),
            entry: Arc::downgrade(&entry),
            borrower,
        })
    }

    /// Whether the task's own file lacks blocks until they are [audited](Self::audit).
    pub(crate) fn is_lent(&self, task: TaskId) -> bool {
        let entry = self.inner().entry(task);
        entry.is_some_and(|entry| entry.is_lent())
    }

    /// Copies the lent blocks in `range` to the task's own file. Changed ones are left for the audit to drop.
    pub(super) async fn copy_back(
        &self,
        entry: &Arc<Entry>,
        range: &Range<u64>,
    ) -> Result<(), ReadError> {
        for block in entry.lent_in(range) {
            let (done, copied) = oneshot::channel();
            self.inner().queue.push([Job {
                entry: Arc::clone(entry),
                block,
                part: Part::Lent(done),
            }]);
            let copied = copied.await.map_err(io::Error::other)?;
            if entry.progress.borrow().gone {
                return Err(ReadError::Absent);
            }
            copied?;
        }
        Ok(())
    }
}

impl LoanOffer {
    /// Makes the borrower the file's owner. After `None` it must copy from its descriptor.
    pub(crate) async fn accept(self) -> Option<NewLoan> {
        let (inner, entry) = (self.inner.upgrade()?, self.entry.upgrade()?);
        let task = entry.task;
        let lent = spawn_blocking(move || inner.lend(&entry, self.borrower));
        let lent = lent.await.ok()?;
        lent.inspect_err(|error| debug!(%task, %error, "the cache file is not lent"))
            .ok()
    }
}

impl NewLoan {
    /// Takes the stamp of the linked file, if the borrower could edit the cache anyway. Other users could edit their
    /// file without changing the stamp, so every read of it is hashed.
    pub(crate) async fn confirm(self) {
        if let Some(file) = self.file.upgrade().filter(|_| self.borrower == node_user()) {
            // After a panic, which has been reported, every read is hashed.
            let _ = spawn_blocking(move || file.trust(&self.blocks, self.modified)).await;
        }
    }
}

impl Inner {
    fn lend(&self, entry: &Entry, borrower: Caller) -> io::Result<NewLoan> {
        entry.check(Clock::now())?;
        let file = Arc::new(File::open(&entry.path)?);
        let stays_open = Arc::strong_count(&self.open_loans) <= MAX_OPEN_LOANS;
        let kept_open = stays_open.then(|| (Arc::clone(&file), Arc::clone(&self.open_loans)));
        let lent = Arc::new(LentFile::new(lent_path(&entry.path), kept_open));
        if writeback_may_skip(&file, entry.in_order_from()) {
            start_sync(Arc::clone(&file))?;
        }
        let blocks = entry.lend(Arc::clone(&lent))?;
        let modified = backdate(&file)?;
        fchown(&file, Some(borrower.uid), None)?;
        Ok(NewLoan {
            file: Arc::downgrade(&lent),
            blocks,
            modified,
            borrower,
        })
    }

    /// Returns a block if it is lent and unchanged. Blocking.
    pub(super) fn read_lent(
        &self,
        entry: &Entry,
        block: BlockIndex,
        digest: Option<BlockDigest>,
    ) -> Result<Option<Bytes>, ReadError> {
        let Some((file, range)) = entry.lent(block) else {
            return Ok(None);
        };
        let mut failure = None;
        let bytes = file.read(block, &range, |bytes| {
            let digests = self.digests(entry).map_err(|error| failure = Some(error));
            digests.is_ok_and(|digests| digests.confirm(block, bytes))
        });
        let bytes = bytes.filter(|bytes| digest.is_none_or(|one| one == BlockDigest::of(bytes)));
        failure.map_or(Ok(bytes), Err)
    }

    /// Copies one lent block back. It is always hashed, because callers check nothing themselves. Runs in a writer.
    pub(super) fn copy_back(&self, entry: &Arc<Entry>, block: BlockIndex) -> Result<(), ReadError> {
        let Some((file, range)) = entry.lent(block) else {
            return Ok(());
        };
        let digests = self.digests(entry)?;
        let bytes = file.read_unverified(&range);
        let Some(bytes) = bytes.filter(|bytes| digests.confirm(block, bytes)) else {
            return Ok(());
        };
        let write = || {
            if self.free_bytes() < self.config.free_floor_bytes {
                return Err(io::ErrorKind::StorageFull.into());
            }
            entry.write_lent(block, &bytes, range.start)
        };
        while let Err(error) = write() {
            if !(is_full(error.kind()) && self.evict_one()) {
                return Err(error.into());
            }
        }
        self.committer.touch(entry, bytes.len() as u64);
        Ok(())
    }
}

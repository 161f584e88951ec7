//! A cache file that has become a caller's output. Its owner may change it at any time, and the store only reads it.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use dfnode_tracker::{BlockIndex, BlockSet};
use rustix::fs::{Mode, OFlags};

use super::entry::{Stamp, Verification, read_range};
use crate::ambient::{self, Clock};
use crate::disk::read_resident;

/// An upper bound on the tick of the clock that stamps files.
const MAX_TICK_MS: u64 = 20;

/// The store's link to an output.
pub(super) struct LentFile {
    pub(super) path: PathBuf,
    /// An open file stays readable after any `chmod`. Its clone of [`Inner::open_loans`](super::Inner) counts it.
    kept_open: Option<(Arc<File>, Arc<()>)>,
    trust: OnceLock<Trust>,
}

/// The blocks that need no hashing while the file's stamp stays the same.
struct Trust {
    /// The result of [`backdate`]. Once the time differs, a writable mapping may exist, whose writes leave no trace.
    modified: SystemTime,
    verification: Mutex<Verification>,
}

/// The name of the cache file at `path` while it is lent. Older releases do not know it, so they never write to it.
pub(super) fn lent_path(path: &Path) -> PathBuf {
    let generation = path.extension().unwrap_or_default();
    path.with_extension(format!("lent.{}", generation.display()))
}

/// Sets and returns a modification time that no later write can produce.
pub(super) fn backdate(file: &File) -> io::Result<SystemTime> {
    let past = Duration::from_millis(ambient::unix_millis().saturating_sub(MAX_TICK_MS));
    // A file system with coarse times drops the nanosecond, so its stamps are never trusted.
    let modified = SystemTime::UNIX_EPOCH + past + Duration::from_nanos(1);
    file.set_modified(modified).map(|()| modified)
}

impl LentFile {
    pub(super) const fn new(path: PathBuf, kept_open: Option<(Arc<File>, Arc<()>)>) -> Self {
        Self {
            path,
            kept_open,
            trust: OnceLock::new(),
        }
    }

    fn open(&self) -> io::Result<Arc<File>> {
        if let Some((file, _)) = &self.kept_open {
            return Ok(Arc::clone(file));
        }
        // The owner could block a normal `open` with a file lease.
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = rustix::fs::open(&self.path, flags, Mode::empty())?;
        Ok(Arc::new(file.into()))
    }

    /// Trusts `blocks` if nothing has been written since the file got the time `modified`. Blocks for a clock tick.
    pub(super) fn trust(&self, blocks: &BlockSet, modified: SystemTime) {
        let Ok(file) = self.open() else { return };
        let trust = self.trust.get_or_init(|| Trust {
            modified,
            verification: Mutex::default(),
        });
        for _ in 0..MAX_TICK_MS {
            if let Some(stamp) = trust.stamp(&file) {
                return trust.at(stamp, |known| {
                    blocks.iter().for_each(|one| known.wrote(one));
                });
            }
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Reads bytes that the caller must hash. Blocking.
    pub(super) fn read_unverified(&self, range: &Range<u64>) -> Option<Bytes> {
        read_range(&*self.open().ok()?, range, true).ok()?
    }

    /// Reads a block if that needs neither the disk nor hashing.
    pub(super) fn read_at_once(&self, block: BlockIndex, range: &Range<u64>) -> Option<Bytes> {
        let ((file, _), trust) = (self.kept_open.as_ref()?, self.trust.get()?);
        let stamp = trust.stamp(file)?;
        if !trust.at(stamp, |known| known.is_verified(block)) {
            return None;
        }
        read_resident(file, range).filter(|_| trust.stamp(file) == Some(stamp))
    }

    /// Reads a block, and returns it if the stamp shows that it is unchanged or `is_right` accepts it. Blocking.
    pub(super) fn read(
        &self,
        block: BlockIndex,
        range: &Range<u64>,
        is_right: impl FnOnce(&[u8]) -> bool,
    ) -> Option<Bytes> {
        let file = self.open().ok()?;
        let trust = self.trust.get();
        let before = trust.and_then(|trust| Some((trust, trust.stamp(&file)?)));
        let bytes = read_range(&file, range, true).ok()??;
        let steady = before.filter(|(trust, stamp)| trust.stamp(&file) == Some(*stamp));
        let Some((trust, stamp)) = steady else {
            return is_right(&bytes).then_some(bytes);
        };
        if !trust.at(stamp, |known| known.is_verified(block)) {
            if !is_right(&bytes) {
                return None;
            }
            trust.at(stamp, |known| known.wrote(block));
        }
        Some(bytes)
    }
}

impl Trust {
    /// Returns the file's stamp, if every later change alters it.
    fn stamp(&self, file: &File) -> Option<Stamp> {
        let now = ambient::file_time();
        let found = file.metadata().ok()?;
        // Two changes within one tick can have the same change time.
        let is_past = (found.ctime(), found.ctime_nsec()) < now;
        (is_past && found.modified().ok()? == self.modified).then(|| Stamp::from(&found))
    }

    /// Calls `with` on the verifications that are valid for `stamp`.
    fn at<T>(&self, stamp: Stamp, with: impl FnOnce(&mut Verification) -> T) -> T {
        let known = self.verification.lock();
        let mut known = known.unwrap_or_else(PoisonError::into_inner);
        known.check(stamp, Clock::now());
        with(&mut known)
    }
}

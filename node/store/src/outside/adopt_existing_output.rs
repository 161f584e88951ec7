//! Takes over a file that a caller has already: a finished output, or the draft of an interrupted download.
//!
//! Only the bytes count. They must match a strong digest from the source, or the signed block digests that the store has
//! kept of an earlier download. An output must match whole. Of a draft, the blocks that match count, and the download goes
//! on in that file if its caller offers it unchanged.

use std::collections::BTreeMap;
use std::fs::File;
use std::sync::Arc;

use dfnode_base::blocking::spawn_blocking;
use dfnode_base::limits::Limiter;
use dfnode_tracker::{BlockDigest, BlockIndex, Digest, Layout, Meta, SignedBatch, TaskId};
use rustix::fs::{FileType, OFlags, fcntl_getfl};

use super::{HashedFile, UntrustedFd, saved_path};
use crate::blocks::files::read_range;
use crate::entry::{Entry, FileFingerprint, OutsideMode};
use crate::inner::Inner;
use crate::whole_digest::Algorithm;
use crate::{ImportedTask, Store, StoredTask};

/// Bytes that are compared in one turn of a blocking thread.
const SLICE_BYTES: u32 = 8 * 1024 * 1024;

/// Why the store does not take over a caller's file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// The node keeps its own copies, or has nobody to offer the file to.
    Disabled,
    /// The node has the content already.
    Cached,
    /// It is not a regular file that is open only for reading, on a supported file system.
    FileSystem,
    /// The store holds as many outputs as it may.
    TooMany,
    /// The source has not authorized the caller, or the content may not be shared.
    Source,
    /// Neither the source nor an earlier download has given a strong digest.
    NoDigest,
    /// The file has other bytes, or cannot be read.
    Differs,
    /// A download, pin, share or another offer is using the task, or the cache cannot record it.
    Busy,
}

impl Refusal {
    /// The label in metrics.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Disabled => "disabled",
            Self::Cached => "cached",
            Self::FileSystem => "file-system",
            Self::TooMany => "too-many",
            Self::Source => "source",
            Self::NoDigest => "no-digest",
            Self::Differs => "differs",
            Self::Busy => "busy",
        }
    }
}

/// A file that has a strong digest.
#[derive(Debug)]
pub struct DigestedFile(HashedFile);

/// A file with the blocks that match those of a stored task.
#[derive(Debug)]
pub struct MatchedFile {
    file: File,
    generation: u64,
    digests: BTreeMap<BlockIndex, BlockDigest>,
    /// How a draft looked before it was read.
    draft: Option<FileFingerprint>,
}

impl MatchedFile {
    /// Whether it is a draft, and the task has at least as many blocks in another outside file. Blocks briefly.
    fn is_no_gain(&self, entry: &Entry) -> bool {
        let Some(draft) = self.draft else {
            return false;
        };
        let present = entry.outside_file().and_then(|it| it.metadata().ok());
        let is_same = entry.resumable() == Some(draft)
            || present.is_some_and(|it| FileFingerprint::of(&it) == draft);
        let mut outside = entry.held().written;
        outside.subtract(&entry.progress.borrow().written);
        !is_same && outside.len() as usize >= self.digests.len()
    }
}

impl DigestedFile {
    /// Whether nobody can make other content with this digest.
    pub const fn is_strong(digest: &Digest) -> bool {
        matches!(digest, Digest::Sha256(_) | Digest::Blake3(_))
    }

    /// Reads `file` once.
    ///
    /// # Errors
    /// If `digest` is weak, or the file has another digest or length.
    #[dfnode_base::compiled_once]
    pub async fn verify(file: File, digest: &Digest, layout: Layout) -> Result<Self, Refusal> {
        let algorithm = match digest {
            Digest::Sha256(_) => Algorithm::Sha256,
            Digest::Blake3(_) => Algorithm::Blake3,
            Digest::Md5(_) => return Err(Refusal::NoDigest),
        };
        if file.metadata().ok().map(|it| it.len()) != layout.length() {
            return Err(Refusal::Differs);
        }
        let hashed = HashedFile::by(algorithm, file, &Limiter::unlimited()).await;
        let is_right = |it: &HashedFile| it.digest() == digest && it.layout == layout;
        hashed
            .ok()
            .filter(is_right)
            .map(Self)
            .ok_or(Refusal::Differs)
    }
}

#[doc(hidden)]
impl Store {
    /// Returns a caller's file if the store could keep it open.
    ///
    /// # Errors
    /// See [`Refusal`].
    pub fn examine_output(&self, file: UntrustedFd) -> Result<File, Refusal> {
        // A descriptor for writing would keep the file from being executed.
        let is_fit = fcntl_getfl(&file)
            .is_ok_and(|it| !it.intersects(OFlags::RWMODE | OFlags::PATH))
            && matches!(file.device_and_type(), Some((_, FileType::RegularFile)));
        let file = match file.local_device() {
            Some(device) => file.on_device(device),
            None => file.beside(&self.inner().folder),
        };
        let file = file.filter(|_| is_fit).ok_or(Refusal::FileSystem)?;
        if self.inner().outside.lock().has_most_outputs() {
            return Err(Refusal::TooMany);
        }
        Ok(file)
    }

    /// Whether the store has the signed digests of all blocks of a task.
    #[dfnode_base::compiled_once]
    pub async fn has_all_digests(&self, task: TaskId) -> bool {
        self.signed(task).await.is_some_and(|(entry, digests)| {
            entry.meta().layout.blocks() == u32::try_from(digests.len()).ok()
        })
    }

    async fn signed(
        &self,
        task: TaskId,
    ) -> Option<(Arc<Entry>, BTreeMap<BlockIndex, BlockDigest>)> {
        let inner = Arc::clone(self.inner());
        let load = move || {
            let entry = inner.entry(task)?;
            let digests = inner.digests(&entry).ok()?.undisputed();
            Some((entry, digests))
        };
        spawn_blocking(load).await.ok()?
    }

    /// Compares `file` with the signed digests of the version `meta`.
    ///
    /// # Errors
    /// If the store has no such digests, an output differs anywhere, or a draft everywhere.
    #[dfnode_base::compiled_once]
    pub async fn compare(
        &self,
        (task, meta): (TaskId, &Meta),
        mut file: File,
        is_draft: bool,
    ) -> Result<MatchedFile, Refusal> {
        let signed = self.signed(task).await;
        let signed = signed.filter(|(entry, _)| entry.meta().is_same_version(meta));
        let (entry, signed) = signed.ok_or(Refusal::NoDigest)?;
        let layout = entry.meta().layout;
        let (count, length) = layout
            .blocks()
            .zip(layout.length())
            .ok_or(Refusal::NoDigest)?;
        let mut signed: Vec<_> = signed.into_iter().filter(|it| it.0.0 < count).collect();
        if !is_draft && signed.len() != count as usize {
            return Err(Refusal::NoDigest);
        }
        let found = file.metadata().map_err(|_| Refusal::Differs)?;
        if found.len() > length || !is_draft && found.len() < length {
            return Err(Refusal::Differs);
        }
        if is_draft {
            let cached = entry.progress.borrow().written.clone();
            signed.retain(|(block, _)| !cached.contains(*block));
        }
        let mut digests = BTreeMap::new();
        for slice in signed.chunks((SLICE_BYTES / layout.block_bytes()).max(1) as usize) {
            let mut right = slice.to_vec();
            let read = spawn_blocking(move || {
                right.retain(|(block, digest)| {
                    let bytes = read_range(&file, &layout.range_of(*block), true);
                    matches!(bytes, Ok(Some(bytes)) if BlockDigest::of(&bytes) == *digest)
                });
                (file, right)
            });
            (file, right) = read.await.map_err(|_| Refusal::Busy)?;
            if !is_draft && right.len() < slice.len() {
                return Err(Refusal::Differs);
            }
            digests.extend(right);
        }
        if digests.is_empty() {
            return Err(Refusal::Differs);
        }
        Ok(MatchedFile {
            file,
            generation: entry.generation,
            digests,
            draft: is_draft.then(|| FileFingerprint::of(&found)),
        })
    }

    /// Stores `file` as the version `meta` of a task that the store does not have. `sign` signs its block digests. Blocks
    /// briefly.
    ///
    /// # Errors
    /// See [`Refusal`].
    pub fn add_output(
        &self,
        ImportedTask { task, meta, about }: ImportedTask,
        DigestedFile(file): DigestedFile,
        signer: dfnode_gossip::PeerId,
        sign: impl Fn(&[u8]) -> [u8; 64],
    ) -> Result<StoredTask, Refusal> {
        let inner = self.inner();
        if inner.entry(task).is_some() {
            return Err(Refusal::Busy);
        }
        let batches = file.batches(task, &meta, signer, sign);
        let entry = inner.enter_signed(task, &meta, about, &batches);
        let (entry, digests) = (entry.map_err(|_| Refusal::Busy)?, file.digests());
        inner.keep_output(&entry, file.file, digests, batches)
    }

    /// Makes `found` the outside file of its task, in place of any other, unless it is a draft that has no more blocks
    /// than that. The task must have no readers. Blocks briefly.
    ///
    /// # Errors
    /// See [`Refusal`].
    pub fn adopt(&self, task: TaskId, found: MatchedFile) -> Result<StoredTask, Refusal> {
        let inner = self.inner();
        let entry = inner.entry(task);
        let entry = entry.filter(|it| it.generation == found.generation);
        let entry = entry.ok_or(Refusal::Busy)?;
        if found.is_no_gain(&entry) {
            return Err(Refusal::Cached);
        }
        if !entry.leave_output() {
            return Err(Refusal::Busy);
        }
        let batches = inner.batches(&entry).map_err(|_| Refusal::Busy)?;
        let stored = inner.keep_output(&entry, found.file, found.digests, batches)?;
        entry.set_resumable(found.draft);
        Ok(stored)
    }

    /// Closes a task's output if it lies on another disk than the cache, and can be opened again. Blocking.
    pub fn spare_other_disk(&self, task: TaskId) {
        if let Some(entry) = self.inner().outside.entry(task) {
            self.inner().park(&entry);
        }
    }
}

impl Inner {
    /// Lets a file that matches a whole copy replace it as a reference. Blocking.
    pub(crate) fn refer_to_match(&self, entry: &Arc<Entry>, found: MatchedFile) {
        if entry.generation == found.generation && entry.progress.borrow().is_whole() {
            self.refer(entry, found.file, found.digests);
            self.drop_own_copy(entry);
        }
    }

    fn keep_output(
        &self,
        entry: &Arc<Entry>,
        file: File,
        digests: BTreeMap<BlockIndex, BlockDigest>,
        batches: Vec<SignedBatch>,
    ) -> Result<StoredTask, Refusal> {
        if !entry.adopt_outside(file, digests, OutsideMode::Kept) {
            return Err(Refusal::Busy);
        }
        entry.set_part(true);
        self.catalog().admit(entry.task, entry.written_bytes());
        saved_path::update(entry);
        entry.close_idle();
        self.outside.add(entry);
        self.touch(entry.task);
        Ok(StoredTask {
            task: entry.task,
            meta: entry.meta(),
            about: entry.about(),
            have: entry.held().written,
            batches,
            complete: entry.is_complete(),
            used_at_ms: entry.used_at_ms(),
        })
    }
}

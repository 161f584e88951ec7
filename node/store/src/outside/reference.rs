//! Turns a file that exists already into a task that its digest names, without a copy.
//!
//! `HashedFile::of` reads it once, and `offer_file` in `node/src/ops/layer_offers.rs` makes it the task that its SHA-256
//! names. A whole copy in the cache with the same blocks keeps its version, and frees its space once nobody reads it.
//! Otherwise the node signs the blocks as a version without a source. A reference takes no quota, is not evicted, and
//! is opened again after a restart without hashing.
//!
//! Within a second of the file's deletion or a damaged block, the store closes it. It first copies the content into the
//! cache if that is held or in use, was used within an hour, or was ever used and fits the free quota.
//!
//! A share is a reference too, under the task of its address (`node/src/ops/shares.rs`). Shares leave a quarter of the
//! references free, and are copied beyond that. A local caller gets the verified blocks of such a share through a pipe,
//! or in an unlinked file if it accepts no pipe (`node/src/driver/callers/sharer_file.rs`). Only for jobs, volumes and a
//! range with a digest are they copied into the cache.
//!
//! References may use a quarter of the process's descriptors, and at most 1024.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Seek as _, SeekFrom};
use std::path::Path;
use std::sync::Arc;

use dfnode_base::ambient;
use dfnode_base::blocking::spawn_blocking;
use dfnode_base::limits::Limiter;
use dfnode_gossip::PeerId;
use dfnode_tracker::{
    BlockDigest, BlockIndex, BlockSet, Digest, Layout, MAX_BATCH_DIGESTS, Meta, SignedBatch,
    TaskId, VersionId,
};

use super::{saved_path, within_descriptors};
use crate::blocks::files::{current_path, read_range, unlink};
use crate::entry::{Entry, OutsideMode};
use crate::inner::Inner;
use crate::whole_digest::{Algorithm, Hasher};
use crate::{About, ReserveError, Store, StoredTask};

/// The limit on references. Each takes a descriptor, and its digests stay in memory.
pub(crate) const MAX_REFERENCES: usize = 1024;
/// Bytes that are hashed between two waits for the rate limit.
const SLICE_BYTES: u32 = 8 * 1024 * 1024;
/// If a reference ends this soon after its last use, the cache evicts other files to take its content.
const RECENT_USE_MS: u64 = 3_600_000;

/// An open file, with the digests of its content and of each block.
#[derive(Debug)]
pub struct HashedFile {
    pub(super) file: File,
    digest: Digest,
    pub(super) layout: Layout,
    blocks: Vec<BlockDigest>,
    share: Option<Box<ShareTaskIdentity>>,
}

/// The task that a shared file becomes, instead of the one that its digest names.
#[derive(Debug, Clone)]
pub struct ShareTaskIdentity {
    /// Its id.
    pub task: TaskId,
    /// Its only version.
    pub version: VersionId,
    /// The URL to show.
    pub url: String,
    /// Whether every user may know of it.
    pub is_public: bool,
}

/// Why a file has not become a task.
#[derive(Debug, thiserror::Error)]
pub enum OfferError {
    /// Callers are downloading the same content, or it lies in another outside file. That task is unchanged.
    #[error("its content is in use")]
    InUse,
    /// The store has as many references as it may.
    #[error("the node offers as many files by reference as it may")]
    TooMany,
    /// The cache's disk is full or fails. Nothing is stored.
    #[error("cannot record it in the cache: {0}")]
    Io(#[from] io::Error),
}

impl HashedFile {
    /// Reads a regular file once, no faster than `limit` allows. Dropping the future ends the work.
    ///
    /// # Errors
    /// If the file cannot be read, or becomes shorter.
    pub async fn of(file: File, limit: &Limiter) -> io::Result<Self> {
        Self::by(Algorithm::Sha256, file, limit).await
    }

    /// Like [`Self::of`], for another kind of digest. The file's offset follows the work, so that the process which has
    /// passed the descriptor can show the progress.
    ///
    /// # Errors
    /// The same.
    #[dfnode_base::compiled_once(Sync)]
    pub async fn by(algorithm: Algorithm, file: File, limit: &Limiter) -> io::Result<Self> {
        let measure = move || Ok::<_, io::Error>((file.metadata()?.len(), file));
        let (length, mut file) = spawn_blocking(measure).await??;
        let layout = Layout::of_length(length).ok_or(io::ErrorKind::FileTooLarge)?;
        let (count, step) = (
            layout.blocks().unwrap_or(0),
            SLICE_BYTES / layout.block_bytes(),
        );
        let (mut whole, mut blocks) = (Hasher::new(&[algorithm]), Vec::new());
        for first in (0..count).step_by(step as usize) {
            let run = first..count.min(first + step);
            let bytes = layout.range_of_run(&run);
            limit.take(bytes.end - bytes.start).await;
            let slice = move || {
                for block in run {
                    let bytes = read_range(&file, &layout.range_of(BlockIndex(block)), true);
                    let bytes = bytes.map_err(io::Error::other)?;
                    let bytes = bytes.ok_or(io::ErrorKind::UnexpectedEof)?;
                    whole.update(&bytes);
                    blocks.push(BlockDigest::of(&bytes));
                }
                (&file).seek(SeekFrom::Start(bytes.end))?;
                Ok::<_, io::Error>((file, whole, blocks))
            };
            (file, whole, blocks) = spawn_blocking(slice).await??;
        }
        Ok(Self {
            file,
            digest: whole.finish().remove(0),
            layout,
            blocks,
            share: None,
        })
    }

    /// Makes it the content of a share.
    #[must_use]
    pub fn shared_as(mut self, name: ShareTaskIdentity) -> Self {
        self.share = Some(Box::new(name));
        self
    }

    /// The same file with another descriptor.
    ///
    /// # Errors
    /// If the process has no descriptor left.
    pub fn try_clone(&self) -> io::Result<Self> {
        Ok(Self {
            file: self.file.try_clone()?,
            digest: self.digest.clone(),
            layout: self.layout,
            blocks: self.blocks.clone(),
            share: self.share.clone(),
        })
    }

    /// Whether it is the content of a share.
    pub const fn is_share(&self) -> bool {
        self.share.is_some()
    }

    /// The digest of the content.
    pub const fn digest(&self) -> &Digest {
        &self.digest
    }

    /// The task that it becomes.
    pub fn task(&self) -> TaskId {
        let shared = self.share.as_ref().map(|share| share.task);
        shared.unwrap_or_else(|| TaskId::of_digest(&self.digest))
    }

    fn describe(&self) -> (Meta, About) {
        let mut meta = Meta::without_source(self.digest.clone(), self.layout);
        let mut url = self.digest.to_string();
        if let Some(share) = &self.share {
            (meta.version, meta.public, url) = (share.version, share.is_public, share.url.clone());
        }
        let about = About {
            url: Some(url),
            digest: Some(self.digest.clone()),
            credentialed: !meta.public,
            ..About::default()
        };
        (meta, about)
    }

    pub(super) fn digests(&self) -> BTreeMap<BlockIndex, BlockDigest> {
        let indexes = (0..).map(BlockIndex);
        indexes.zip(self.blocks.iter().copied()).collect()
    }

    pub(super) fn batches(
        &self,
        task: TaskId,
        meta: &Meta,
        signer: PeerId,
        sign: impl Fn(&[u8]) -> [u8; 64],
    ) -> Vec<SignedBatch> {
        let version = meta.version;
        let firsts = (0..).step_by(MAX_BATCH_DIGESTS).map(BlockIndex);
        let batch = |(digests, first): (&[BlockDigest], _)| SignedBatch {
            version,
            signer,
            first,
            digests: digests.to_vec(),
            signature: sign(&SignedBatch::signing_bytes(&task, &version, first, digests)).to_vec(),
        };
        let chunks = self.blocks.chunks(MAX_BATCH_DIGESTS);
        chunks.zip(firsts).map(batch).collect()
    }
}

impl Store {
    /// Lets `file` replace the cache's copy of its content, if that is whole and has the same blocks. The task keeps its
    /// version and its authorities. Returns the file if there is no such copy. Blocking.
    #[doc(hidden)]
    pub fn replace_copy(&self, file: HashedFile) -> Option<HashedFile> {
        let (inner, digests) = (self.inner(), file.digests());
        let is_same = |entry: &Arc<Entry>| {
            entry.progress.borrow().is_whole()
                && entry.meta().layout == file.layout
                && inner
                    .digests(entry)
                    .is_ok_and(|signed| signed.are_only(&digests))
        };
        let entry = inner.entry(file.task()).filter(is_same);
        let Some(entry) = entry.filter(|_| self.has_room_for_reference()) else {
            return Some(file);
        };
        inner.refer(&entry, file.file, digests);
        if self.is_tight() {
            // An eviction would come before the next look at the outside files, and end the reference too.
            inner.drop_own_copy(&entry);
        }
        None
    }

    /// Stores `file` as a share, or else as a private task [without a source](Meta::without_source), whose digests
    /// `signer` signs. The store must not have that task. Blocks briefly.
    ///
    /// # Errors
    /// See [`OfferError`].
    #[doc(hidden)]
    pub fn add_reference(
        &self,
        file: HashedFile,
        signer: PeerId,
        sign: impl Fn(&[u8]) -> [u8; 64],
    ) -> Result<StoredTask, OfferError> {
        let (inner, task) = (self.inner(), file.task());
        if inner.entry(task).is_some() {
            return Err(OfferError::InUse);
        }
        // Layers may have taken all references. A share beyond the limit needs one only until the cache has copied it.
        let limit = reference_limit();
        let extra = if file.is_share() { limit / 4 } else { 0 };
        if inner.outside.lock().reference_count() >= limit + extra {
            return Err(OfferError::TooMany);
        }
        let (meta, about) = file.describe();
        let (batches, digests) = (file.batches(task, &meta, signer, sign), file.digests());
        let entry = inner.enter_signed(task, &meta, about.clone(), &batches)?;
        inner.catalog().exempt(task);
        inner.catalog().set_used_at_ms(task, 0);
        inner.refer(&entry, file.file, digests);
        Ok(StoredTask {
            task,
            have: BlockSet::all(meta.layout.blocks().unwrap_or(0)),
            meta,
            about,
            batches,
            complete: true,
            used_at_ms: 0,
        })
    }

    /// Adds `file` to the referenced files of its task. Returns `false` if the task is no whole reference, or cannot have
    /// another. Blocking.
    #[doc(hidden)]
    pub fn add_twin(&self, file: &HashedFile) -> bool {
        let inner = self.inner();
        let entry = inner
            .outside
            .entry(file.task())
            .filter(|it| it.is_complete());
        let (Some(entry), Ok(twin)) = (entry, file.file.try_clone()) else {
            return false;
        };
        // A deleted file that the cache cannot take would keep its space for as long as the content is shared.
        let is_too_large = entry.whole_bytes() > inner.limits_for(&entry).cache_bytes;
        let is_added = entry.add_twin(twin, self.has_room_for_reference(), is_too_large);
        if is_added {
            saved_path::update(&entry);
        }
        is_added
    }

    /// The version of a whole task whose blocks must be read from referenced files.
    #[doc(hidden)]
    pub fn referenced(&self, task: TaskId) -> Option<Meta> {
        let entry = self.inner().outside.entry(task)?;
        let is_copied = entry.progress.borrow().is_whole();
        let is_whole = entry.is_complete() && entry.held().is_whole();
        (entry.reference_count() > 0 && is_whole && !is_copied).then(|| entry.meta())
    }

    /// The tasks that lie in referenced files.
    #[doc(hidden)]
    pub fn references(&self) -> Vec<TaskId> {
        let lists = self.inner().outside.lock();
        lists.references().map(|entry| entry.task).collect()
    }

    /// Whether the store is far enough below its limit on references that a long-lived one leaves room for others.
    #[doc(hidden)]
    pub fn has_spare_references(&self) -> bool {
        let limit = reference_limit();
        self.inner().outside.lock().reference_count() < limit - limit / 4
    }

    /// Whether a task lies in a referenced file that was deleted, and has no room in the cache yet.
    #[doc(hidden)]
    pub fn awaits_room(&self, task: TaskId) -> bool {
        let entry = self.inner().outside.entry(task);
        entry.is_some_and(|it| it.custody() == Some(OutsideMode::Released) && it.is_part())
    }

    /// Whether some of a task's blocks may lie in an outside file.
    #[doc(hidden)]
    pub fn has_outside(&self, task: TaskId) -> bool {
        let entry = self.inner().outside.entry(task);
        entry.is_some_and(|entry| entry.has_outside())
    }

    pub(crate) fn has_room_for_reference(&self) -> bool {
        self.inner().outside.lock().reference_count() < reference_limit()
    }

    /// Treats the referenced files at some paths as deleted. Blocking.
    pub(crate) fn release_references(&self, is_unwanted: impl Fn(&Path) -> bool) {
        let entries: Vec<_> = self.inner().outside.lock().references().cloned().collect();
        for entry in entries {
            let path = entry.outside_file().map(|file| current_path(&file));
            if matches!(path, Some(Ok(path)) if is_unwanted(&path)) {
                entry.release_reference();
            }
        }
    }
}

fn reference_limit() -> usize {
    within_descriptors(MAX_REFERENCES)
}

impl Inner {
    /// Creates a task that has its digests and no block. Blocks briefly.
    pub(super) fn enter_signed(
        &self,
        task: TaskId,
        meta: &Meta,
        about: About,
        batches: &[SignedBatch],
    ) -> io::Result<Arc<Entry>> {
        let (entry, _) = self.enter(task, meta, about);
        let create = || {
            entry.create_file()?;
            let mut all = batches.iter().cloned();
            all.try_for_each(|batch| entry.put_batch(batch).map_err(io::Error::other))
        };
        if let Err(error) = create() {
            self.remove_generation(task, Some(entry.generation), ReserveError::Gone);
            return Err(error);
        }
        entry.announce();
        Ok(entry)
    }

    pub(super) fn refer(
        &self,
        entry: &Arc<Entry>,
        file: File,
        digests: BTreeMap<BlockIndex, BlockDigest>,
    ) {
        if entry.adopt_outside(file, digests, OutsideMode::Referenced) {
            saved_path::update(entry);
            entry.close_idle();
            self.outside.add(entry);
            self.committer.touch(entry, 0);
        }
    }

    /// Frees the space that a task has in the cache beside a whole outside file, unless it is in use or held. Blocking.
    pub(crate) fn drop_own_copy(&self, entry: &Arc<Entry>) {
        let (task, has_blocks) = (entry.task, entry.written_bytes() > 0);
        let is_protected = self.catalog().is_protected(task);
        if is_protected || !has_blocks && !self.catalog().is_evictable(task) {
            return;
        }
        // Closing the last descriptor frees the space, which is too slow for the locks.
        let _old = has_blocks.then(|| entry.file());
        // No reader can come and open the old file while this is held.
        let lists = self.outside.lock();
        let mut catalog = self.catalog();
        let is_needed = catalog.is_pinned(task) || catalog.is_protected(task);
        if lists.readers.contains_key(&task) || is_needed || !entry.rely_on_outside() {
            return;
        }
        if entry.custody().is_some_and(OutsideMode::is_reference) {
            catalog.exempt(task);
        }
        drop(catalog);
        if has_blocks {
            // Callers may still read the old file by their descriptors, so it is replaced and not truncated.
            unlink(&entry.path);
            entry.close_file();
            // After a failure, the next use creates the file.
            drop(entry.file());
        }
        drop(lists);
        self.committer.touch(entry, 0);
    }

    /// Whether the cache should take the content of a released reference. Content that nobody has asked for is dropped,
    /// because its owner deleted it to free the space.
    pub(super) fn is_worth_copying(&self, entry: &Entry) -> bool {
        let (used_at_ms, quota) = (entry.used_at_ms(), self.config().cache_bytes);
        let rest = entry.whole_bytes().saturating_sub(entry.charge());
        let catalog = self.catalog();
        catalog.is_pinned(entry.task)
            || catalog.is_protected(entry.task)
            || ambient::unix_millis().saturating_sub(used_at_ms) < RECENT_USE_MS
            || used_at_ms > 0 && rest <= quota.saturating_sub(catalog.used_bytes())
    }
}

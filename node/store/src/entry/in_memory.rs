//! The state of a [loose file](crate::in_memory_files).

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;

use bytes::Bytes;
use dfnode_base::simulated;
use dfnode_tracker::{BlockIndex, SignedBatch};
use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};

use super::{Entry, FileStage, FileStamp, ReservationState, State, count};
use crate::blocks::files::{own_path, unlink};

impl State {
    pub(super) fn loose_block(&self, block: BlockIndex) -> Option<Bytes> {
        let (bytes, range) = (self.loose.as_ref()?, self.meta.layout.range_of(block));
        let range = usize::try_from(range.start).ok()?..usize::try_from(range.end).ok()?;
        let part = bytes.get(range).filter(|it| !it.is_empty())?;
        Some(bytes.slice_ref(part))
    }
}

impl Entry {
    /// Gives a new entry all its content.
    pub(crate) fn make_loose(&self, bytes: Bytes, batch: SignedBatch) {
        let state = &mut *self.lock();
        let blocks = 0..state.meta.layout.blocks().unwrap_or(0);
        for block in blocks.clone() {
            state.verification.wrote(BlockIndex(block));
        }
        if let Some(fresh) = &mut state.fresh {
            fresh.note_signed(&batch);
        }
        (state.digests, state.batches) = (count(&batch.digests), vec![batch]);
        (state.loose, state.complete, state.subtrees) = (Some(bytes), true, None);
        self.progress.change(|progress| {
            progress.written.insert_run(blocks);
            true
        });
        self.opened.send_replace(ReservationState::Ready);
    }

    pub(crate) fn is_loose(&self) -> bool {
        self.lock().loose.is_some()
    }

    /// The content, if the entry is loose.
    pub(crate) fn loose(&self) -> Option<Bytes> {
        self.lock().loose.clone()
    }

    /// A file in memory with the content, if the entry is loose. It is sealed, because several callers may get it.
    pub(crate) fn open_loose(&self) -> io::Result<Option<File>> {
        let Some(bytes) = self.loose() else {
            return Ok(None);
        };
        let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
        let mut file = File::from(memfd_create("unpacked", flags)?);
        file.write_all(&bytes)?;
        fcntl_add_seals(
            &file,
            SealFlags::WRITE | SealFlags::GROW | SealFlags::SHRINK | SealFlags::SEAL,
        )?;
        File::open(own_path(&file)).map(Some)
    }

    /// Moves the content to the entry's file. After a failure, the entry stays loose. Blocking.
    pub(crate) fn write_loose(&self, bytes: &[u8]) -> io::Result<()> {
        let write = || {
            simulated::check_write(bytes.len())?;
            let mut options = File::options();
            options.write(true).create_new(true).mode(0o600);
            let mut file = options.open(&self.path)?;
            file.write_all(bytes)?;
            let stamp = FileStamp::of(&file)?;
            let state = &mut *self.lock();
            state.loose.take().ok_or(io::ErrorKind::NotFound)?;
            (state.stage, state.unsynced) = (FileStage::Ready, true);
            state.verification.write_ended(Some(stamp), true);
            Ok::<_, io::Error>(())
        };
        write().inspect_err(|_| unlink(&self.path))
    }
}

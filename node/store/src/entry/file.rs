//! Creates, reads and writes a task's file.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt as _};
use std::sync::Arc;

use bytes::Bytes;
use dfnode_tracker::BlockIndex;
use tracing::warn;

use super::write_coalescing::Run;
use super::{Entry, FileStage, FileStamp, ReservationState, WriteOutcome};
use crate::blocks::files::{is_disk_fault, is_unusable, read_range};
use crate::error::ReadError;
use crate::space::unreadable_files;

impl Entry {
    /// Reads a range of the file, and tries once more if the disk fails. Blocking.
    pub(crate) fn read_range(
        &self,
        range: &Range<u64>,
        exact: bool,
    ) -> Result<Option<Bytes>, ReadError> {
        let file = self.file()?;
        match read_range(&file, range, exact) {
            Err(error) if is_disk_fault(&error) => read_range(&file, range, exact),
            read => read,
        }
    }

    /// Returns the file, opening it if needed. Blocks briefly.
    ///
    /// If the file was deleted externally or is unusable, an empty one is created, and its blocks then fail verification.
    pub(crate) fn file(&self) -> io::Result<Arc<File>> {
        if let Some(file) = &self.lock().file {
            return Ok(Arc::clone(file));
        }
        if self.is_loose() {
            return Err(io::ErrorKind::NotFound.into());
        }
        let mut options = OpenOptions::new();
        let options = options.read(true).write(true).mode(0o600);
        let mut opened = options.open(&self.path);
        if opened.as_ref().is_err_and(is_unusable) {
            opened = self.recover(options);
        }
        let (file, is_new) = match opened {
            // Another thread may create the file first.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                (options.create(true).truncate(false).open(&self.path)?, true)
            }
            opened => (opened?, false),
        };
        let mut state = self.lock();
        if state.stage == FileStage::Removed {
            if is_new {
                fs::remove_file(&self.path)?;
            }
            return Err(io::ErrorKind::NotFound.into());
        }
        state.unsynced |= is_new;
        Ok(Arc::clone(state.file.get_or_insert_with(|| Arc::new(file))))
    }

    /// Opens an unusable file after restoring its mode. If that does not help, the file gets another name and counts as not
    /// found. It is not deleted, because it may be the only copy of a share.
    fn recover(&self, options: &OpenOptions) -> io::Result<File> {
        // Otherwise a second thread could move the new file away.
        let _alone = self.lock();
        let found = fs::symlink_metadata(&self.path)?;
        if found.is_file() {
            let mode = found.permissions().mode() | 0o600;
            let _ = fs::set_permissions(&self.path, Permissions::from_mode(mode));
        }
        match options.open(&self.path) {
            Err(error) if is_unusable(&error) => {
                unreadable_files::move_away(self.task, &self.path)?;
                warn!(path = %self.path.display(), %error, "a file of the cache cannot be opened, and must be fetched again; it stays in the subfolder `unreadable` while a pin or share lacks it");
                Err(io::ErrorKind::NotFound.into())
            }
            opened => opened,
        }
    }

    /// The file for a commit's sync, unless it is deleted. A closed file stays closed, because more files may wait for
    /// their sync than the process has descriptors. Blocks briefly.
    pub(crate) fn file_to_sync(&self) -> io::Result<Option<Arc<File>>> {
        let open = self.lock().file.clone();
        match open.map_or_else(|| File::open(&self.path).map(Arc::new), Ok) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            opened => opened
                .map(Some)
                .inspect_err(|_| self.lock().unsynced = true),
        }
    }

    /// Closes the file. The next use reopens it.
    pub(crate) fn close_file(&self) {
        self.lock().file = None;
    }

    /// Creates the file. Returns the blocks that are waiting for it, or `None` if the task was removed. Blocking.
    pub(crate) fn create_file(&self) -> io::Result<Option<Vec<BlockIndex>>> {
        let mut options = OpenOptions::new();
        let file = options
            .read(true)
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&self.path)?;
        let mut state = self.lock();
        if state.stage == FileStage::Removed {
            return Ok(None);
        }
        state.file = Some(Arc::new(file));
        state.unsynced = true;
        state.stage = FileStage::Ready;
        Ok(Some(state.pending.keys().copied().collect()))
    }

    /// Notifies waiters that the file is ready, unless the task was removed meanwhile.
    pub(crate) fn announce(&self) {
        self.opened.send_if_modified(|opening| {
            let waited = *opening == ReservationState::Pending;
            if waited {
                *opening = ReservationState::Ready;
            }
            waited
        });
    }

    /// Closes the file if no write is outstanding. The next use reopens it.
    pub(crate) fn close_idle(&self) {
        let mut state = self.lock();
        if state.pending.is_empty() && state.writing.is_empty() {
            state.file = None;
            state.verification.drop_digests();
            // An emptied B-tree still holds a node of eleven slots.
            (state.pending, state.writing) = Default::default();
        }
    }

    /// Claims the run of pending blocks that begins at `block`, unless another thread is writing it.
    pub(crate) fn begin_write(&self, block: BlockIndex) -> Option<Run> {
        let mut state = self.lock();
        let run = state.run_from(block)?;
        state
            .writing
            .extend(run.blocks.iter().map(|(block, _)| *block));
        Some(run)
    }

    /// Records the outcome for one block of a write started with [`begin_write`](Self::begin_write).
    pub(crate) fn end_write_if(
        &self,
        block: BlockIndex,
        bytes: &Bytes,
        in_file: bool,
        stamp: Option<FileStamp>,
    ) -> WriteOutcome {
        let mut state = self.lock();
        state.writing.remove(&block);
        let is_last = state.writing.is_empty();
        state.verification.write_ended(stamp, is_last);
        match state.pending.get(&block) {
            None => return WriteOutcome::Dropped,
            Some(current) if !in_file || current.as_ptr() != bytes.as_ptr() => {
                return WriteOutcome::Again;
            }
            Some(_) => {}
        }
        state.pending.remove(&block);
        state.unsynced = true;
        state.verification.wrote(block);
        if let Some(outside) = &mut state.outside {
            outside.forget(block);
        }
        self.progress.change(|progress| {
            progress.written.insert(block);
            true
        });
        WriteOutcome::Done(bytes.len() as u64)
    }
}

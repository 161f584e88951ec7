//! A temporary file that gets the output's name when it is complete.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use dfnode_content::download_stamp::Stamp;
use dfnode_content::fs_capabilities::{FsCapabilities, create_nameless, give_name};
use dfnode_gossip::Now;
use dfnode_node::ambient::Clock;
use dfnode_node::disk::is_full;
use dfnode_node::get::{CacheFile, Started};
use dfnode_store::outside::fill_holes;
use rustix::fs::{FallocateFlags, Mode, OFlags, fallocate, ioctl_ficlone, open};
use rustix::io::Errno;
use tokio_util::sync::CancellationToken;

use super::common::{QUICK_BYTES, folder_of};
use super::copy::copy;
use super::hidden_temp_files::{self, HiddenName};
use super::in_place_file::InPlaceFileGuard;
use super::interrupted_draft::InterruptedDraft;
use super::overwrite_check;
use super::pipe_from_node::{PipeFromNode, ended_early};
use super::writeback::Writeback;

/// Preallocation does not pay off for a new file below this size.
const WORTH_RESERVING_BYTES: u64 = 1024 * 1024;

/// A smaller file is synced quickly enough at its end.
const WORTH_WRITEBACK_BYTES: u64 = 32 * 1024 * 1024;

/// A draft that the node writes gets a hidden name after this long. A node of release 0.4.0 or older must have seen it
/// without one.
const NAMELESS_TIME: Duration = Duration::from_millis(200);

/// The range that covers the whole content.
const ALL: (u64, u64) = (0, u64::MAX);

/// An incomplete output file. Dropping it removes the file.
///
/// It is written sequentially, regardless of the order in which blocks arrive. `get` does not sync a new file, and file
/// systems flush from the start, so a power failure leaves a visibly short file rather than one with holes.
/// Only the node writes out of order, into a draft that was [offered](Self::offer) to it.
#[derive(Debug)]
pub(in crate::get) struct Draft {
    path: PathBuf,
    file: File,
    location: DraftLocation,
    source: CacheFile,
    /// Set if the node sends the data through a pipe.
    pipe_reader: Option<PipeFromNode>,
    part: (u64, u64),
    /// The number of bytes written.
    length: u64,
    /// Writing is deferred until the content is complete, either to reflink it or to preserve the old file until then.
    is_deferred: bool,
    /// The length of the whole content, if known.
    whole: Option<u64>,
    /// The ranges that the node has written, or `None` while it may write more.
    placed: Option<Vec<Range<u64>>>,
    /// Set for a large draft that will replace a file.
    writeback: Option<Writeback>,
    abilities: FsCapabilities,
    /// Whether there was no file when the draft began.
    is_first: bool,
    /// It is put on the file before that gets its name.
    stamp: Option<Stamp>,
    /// When it was offered to the node.
    offered: Option<Now>,
    /// Whether it began with the bytes of an earlier download.
    is_resumed: bool,
}

/// Where a draft is stored.
#[derive(Debug)]
enum DraftLocation {
    Nameless,
    Beside(HiddenName),
    /// A new file under the output's own name, because the file system cannot give it a name later.
    Final(InPlaceFileGuard),
    /// The existing output file, which cannot be replaced and is overwritten in place.
    Old,
}

impl Draft {
    /// Creates a draft for `part` of the content.
    ///
    /// An existing file is replaced atomically if possible. It is overwritten in place, as curl does, if the folder is
    /// not writable, the disk cannot hold both files, the permissions cannot be preserved, or nothing can be renamed.
    /// That waits for the end of the download, which a pipe cannot. The old file then gives way only if no program could
    /// keep it on this file system, or if the disk is full and the caller `may_truncate` it.
    pub(super) fn new(
        path: &Path,
        started: &Started,
        part: (u64, u64),
        stamp: Option<Stamp>,
        leftover: Option<InterruptedDraft>,
        may_truncate: bool,
    ) -> io::Result<Self> {
        let (can, is_pipe) = (FsCapabilities::of(folder_of(path)), started.file.is_pipe());
        let mut old = fs::symlink_metadata(path).ok();
        if old.take_if(|it| it.is_symlink() && !can.renames).is_some() {
            fs::remove_file(path)?;
        }
        let begin = |(file, location)| Self {
            path: path.to_owned(),
            file,
            location,
            source: started.file.clone(),
            pipe_reader: PipeFromNode::of(&started.file, part.0),
            part,
            length: 0,
            is_deferred: false,
            whole: started.length,
            placed: Some(Vec::new()),
            writeback: None,
            abilities: can,
            is_first: old.is_none(),
            stamp,
            offered: None,
            is_resumed: false,
        };
        if let Some(InterruptedDraft { file, name }) = leftover.filter(|it| it.suits(started))
            && overwrite_check::copy_permissions(&file, path).is_ok()
        {
            let mut draft = begin((file, DraftLocation::Beside(name)));
            draft.is_resumed = true;
            return Ok(draft);
        }
        let over =
            |gives_way: bool| begin((open_old(path)?, DraftLocation::Old)).prepare_old(gives_way);
        // A pipe cannot be read again later, so its bytes wait in a nameless file if there is one.
        if old.is_some() && !(can.renames || can.nameless_files && is_pipe) {
            return over(true);
        }
        let beside = create(path, can).map(begin).and_then(Self::prepare_new);
        beside.or_else(|error| {
            let gives_way = !can.renames || may_truncate && is_full(error.kind());
            // Prefer reporting a full disk, which the user can fix.
            over(gives_way).map_err(|instead| {
                if is_full(instead.kind()) {
                    instead
                } else {
                    error
                }
            })
        })
    }

    fn prepare_new(mut self) -> io::Result<Self> {
        if !matches!(self.location, DraftLocation::Final(_)) {
            overwrite_check::copy_permissions(&self.file, &self.path)?;
        }
        self.is_deferred = self.part == ALL && self.reflink(0);
        if !self.is_deferred {
            self.reserve()?;
            if self.expected_bytes() >= WORTH_WRITEBACK_BYTES && !self.is_first {
                self.writeback = Writeback::start(&self.file).ok();
            }
        }
        Ok(self)
    }

    /// The old file stays until the download is complete, unless that comes through a pipe and the file `gives_way`.
    fn prepare_old(mut self, gives_way: bool) -> io::Result<Self> {
        self.is_deferred = self.pipe_reader.is_none();
        if !self.is_deferred && !gives_way {
            let what = "it can only be overwritten once the download is complete, and there is no space to cache that: \
                 free some space, or choose another name";
            return Err(io::Error::new(io::ErrorKind::StorageFull, what));
        }
        self.reserve()?;
        if !self.is_deferred {
            self.file.set_len(0)?;
            self.reserve()?;
        }
        Ok(self)
    }

    /// Returns the file if the node may write it. Copying then pauses until [`Self::set_placed`].
    pub(in crate::get) fn offer(&mut self) -> Option<&File> {
        let is_new = matches!(self.location, DraftLocation::Nameless) && !self.is_deferred;
        self.placed.take_if(|_| is_new || self.is_resumed)?;
        self.offered = Some(Clock::now());
        Some(&self.file)
    }

    /// Gives a draft that the node is writing a hidden name, so that it outlasts a crash. The cache has no copy of it.
    pub(in crate::get) fn make_lasting(&mut self) {
        let is_due = |since| Clock::now().saturating_since(since) >= NAMELESS_TIME;
        if matches!(self.location, DraftLocation::Nameless)
            && (self.placed.is_none() && self.abilities.renames)
            && self.offered.is_some_and(is_due)
            && let Ok(name) = hidden_temp_files::name(&self.file, &self.path)
        {
            self.location = DraftLocation::Beside(name);
        }
    }

    /// Whether it has a name, and may have bytes that only the node knows of.
    pub(super) const fn is_lasting(&self) -> bool {
        self.offered.is_some() && matches!(self.location, DraftLocation::Beside(_))
    }

    pub(super) fn into_leftover(self) -> Option<InterruptedDraft> {
        let DraftLocation::Beside(name) = self.location else {
            return None;
        };
        Some(InterruptedDraft {
            file: self.file,
            name,
        })
    }

    /// Resumes copying, except for the ranges that the node has written.
    pub(in crate::get) fn set_placed(&mut self, placed: Vec<Range<u64>>) {
        self.placed.get_or_insert(placed);
    }

    /// How many bytes there are to copy once the content is readable up to byte `end`.
    pub(super) fn lacks(&self, end: u64) -> u64 {
        let end = end.min(self.part.1);
        end.saturating_sub(self.part.0.saturating_add(self.length))
    }

    /// Copies the content up to byte `end`.
    pub(super) fn copy_to(&mut self, end: u64, stop: &CancellationToken) -> io::Result<()> {
        if self.is_in_place() && !self.is_deferred {
            // A write beyond the end of a file that another writer has cut would leave a hole.
            if self.file.metadata()?.len() < self.length {
                return Err(taken_over());
            }
            let length = self.length + self.lacks(end);
            self.announce(length);
        }
        let Some(placed) = self.placed.as_ref().filter(|_| !self.is_deferred) else {
            return Ok(());
        };
        if let Some(pipe_reader) = &mut self.pipe_reader {
            let (file, length) = (&self.file, &mut self.length);
            return pipe_reader.read_to(end, stop, |_, bytes| {
                file.write_all_at(bytes, *length)?;
                *length += bytes.len() as u64;
                Ok(())
            });
        }
        let bytes = self.lacks(end);
        let mut from = self.part.0 + self.length;
        let end = from + bytes;
        for skipped in placed.iter().chain([&(end..end)]) {
            let gap = from..skipped.start.min(end);
            copy(&self.source.0, &self.file, gap, from - self.part.0, stop)?;
            from = from.max(skipped.end);
        }
        self.length += bytes;
        Ok(())
    }

    /// Whether it lies under the output's name, where a writer that does not see our lock may change it.
    const fn is_in_place(&self) -> bool {
        matches!(self.location, DraftLocation::Final(_) | DraftLocation::Old)
    }

    /// Notes that this writer is going to make the file `length` bytes long.
    fn announce(&mut self, length: u64) {
        if let DraftLocation::Final(name) = &mut self.location {
            name.grow_to(length);
        }
    }

    /// Fails if the output's name does not lead to this file with `length` bytes. What lies there then stays.
    fn check_in_place(&mut self, length: u64) -> io::Result<()> {
        let (own, found) = (self.file.metadata()?, fs::symlink_metadata(&self.path)?);
        if own.ino() == found.ino() && own.len() == length {
            return Ok(());
        }
        if let DraftLocation::Final(name) = &mut self.location {
            name.keep();
        }
        Err(taken_over())
    }

    /// Whether the file is small and new, so that [`Self::finish`] does not wait for the disk.
    pub(in crate::get) fn ends_without_sync(&self) -> bool {
        self.whole.is_some_and(|bytes| bytes <= QUICK_BYTES)
            && matches!(self.location, DraftLocation::Nameless)
            && fs::symlink_metadata(&self.path).is_err()
    }

    /// Completes the file of `length` bytes, and gives it its name. Returns it if the node has written a part of it.
    pub(super) fn finish(
        mut self,
        length: u64,
        stop: &CancellationToken,
    ) -> io::Result<Option<File>> {
        let (is_placed, path) = (
            !self.placed.get_or_insert_default().is_empty(),
            self.path.clone(),
        );
        self.name(length, is_placed, stop)?;
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let output = is_placed.then(|| open(path, flags, Mode::empty()).ok());
        Ok(output.flatten().map(File::from))
    }

    fn name(mut self, length: u64, is_placed: bool, stop: &CancellationToken) -> io::Result<()> {
        use io::ErrorKind::{PermissionDenied, ResourceBusy};
        self.fill(length, stop)?;
        self.writeback.take().map_or(Ok(()), Writeback::finish)?;
        let old = fs::symlink_metadata(&self.path).ok();
        let replaces = old.is_some() && !matches!(self.location, DraftLocation::Final(_));
        if let Some((old, stamp)) = old.zip(self.stamp)
            && (replaces && self.is_first && !is_placed)
            && (old.is_file() && stamp.is_on(&self.path))
            && overwrite_check::check(&self.path, &old).is_ok()
        {
            // Another command has written the same file meanwhile.
            return Ok(());
        }
        if replaces || self.is_resumed {
            // Otherwise a power failure could replace a complete old file with a truncated one, or bring back a gap.
            self.file.sync_data()?;
        } else if is_placed {
            fill_holes(&self.file)?;
        }
        if self.is_in_place() {
            self.check_in_place(length)?;
        }
        if !self.abilities.nameless_files {
            // A network file system may report a failed write only when a descriptor is closed.
            nix::unistd::close(self.file.try_clone()?)?;
        }
        let (stamp, has_fine_times) = (self.stamp, self.abilities.fine_times);
        // Without the stamp, the next download reads or writes the file again.
        let put_stamp = |file: &File| drop(stamp.map(|it| it.put(file, has_fine_times)));
        put_stamp(&self.file);
        let name = match self.location {
            DraftLocation::Old => return Ok(()),
            DraftLocation::Final(mut name) => {
                name.keep();
                return Ok(());
            }
            DraftLocation::Beside(name) => Ok(name),
            DraftLocation::Nameless if !replaces && give_name(&self.file, &self.path).is_ok() => {
                return Ok(());
            }
            DraftLocation::Nameless if self.abilities.renames => {
                hidden_temp_files::name(&self.file, &self.path)
            }
            DraftLocation::Nameless => Err(PermissionDenied.into()),
        };
        match name.and_then(|name| name.rename(&self.path)) {
            Ok(()) if replaces => sync_folder(folder_of(&self.path)),
            Ok(()) => Ok(()),
            // Overwrite a file that cannot be replaced: a mount point (such as a file bind-mounted into a container),
            // or a file that this user may write but not remove.
            Err(error) if matches!(error.kind(), ResourceBusy | PermissionDenied) => {
                let old = open_old(&self.path)?;
                reserve(&old, length)?;
                old.set_len(0)?;
                reserve(&old, length)?;
                copy(&self.file, &old, 0..length, 0, stop)?;
                old.sync_data().inspect(|()| put_stamp(&old))
            }
            Err(error) => Err(error),
        }
    }

    /// Writes the rest of the `length` bytes.
    fn fill(&mut self, length: u64, stop: &CancellationToken) -> io::Result<()> {
        self.announce(length);
        let was_deferred = std::mem::take(&mut self.is_deferred);
        if was_deferred || self.length > length {
            if matches!(self.location, DraftLocation::Old) {
                // Reserve first, so that the old file survives if the disk is full.
                reserve(&self.file, length)?;
            }
            // Truncate to zero, not to `length`: file systems may persist the length before the content.
            self.file.set_len(0)?;
            self.length = 0;
            if was_deferred && self.part == ALL && self.reflink(length) {
                return Ok(());
            }
            // Truncating released the space, so reserve it again.
            reserve(&self.file, length)?;
        }
        self.copy_to(self.part.0.saturating_add(length), stop)?;
        if self.length != length {
            return Err(ended_early());
        }
        Ok(())
    }

    /// The length that the file will have, or zero if that is unknown.
    fn expected_bytes(&self) -> u64 {
        let end = self.whole.unwrap_or_default().min(self.part.1);
        end.saturating_sub(self.part.0)
    }

    /// Preallocates the file, to detect a full disk before the download.
    fn reserve(&self) -> io::Result<()> {
        let bytes = self.expected_bytes();
        if bytes < WORTH_RESERVING_BYTES && self.is_first {
            return Ok(());
        }
        reserve(&self.file, bytes)
    }

    /// Reflinks the cache file and returns whether all `length` bytes were cloned. Some file systems report success for
    /// a partial clone.
    fn reflink(&self, length: u64) -> bool {
        let reflink = || {
            ioctl_ficlone(&self.file, &self.source.0)?;
            let shared = self.file.metadata()?.len();
            if shared > length {
                self.file.set_len(length)?;
            }
            io::Result::Ok(shared >= length)
        };
        reflink().unwrap_or(false)
    }
}

/// Creates the draft of `path` in the best way that its file system allows.
fn create(path: &Path, can: FsCapabilities) -> io::Result<(File, DraftLocation)> {
    if can.nameless_files {
        create_nameless(folder_of(path)).map(|file| (file, DraftLocation::Nameless))
    } else if can.renames {
        hidden_temp_files::create(path).map(|(file, name)| (file, DraftLocation::Beside(name)))
    } else {
        let (file, name) = hidden_temp_files::create_at(path)?;
        Ok((
            file,
            DraftLocation::Final(InPlaceFileGuard::new(name, path)),
        ))
    }
}

/// Its kind is that of a removed draft, after which the download is tried again.
fn taken_over() -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, "another program is writing it too")
}

/// Preallocates `bytes` for `file`.
fn reserve(file: &File, bytes: u64) -> io::Result<()> {
    match fallocate(file, FallocateFlags::KEEP_SIZE, 0, bytes) {
        Err(error @ (Errno::NOSPC | Errno::DQUOT | Errno::FBIG)) => Err(error.into()),
        // Not every file system supports `fallocate`.
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Opens an existing file for overwriting. It is checked again, as it may have appeared since the output was opened.
fn open_old(path: &Path) -> io::Result<File> {
    // Symlinks are already resolved, and opening a FIFO must not block.
    let flags = OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let old = File::from(open(path, flags, Mode::empty())?);
    overwrite_check::check(path, &old.metadata()?)?;
    Ok(old)
}

/// Makes a rename durable.
fn sync_folder(folder: &Path) -> io::Result<()> {
    use io::ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
    match File::open(folder).and_then(|folder| folder.sync_all()) {
        // The folder may be writable but not readable, and some file systems cannot sync folders.
        Err(error) if !matches!(error.kind(), InvalidInput | PermissionDenied | Unsupported) => {
            Err(error)
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

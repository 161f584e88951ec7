//! A file that is being made beside the name that it gets when it is whole.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use dfnode_node::disk::is_full;
use dfnode_node::get::{CacheFile, Started};
use rustix::fs::{FallocateFlags, Mode, OFlags, fallocate, ioctl_ficlone, open};
use rustix::io::Errno;
use tokio_util::sync::CancellationToken;

use super::copy::copy;
use super::hidden::{self, HiddenName};
use super::pipe_reader::{PipeReader, ended_early};
use super::{folder_of, replaced};

/// A smaller file is written before its room could be asked for.
const WORTH_RESERVING_BYTES: u64 = 1024 * 1024;

/// The part of a request for all of the content.
const ALL: (u64, u64) = (0, u64::MAX);

/// The file that is being made. Dropping it unfinished removes it.
///
/// It is written from the front to the end, in whatever order the blocks come: `get` does not wait for the disk, and file
/// systems write what lies in front first. So a power cut leaves a file that is visibly too short, and not one of the right
/// length with holes.
#[derive(Debug)]
pub(super) struct Draft {
    path: PathBuf,
    file: File,
    place: DraftLocation,
    source: CacheFile,
    /// The source, where it is a pipe.
    pipe_reader: Option<PipeReader>,
    part: (u64, u64),
    /// What is in the file.
    length: u64,
    /// Nothing is written until the content is whole: its blocks can be shared then, or this is still the old file.
    waits: bool,
}

/// Where a draft lies.
#[derive(Debug)]
enum DraftLocation {
    Nameless,
    Beside(HiddenName),
    /// It is the old file itself, in whose place no other can be put.
    Old,
}

impl Draft {
    /// Begins a file that is to be `part` of the content.
    ///
    /// An old file is replaced in one step where that can be done, else written over, as curl does: in a folder that takes no
    /// new file, on a disk that has no room for both, or where the new file could not have the old one's rights.
    pub(super) fn new(path: &Path, started: &Started, part: (u64, u64)) -> io::Result<Self> {
        Self::beside(path, started, part).or_else(|error| {
            let over = Self::over(path, started, part);
            // A full disk is what its user can mend.
            over.map_err(|instead| {
                if is_full(instead.kind()) {
                    instead
                } else {
                    error
                }
            })
        })
    }

    fn beside(path: &Path, started: &Started, part: (u64, u64)) -> io::Result<Self> {
        let (file, place) = match hidden::create_nameless(path) {
            Ok(file) => (file, DraftLocation::Nameless),
            Err(_) => {
                hidden::create(path).map(|(file, name)| (file, DraftLocation::Beside(name)))?
            }
        };
        replaced::take_over(&file, path)?;
        let mut made = Self::begin(path, file, place, started, part);
        made.waits = part == ALL && made.share(0);
        if !made.waits {
            made.reserve(started.length)?;
        }
        Ok(made)
    }

    fn over(path: &Path, started: &Started, part: (u64, u64)) -> io::Result<Self> {
        let old = open_old(path)?;
        if started.file.is_pipe() {
            let what = "it can only be written over, which waits until the download is whole, and there is no room to keep that: \
                 make some, or choose another name";
            return Err(io::Error::new(io::ErrorKind::StorageFull, what));
        }
        let mut made = Self::begin(path, old, DraftLocation::Old, started, part);
        made.reserve(started.length)?;
        made.waits = true;
        Ok(made)
    }

    fn begin(
        path: &Path,
        file: File,
        place: DraftLocation,
        started: &Started,
        part: (u64, u64),
    ) -> Self {
        Self {
            path: path.to_owned(),
            file,
            place,
            source: started.file.clone(),
            pipe_reader: PipeReader::of(&started.file, part.0),
            part,
            length: 0,
            waits: false,
        }
    }

    /// How many bytes there are to copy once the content is readable up to byte `end`.
    pub(super) fn lacks(&self, end: u64) -> u64 {
        let end = end.min(self.part.1);
        end.saturating_sub(self.part.0.saturating_add(self.length))
    }

    /// Copies what is readable up to byte `end` of the content.
    pub(super) fn copy_to(&mut self, end: u64, stop: &CancellationToken) -> io::Result<()> {
        if self.waits {
            return Ok(());
        }
        if let Some(pipe_reader) = &mut self.pipe_reader {
            let (file, length) = (&self.file, &mut self.length);
            return pipe_reader.read_to(end, stop, |_, bytes| {
                file.write_all_at(bytes, *length)?;
                *length += bytes.len() as u64;
                Ok(())
            });
        }
        let bytes = self.lacks(end);
        let from = self.part.0 + self.length;
        copy(
            &self.source.0,
            &self.file,
            from..from + bytes,
            self.length,
            stop,
        )?;
        self.length += bytes;
        Ok(())
    }

    /// Completes the file of `length` bytes, and gives it its name.
    pub(super) fn finish(mut self, length: u64, stop: &CancellationToken) -> io::Result<()> {
        use io::ErrorKind::{PermissionDenied, ResourceBusy};
        self.fill(length, stop)?;
        let replaces = fs::symlink_metadata(&self.path).is_ok();
        if replaces {
            // Else a power cut could leave the name with less, where the old file was whole.
            self.file.sync_data()?;
        }
        let name = match self.place {
            DraftLocation::Old => return Ok(()),
            DraftLocation::Beside(name) => Ok(name),
            // Not everybody may link files.
            DraftLocation::Nameless => hidden::name(&self.file, &self.path)
                .or_else(|_| named_copy(&self.file, &self.path, length, stop)),
        };
        match name.and_then(|name| name.rename(&self.path)) {
            Ok(()) if replaces => sync_folder(folder_of(&self.path)),
            Ok(()) => Ok(()),
            // A mount point stays, as a single file is that a container was given, and so does a file that this user may
            // write to and not remove.
            Err(error) if matches!(error.kind(), ResourceBusy | PermissionDenied) => {
                let old = open_old(&self.path)?;
                reserve(&old, length)?;
                old.set_len(0)?;
                reserve(&old, length)?;
                copy(&self.file, &old, 0..length, 0, stop)?;
                old.sync_data()
            }
            Err(error) => Err(error),
        }
    }

    /// Has the file hold all `length` bytes.
    fn fill(&mut self, length: u64, stop: &CancellationToken) -> io::Result<()> {
        let waited = std::mem::take(&mut self.waits);
        if waited || self.length > length {
            if matches!(self.place, DraftLocation::Old) {
                // Nothing of it is lost if there is too little room.
                reserve(&self.file, length)?;
            }
            // Not cut to its length: file systems may write the new length before the content.
            self.file.set_len(0)?;
            self.length = 0;
            if waited && self.part == ALL && self.share(length) {
                return Ok(());
            }
            // The cut gave the room back: it is taken again before others do.
            reserve(&self.file, length)?;
        }
        self.copy_to(self.part.0.saturating_add(length), stop)?;
        if self.length != length {
            return Err(ended_early());
        }
        Ok(())
    }

    /// A full disk is better known before the download than after it.
    fn reserve(&self, length: Option<u64>) -> io::Result<()> {
        let end = length.unwrap_or_default().min(self.part.1);
        let bytes = end.saturating_sub(self.part.0);
        if bytes < WORTH_RESERVING_BYTES {
            return Ok(());
        }
        reserve(&self.file, bytes)
    }

    /// Has the file share the blocks of its source, if all `length` bytes can be shared: a file system may report success
    /// for a part of them.
    fn share(&self, length: u64) -> bool {
        let share = || {
            ioctl_ficlone(&self.file, &self.source.0)?;
            let shared = self.file.metadata()?.len();
            if shared > length {
                self.file.set_len(length)?;
            }
            io::Result::Ok(shared >= length)
        };
        share().unwrap_or(false)
    }
}

/// Has the disk keep room for `bytes` of `file`.
fn reserve(file: &File, bytes: u64) -> io::Result<()> {
    match fallocate(file, FallocateFlags::KEEP_SIZE, 0, bytes) {
        Err(error @ (Errno::NOSPC | Errno::DQUOT | Errno::FBIG)) => Err(error.into()),
        // Not every file system can.
        Ok(()) | Err(_) => Ok(()),
    }
}

/// A file that is there, to be written over. It may have been put there since the output was opened, so it is checked again.
fn open_old(path: &Path) -> io::Result<File> {
    // Links were followed before, and a pipe must not hold this up.
    let flags = OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let old = File::from(open(path, flags, Mode::empty())?);
    replaced::check(path, &old.metadata()?)?;
    Ok(old)
}

/// A copy of a whole file, under a hidden name beside `path`.
fn named_copy(
    whole: &File,
    path: &Path,
    length: u64,
    stop: &CancellationToken,
) -> io::Result<HiddenName> {
    let (file, name) = hidden::create(path)?;
    replaced::take_over(&file, path)?;
    copy(whole, &file, 0..length, 0, stop)?;
    if fs::symlink_metadata(path).is_ok() {
        file.sync_data()?;
    }
    Ok(name)
}

/// Has a new name survive a power cut.
fn sync_folder(folder: &Path) -> io::Result<()> {
    use io::ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
    match File::open(folder).and_then(|folder| folder.sync_all()) {
        // A folder may be written that may not be read, and not every file system can.
        Err(error) if !matches!(error.kind(), InvalidInput | PermissionDenied | Unsupported) => {
            Err(error)
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

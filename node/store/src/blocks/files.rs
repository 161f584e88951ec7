//! Names, reads and deletes the files of the cache.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use dfnode_base::buffers::Buffer;
use dfnode_tracker::TaskId;
use rustix::io::Errno;
use tracing::warn;

use crate::error::ReadError;

/// Digits of a task's id at the start of its file's name.
const TASK_DIGITS: usize = 64;

pub(crate) fn path_in(folder: &Path, task: TaskId, generation: u64) -> PathBuf {
    folder.join(format!("{task}.{generation:x}"))
}

/// Visits all files that belong to a task, indexed or not.
pub(crate) fn for_task_files(
    folder: &Path,
    mut visit: impl FnMut(TaskId, PathBuf),
) -> io::Result<()> {
    let mut task = [0; TASK_DIGITS / 2];
    for file in fs::read_dir(folder)? {
        let file = file?;
        let name = file.file_name();
        let name = name.as_encoded_bytes();
        if let Some((digits, [b'.', ..])) = name.split_at_checked(TASK_DIGITS)
            && hex::decode_to_slice(digits, &mut task).is_ok()
        {
            visit(TaskId::from_bytes(task), file.path());
        }
    }
    Ok(())
}

/// The path that leads to an open file through its descriptor.
pub(crate) fn own_path(file: &File) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

/// The path that an open file has at present. Blocks briefly.
pub(crate) fn current_path(file: &File) -> io::Result<PathBuf> {
    fs::read_link(own_path(file))
}

/// Whether a file cannot be opened because of its mode, its owner or its type.
pub(crate) fn is_unusable(error: &io::Error) -> bool {
    matches!(
        Errno::from_io_error(error),
        Some(Errno::ACCESS | Errno::ISDIR | Errno::LOOP)
    )
}

/// Whether the disk has failed to give the bytes of a read.
pub(crate) fn is_disk_fault(error: &ReadError) -> bool {
    matches!(error, ReadError::Io(error) if Errno::from_io_error(error) == Some(Errno::IO))
}

pub(crate) fn unlink(path: &Path) {
    match fs::remove_file(path) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => {
            warn!(path = %path.display(), %error, "cannot remove a file of the cache");
        }
    }
}

/// Reads a range. Returns `None` if the file ends before it or, with `exact`, within it. Blocking.
pub(crate) fn read_range(
    file: &File,
    range: &Range<u64>,
    exact: bool,
) -> Result<Option<Bytes>, ReadError> {
    let length = usize::try_from(range.end - range.start).unwrap_or(usize::MAX);
    let (mut buffer, mut filled) = (Buffer::new(length), 0);
    while filled < length {
        match rustix::io::pread(file, &mut buffer[filled..], range.start + filled as u64) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(Errno::INTR) => {}
            Err(errno) => return Err(ReadError::Io(errno.into())),
        }
    }
    let whole = filled == length || (!exact && filled > 0);
    Ok(whole.then(|| buffer.freeze(filled)))
}

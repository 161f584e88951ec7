//! Names, reads and deletes the files of the cache.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use dfnode_base::buffers::Buffer;
use dfnode_tracker::TaskId;
use tracing::warn;

use crate::error::ReadError;

pub(super) fn path_in(folder: &Path, task: TaskId, generation: u64) -> PathBuf {
    folder.join(format!("{task}.{generation:x}"))
}

pub(super) fn unlink(path: &Path) {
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
            Err(rustix::io::Errno::INTR) => {}
            Err(errno) => return Err(ReadError::Io(errno.into())),
        }
    }
    let whole = filled == length || (!exact && filled > 0);
    Ok(whole.then(|| buffer.freeze(filled)))
}

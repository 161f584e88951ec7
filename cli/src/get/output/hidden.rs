//! Temporary files that stay hidden until they are complete.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use rustix::fs::{AtFlags, CWD, Mode, OFlags, linkat, open};

use super::basics::folder_of;

/// Where this process finds its open files.
const OWN_FILES: &str = "/proc/self/fd";

/// How many temporary names to try.
const NAMES: u32 = 100;
/// How much of the output's name a temporary name repeats. The whole must fit in 255 bytes.
const MAX_STEM_BYTES: usize = 128;

/// A temporary name in the output's folder. Dropping it removes the file.
#[derive(Debug)]
pub(super) struct HiddenName(PathBuf);

impl HiddenName {
    /// Atomically renames the file to `path`.
    pub(super) fn rename(self, path: &Path) -> io::Result<()> {
        fs::rename(&self.0, path)
    }
}

impl Drop for HiddenName {
    fn drop(&mut self) {
        // This fails if the file was renamed. Other errors cannot be handled here.
        let _ = fs::remove_file(&self.0);
    }
}

/// Creates an `O_TMPFILE` file in the folder of `path`. It disappears if the process is killed.
pub(super) fn create_nameless(path: &Path) -> io::Result<File> {
    static HAS_OWN_FILES: LazyLock<bool> = LazyLock::new(|| Path::new(OWN_FILES).exists());
    if !*HAS_OWN_FILES {
        // Linking the file later requires `/proc`.
        return Err(io::ErrorKind::Unsupported.into());
    }
    let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
    Ok(open(folder_of(path), flags, Mode::from_raw_mode(0o666))?.into())
}

/// Links an `O_TMPFILE` file as `path`, unless that exists.
pub(super) fn link(file: &File, path: &Path) -> io::Result<()> {
    let own = format!("{OWN_FILES}/{}", file.as_raw_fd());
    Ok(linkat(CWD, &own, CWD, path, AtFlags::SYMLINK_FOLLOW)?)
}

/// Links an `O_TMPFILE` file under a hidden name.
pub(super) fn name(file: &File, path: &Path) -> io::Result<HiddenName> {
    beside(path, |hidden| link(file, hidden)).map(|((), hidden)| hidden)
}

/// Creates a hidden file in the folder of `path`.
pub(super) fn create(path: &Path) -> io::Result<(File, HiddenName)> {
    beside(path, |hidden| {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create_new(true).open(hidden)
    })
}

/// Calls `make` with an unused hidden name in the folder of `path`, so that the final rename is atomic.
fn beside<T>(path: &Path, make: impl Fn(&Path) -> io::Result<T>) -> io::Result<(T, HiddenName)> {
    let name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
    let name = name.to_string_lossy();
    let name = &name[..name.floor_char_boundary(MAX_STEM_BYTES)];
    let mut last = io::ErrorKind::AlreadyExists.into();
    for number in 0..NAMES {
        let hidden = folder_of(path).join(format!(".{name}.{}-{number}.part", std::process::id()));
        match make(&hidden) {
            Ok(new) => return Ok((new, HiddenName(hidden))),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => last = error,
            Err(error) => return Err(error),
        }
    }
    Err(last)
}

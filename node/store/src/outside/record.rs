//! Remembers the path of an outside file, so that the next process can try to open it.
//!
//! The path is in a file beside the task's own. Older releases remove that file, and keep the blocks that the index
//! lists. It is not synced, and only a hint: every block is verified.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use rustix::fs::{Mode, OFlags, open};
use tracing::{debug, info};

use crate::entry::{Custody, Digests, Entry};
use crate::index::Indexed;
use crate::inner::{Inner, unlink};
use dfnode_base::descriptor::{Descriptor, run_aside};

/// How long a start waits for a path, which may lead through a file system that hangs.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);

/// What precedes the path of a reference. That of an output stands alone.
const REFERENCE_MARK: &[u8] = b"reference:";

/// The record that belongs to the cache file at `path`.
pub(crate) fn path_of(path: &Path) -> PathBuf {
    let generation = path.extension().unwrap_or_default();
    path.with_extension(format!("outside.{}", generation.display()))
}

fn own_path(file: &File) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

/// The path that an open file has at present. Blocks briefly.
pub(super) fn current_path(file: &File) -> io::Result<PathBuf> {
    fs::read_link(own_path(file))
}

/// Records the current path of the task's outside file. Blocking.
pub(super) fn update(entry: &Entry) {
    let (Some(file), record) = (entry.outside_file(), path_of(&entry.path)) else {
        return;
    };
    let write = || {
        let mut path = current_path(&file)?.into_os_string().into_vec();
        if entry.custody().is_some_and(Custody::is_reference) {
            path = [REFERENCE_MARK, &path].concat();
        }
        // When the mount namespace of the file's opener ends, the path loses the part above its mount.
        if fs::read(&record).is_ok_and(|known| known.ends_with(&path)) {
            return Ok(());
        }
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(0o600);
        options.open(&record)?.write_all(&path)
    };
    if let Err(error) = write() {
        debug!(task = %entry.task, %error, "cannot record the path of an outside file");
    }
    if !entry.has_outside() {
        // The task was removed meanwhile.
        unlink(&record);
    }
}

/// Opens the outside file of a restored task, and adds its blocks to `found`. Returns `false` if the task was only a
/// reference to a file that is gone. Blocking.
pub(crate) fn restore(inner: &Inner, found: &mut Indexed) -> bool {
    let Some(entry) = inner.entry(found.task) else {
        return true;
    };
    let record = path_of(&entry.path);
    let text = fs::read(&record).unwrap_or_default();
    let (path, custody, beside) = match text.strip_prefix(REFERENCE_MARK) {
        Some(path) => (path, Custody::Referenced, None),
        None => (&text[..], Custody::Kept, Some(inner.folder.clone())),
    };
    let path = OsString::from_vec(path.to_vec()).into();
    match open_recorded(path, beside, entry.whole_bytes()) {
        Ok(file) => {
            entry.adopt_outside(file, Digests::of(&found.batches).undisputed(), custody);
            inner.outside.add(&entry);
            if custody.is_reference() && found.have.is_empty() {
                inner.catalog().exempt(found.task);
            }
            (found.have, found.record.complete) = (entry.held().written, entry.is_complete());
            true
        }
        Err(error) => {
            let url = &found.record.about.url;
            info!(task = %found.task.short(), url, %error, "cannot open the outside file that holds a cached file; it will be downloaded again when it is needed");
            unlink(&record);
            !custody.is_reference() || !found.have.is_empty()
        }
    }
}

fn open_recorded(path: PathBuf, beside: Option<PathBuf>, length: u64) -> io::Result<File> {
    let (send, opened) = mpsc::sync_channel(1);
    if !Descriptor::is_welcome() {
        return Err(io::ErrorKind::TimedOut.into());
    }
    run_aside(move || drop(send.send(open_regular(&path, beside.as_deref(), length))));
    let opened = opened.recv_timeout(OPEN_TIMEOUT);
    opened.map_err(|_| io::ErrorKind::TimedOut)?
}

/// Opens `path` only if it is a regular file of `length` bytes, and on the file system of any folder `beside`.
fn open_regular(path: &Path, beside: Option<&Path>, length: u64) -> io::Result<File> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let found = open(path, flags, Mode::empty())?;
    let found = match beside {
        Some(folder) => Descriptor::from(found).beside(folder),
        None => Some(File::from(found)),
    };
    let is_it = |file: &File| {
        file.metadata()
            .is_ok_and(|it| it.is_file() && it.len() == length)
    };
    let found = found.filter(is_it);
    let found = found.ok_or_else(|| io::Error::other("it was changed or replaced"))?;
    // The owner could block a normal `open` with a file lease.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    Ok(open(own_path(&found), flags, Mode::empty())?.into())
}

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

use crate::entry::{Digests, Entry};
use crate::index::Indexed;
use crate::inner::{Inner, unlink};
use dfnode_base::descriptor::{Descriptor, run_aside};

/// How long a start waits for a path, which may lead through a file system that hangs.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);

/// The record that belongs to the cache file at `path`.
pub(crate) fn path_of(path: &Path) -> PathBuf {
    let generation = path.extension().unwrap_or_default();
    path.with_extension(format!("outside.{}", generation.display()))
}

fn own_path(file: &File) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

/// Records the current path of the task's outside file. Blocking.
pub(super) fn update(entry: &Entry) {
    let (Some(file), record) = (entry.outside_file(), path_of(&entry.path)) else {
        return;
    };
    let write = || {
        let path = fs::read_link(own_path(&file))?.into_os_string().into_vec();
        if fs::read(&record).is_ok_and(|known| known == path) {
            return Ok(());
        }
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(0o600);
        options.open(&record)?.write_all(&path)
    };
    if let Err(error) = write() {
        debug!(task = %entry.task, %error, "cannot record the path of an output");
    }
    if !entry.has_outside() {
        // The task was removed meanwhile.
        unlink(&record);
    }
}

/// Opens the outside file of a restored task, and adds its blocks to `found`. Blocking.
pub(crate) fn restore(inner: &Inner, found: &mut Indexed) {
    let Some(entry) = inner.entry(found.task) else {
        return;
    };
    let record = path_of(&entry.path);
    match open_recorded(&record, inner.folder.clone(), entry.whole_bytes()) {
        Ok(file) => {
            entry.adopt_outside(file, Digests::of(&found.batches).undisputed());
            inner.outside.add(&entry);
            (found.have, found.record.complete) = (entry.held().written, entry.is_complete());
        }
        Err(error) => {
            let url = &found.record.about.url;
            info!(task = %found.task, url, %error, "cannot open the output that holds a cached file; it will be downloaded again when it is needed");
            unlink(&record);
        }
    }
}

fn open_recorded(record: &Path, folder: PathBuf, length: u64) -> io::Result<File> {
    let path = PathBuf::from(OsString::from_vec(fs::read(record)?));
    let (send, opened) = mpsc::sync_channel(1);
    if !Descriptor::is_welcome() {
        return Err(io::ErrorKind::TimedOut.into());
    }
    run_aside(move || drop(send.send(open_regular(&path, &folder, length))));
    let opened = opened.recv_timeout(OPEN_TIMEOUT);
    opened.map_err(|_| io::ErrorKind::TimedOut)?
}

/// Opens `path` only if it is a regular file of `length` bytes on the file system of `folder`.
fn open_regular(path: &Path, folder: &Path, length: u64) -> io::Result<File> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let found = Descriptor::from(open(path, flags, Mode::empty())?).beside(folder);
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

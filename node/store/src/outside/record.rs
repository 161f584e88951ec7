//! Remembers the path of an outside file, so that the next process can try to open it.
//!
//! The path and the file's [`Identity`] are in two files beside the task's own. Older releases remove those that they do
//! not know, and keep the blocks that the index lists. Each further file of a reference has a numbered pair. Only the
//! records of held references are synced, and every block is verified.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use dfnode_base::descriptor::{Descriptor, is_on_fuse, run_aside};
use dfnode_base::private_file::write_in_place;
use rustix::fs::{Mode, OFlags, open};
use tracing::{debug, info, warn};

use super::identity::{Identity, may_be_planted};
use crate::entry::{Custody, Digests, Entry, MAX_TWINS};
use crate::files::{current_path, own_path, unlink};
use crate::index::Indexed;
use crate::inner::Inner;

/// How long a start waits for a path, which may lead through a file system that hangs.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);

/// What precedes the path of a reference. That of an output stands alone.
const REFERENCE_MARK: &[u8] = b"reference:";

/// The files of a record that belongs to the cache file at `path`: that of the path, and that of the identity.
fn files_of(path: &Path, number: usize) -> [PathBuf; 2] {
    let generation = path.extension().unwrap_or_default().display();
    ["outside", "identity"].map(|kind| match number {
        0 => path.with_extension(format!("{kind}.{generation}")),
        _ => path.with_extension(format!("{kind}-{number}.{generation}")),
    })
}

fn all_of(path: &Path) -> impl Iterator<Item = [PathBuf; 2]> {
    (0..MAX_TWINS).map(move |number| files_of(path, number))
}

/// Whether the cache file at `path` has a record.
pub(crate) fn exists(path: &Path) -> bool {
    files_of(path, 0)[0].exists()
}

/// Whether `other` belongs to a record of the cache file at `path`.
pub(crate) fn is_part_of(path: &Path, other: &Path) -> bool {
    all_of(path).flatten().any(|it| it == other)
}

/// Deletes the task's records. Blocking.
pub(crate) fn remove(entry: &Entry) {
    for file in all_of(&entry.path)
        .take_while(|pair| pair.iter().any(|it| it.exists()))
        .flatten()
    {
        unlink(&file);
    }
}

/// Writes `bytes` over the file's content, so that a full disk does not leave it empty.
fn save(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(false).mode(0o600);
    write_in_place(&options.open(path)?, bytes)
}

fn write(entry: &Entry, file: &File, [record, of_identity]: &[PathBuf; 2]) -> io::Result<()> {
    // The identity comes first, because a path without one is checked less strictly.
    let identity = Identity::of(file)?.encode();
    if !fs::read(of_identity).is_ok_and(|known| known == identity) {
        save(of_identity, &identity)?;
    }
    let mut path = current_path(file)?.into_os_string().into_vec();
    if entry.custody().is_some_and(Custody::is_reference) {
        path = [REFERENCE_MARK, &path].concat();
    }
    // When the mount namespace of the file's opener ends, the path loses the part above its mount.
    if fs::read(record).is_ok_and(|known| known.ends_with(&path)) {
        return Ok(());
    }
    save(record, &path)
}

/// Records the current paths of the task's outside files. Blocking.
pub(super) fn update(entry: &Entry) {
    for (outside, record) in entry.outside_files().iter().zip(all_of(&entry.path)) {
        if let Err(error) = write(entry, &outside.file, &record) {
            debug!(task = %entry.task, %error, "cannot record the path of an outside file");
        }
    }
    if !entry.has_outside() {
        // The task was removed meanwhile.
        remove(entry);
    }
}

/// Syncs the referenced files that are new or were renamed, with their records. Blocking.
pub(crate) fn sync(entry: &Entry) -> io::Result<()> {
    if entry.reference_count() == 0 {
        return Ok(());
    }
    let sync_one = |file: &File, record: &[PathBuf; 2]| {
        write(entry, file, record)?;
        match file.sync_all() {
            // A read-only file system has nothing to sync.
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::InvalidInput | io::ErrorKind::ReadOnlyFilesystem
                ) => {}
            synced => synced?,
        }
        let mut paths = record
            .iter()
            .map(PathBuf::as_path)
            .chain(entry.path.parent());
        paths.try_for_each(|path| File::open(path)?.sync_all())
    };
    for (outside, record) in entry.outside_files().iter().zip(all_of(&entry.path)) {
        let path = Some(current_path(&outside.file)?);
        if path != outside.synced_as {
            let synced = sync_one(&outside.file, &record);
            if !entry.has_outside() {
                // The cache has taken the content meanwhile.
                remove(entry);
                break;
            }
            synced?;
            entry.update_outside(&outside.file, |it| it.synced_as = path);
        }
    }
    Ok(())
}

/// Opens the outside files of a restored task, and adds their blocks to `found`. Returns `false` if the task was only a
/// reference to files that are gone. Blocking.
pub(crate) fn restore(inner: &Inner, found: &mut Indexed) -> bool {
    let Some(entry) = inner.entry(found.task) else {
        return true;
    };
    let (mut is_reference, mut is_modified, mut failure) = (false, false, None);
    for record in all_of(&entry.path).take_while(|it| it[0].exists()) {
        let text = fs::read(&record[0]).unwrap_or_default();
        let (path, custody, beside) = match text.strip_prefix(REFERENCE_MARK) {
            Some(path) => (path, Custody::Referenced, None),
            None => (&text[..], Custody::Kept, Some(inner.folder.clone())),
        };
        is_reference |= custody.is_reference();
        let (path, length) = (OsString::from_vec(path.to_vec()), entry.whole_bytes());
        let known = Identity::decode(&fs::read(&record[1]).unwrap_or_default());
        let opened =
            in_time(move || open_regular(path.as_ref(), beside.as_deref(), length, &record));
        let now = opened.as_ref().ok().and_then(|it| Identity::of(it).ok());
        is_modified |= known.zip(now).is_some_and(|(known, now)| known != now);
        match opened {
            Ok(file) if entry.has_outside() => _ = entry.add_twin(file, true, false),
            Ok(file) => {
                _ = entry.adopt_outside(file, Digests::of(&found.batches).undisputed(), custody);
            }
            Err(error) => failure = Some(error),
        }
    }
    if is_modified {
        entry.doubt_outside();
    }
    let is_only_reference = is_reference && found.have.is_empty();
    if failure.is_some() && inner.catalog().is_held(found.task) {
        // The owner of the missing file must not depend on another user's, so the cache takes a copy.
        entry.release_reference();
    }
    if let Some(error) = failure.filter(|_| !entry.has_outside()) {
        let (task, url) = (found.task.short(), &found.record.about.url);
        if is_reference && !found.record.complete && inner.catalog().is_held(found.task) {
            warn!(%task, url, %error, "cannot open a shared or pinned file; if no other host has a copy, put it back and restart the node, or share it again");
        } else {
            info!(%task, url, %error, "cannot open the outside file that holds a cached file; it will be downloaded again when it is needed");
            remove(&entry);
        }
        return !is_only_reference;
    }
    update(&entry);
    inner.outside.add(&entry);
    if is_only_reference {
        inner.catalog().exempt(found.task);
    }
    (found.have, found.record.complete) = (entry.held().written, entry.is_complete());
    true
}

fn in_time(open: impl FnOnce() -> io::Result<File> + Send + 'static) -> io::Result<File> {
    let (send, opened) = mpsc::sync_channel(1);
    if !Descriptor::is_welcome() {
        return Err(io::ErrorKind::TimedOut.into());
    }
    run_aside(move || drop(send.send(open())));
    let opened = opened.recv_timeout(OPEN_TIMEOUT);
    opened.map_err(|_| io::ErrorKind::TimedOut)?
}

/// Whether `file`, which was found at `path`, is the one that the record means.
fn is_recorded(file: &File, path: &Path, [record, of_identity]: &[PathBuf; 2]) -> io::Result<bool> {
    // A user's own file system can claim any identity.
    if is_on_fuse(file)? {
        return Ok(false);
    }
    if let Some(identity) = Identity::decode(&fs::read(of_identity).unwrap_or_default()) {
        return Ok(identity.matches(Identity::of(file)?, path));
    }
    // The path had no link when it was recorded.
    Ok(current_path(file)? == path
        && !may_be_planted(&file.metadata()?, path, &fs::metadata(record)?))
}

/// Opens `path` only if it is the file of `record`, has `length` bytes, and is on the file system of any folder `beside`.
fn open_regular(
    path: &Path,
    beside: Option<&Path>,
    length: u64,
    record: &[PathBuf; 2],
) -> io::Result<File> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let found = open(path, flags, Mode::empty())?;
    let found = match beside {
        Some(folder) => Descriptor::from(found).beside(folder),
        None => Some(File::from(found)),
    };
    let is_it = |file: &File| {
        file.metadata()
            .is_ok_and(|it| it.is_file() && it.len() == length)
            && is_recorded(file, path, record).unwrap_or(false)
    };
    let found = found.filter(is_it);
    let found = found.ok_or_else(|| io::Error::other("it was changed or replaced"))?;
    // The owner could block a normal `open` with a file lease.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    Ok(open(own_path(&found), flags, Mode::empty())?.into())
}

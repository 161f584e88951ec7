//! Remembers the path of an outside file, so that the next process can try to open it.
//!
//! The path and the file's [`Identity`] are in two files beside the task's own. Older releases remove those that they do
//! not know, and keep the blocks that the index lists. Each further file of a reference has a numbered pair. Only the
//! records of held references are synced, and every block is verified.
//!
//! The record of a shared file also has a hard link to it, if the node's user owns it. The content then outlasts the
//! file's deletion while no node runs.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use dfnode_base::private_file::write_in_place;
use dfnode_base::untrusted_fd::{UntrustedFd, is_on_fuse, run_aside};
use dfnode_tracker::TaskId;
use rustix::fs::{AtFlags, CWD, Mode, OFlags, linkat, open};
use tracing::{debug, info, warn};

use super::path_check::{Identity, may_be_planted};
use crate::blocks::files::{current_path, own_path, unlink};
use crate::containerd::layout::finished_path;
use crate::entry::{Entry, MAX_TWINS, OutsideMode, SignedBlockDigests};
use crate::index::IndexedTask;
use crate::inner::Inner;

/// How long a start waits for a path, which may lead through a file system that hangs.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);

/// What precedes the path of a reference. That of an output stands alone.
const REFERENCE_MARK: &[u8] = b"reference:";

/// The files of a record: that of the path, that of the identity, and the hard link.
type Record = [PathBuf; 3];

/// A record that belongs to the cache file at `path`.
fn files_of(path: &Path, number: usize) -> Record {
    let generation = path.extension().unwrap_or_default().display();
    ["outside", "identity", "link"].map(|kind| match number {
        0 => path.with_extension(format!("{kind}.{generation}")),
        _ => path.with_extension(format!("{kind}-{number}.{generation}")),
    })
}

fn all_of(path: &Path) -> impl Iterator<Item = Record> {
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

fn write(entry: &Entry, file: &File, [record, of_identity, link]: &Record) -> io::Result<()> {
    let path = current_path(file)?;
    if path.file_name() == link.file_name() {
        // The record keeps the path that the file has lost.
        return Ok(());
    }
    // The identity comes first, because a path without one is checked less strictly.
    let identity = Identity::of(file)?.encode();
    if !fs::read(of_identity).is_ok_and(|known| known == identity) {
        save(of_identity, &identity)?;
    }
    let mut path = path.into_os_string().into_vec();
    if entry.custody().is_some_and(OutsideMode::is_reference) {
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

/// Like [`update`], if a file has been renamed since the last call. Blocking.
pub(super) fn follow(entry: &Entry) {
    for outside in entry.outside_files() {
        let path = current_path(&outside.file).ok();
        if path != outside.recorded_as || !exists(&entry.path) {
            update(entry);
            entry.update_outside(&outside.file, |it| it.recorded_as = path);
        }
    }
}

/// Whether the task lies in shared files. A layer of containerd has a registry, and needs no link.
pub(super) fn wants_link(entry: &Entry) -> bool {
    let is_layer = (entry.meta().digest).is_some_and(|it| TaskId::of_digest(&it) == entry.task);
    entry.reference_count() > 0 && !is_layer
}

fn leads_to(link: &Path, file: &File) -> bool {
    let both = fs::symlink_metadata(link).ok().zip(file.metadata().ok());
    both.is_some_and(|(link, file)| (link.dev(), link.ino()) == (file.dev(), file.ino()))
}

/// Whether the cache has a hard link to each of the task's files. Blocks briefly.
pub(super) fn is_linked(entry: &Entry) -> bool {
    let files = entry.outside_files();
    let mut pairs = files.iter().zip(all_of(&entry.path));
    pairs.all(|(outside, [.., link])| leads_to(&link, &outside.file))
}

/// Deletes the task's hard links. Blocking.
pub(super) fn remove_links(entry: &Entry) {
    all_of(&entry.path).for_each(|[.., link]| unlink(&link));
}

/// Syncs the referenced files that are new or were renamed, with their records. Blocking.
pub(crate) fn sync(entry: &Entry) -> io::Result<()> {
    if entry.reference_count() == 0 {
        return Ok(());
    }
    let sync_one = |file: &File, record: &Record| {
        write(entry, file, record)?;
        let [.., link] = record;
        // Whoever changes the owner of the cache's files would also give away another user's linked file.
        let is_own = file.metadata()?.uid() == rustix::process::geteuid().as_raw();
        if is_own && wants_link(entry) && !leads_to(link, file) {
            unlink(link);
            // This fails on another mount. A node that stops copies the files that have no link.
            let _ = linkat(CWD, own_path(file), CWD, link, AtFlags::SYMLINK_FOLLOW);
        }
        match file.sync_all() {
            // A read-only file system has nothing to sync.
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::InvalidInput | io::ErrorKind::ReadOnlyFilesystem
                ) => {}
            synced => synced?,
        }
        let mut paths = record[..2]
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
pub(crate) fn restore(inner: &Inner, found: &mut IndexedTask) -> bool {
    let Some(entry) = inner.entry(found.task) else {
        return true;
    };
    let (mut is_reference, mut is_modified, mut failure) = (false, false, None);
    for record in all_of(&entry.path).take_while(|it| it[0].exists()) {
        let (path, custody) = path_of(&fs::read(&record[0]).unwrap_or_default());
        if let Some(path) = finished_path(&entry, &path).filter(|_| custody.is_reference()) {
            // After a failure, the file is not found.
            let _ = save(
                &record[0],
                &[REFERENCE_MARK, path.as_os_str().as_encoded_bytes()].concat(),
            );
        }
        let link = record[2].clone();
        is_reference |= custody.is_reference();
        let known = Identity::decode(&fs::read(&record[1]).unwrap_or_default());
        let opened = if !custody.is_reference() && inner.outside.lock().has_most_outputs() {
            Err(io::Error::other("the node may open too few files"))
        } else {
            open_recorded(record, entry.whole_bytes())
        };
        let now = opened.as_ref().ok().and_then(|it| Identity::of(it).ok());
        is_modified |= known.zip(now).is_some_and(|(known, now)| known != now);
        let is_whole = |it: fs::Metadata| it.len() == entry.whole_bytes();
        let is_only_linked = opened.is_err() && link.metadata().is_ok_and(is_whole);
        let opened = if is_only_linked {
            open_for_reading(&link)
        } else {
            opened
        };
        let is_open = opened.is_ok();
        match opened {
            Ok(file) if entry.has_outside() => _ = entry.add_twin(file, true, false),
            Ok(file) => {
                _ = entry.adopt_outside(
                    file,
                    SignedBlockDigests::of(&found.batches).undisputed(),
                    custody,
                );
            }
            Err(error) => failure = Some(error),
        }
        if let Some(last) = entry
            .outside_files()
            .pop()
            .filter(|_| is_open && is_only_linked)
        {
            entry.update_outside(&last.file, |it| it.is_only_linked = true);
            is_modified = true;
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

/// The path in a record, and what the store does with that file.
fn path_of(text: &[u8]) -> (PathBuf, OutsideMode) {
    let (path, custody) = match text.strip_prefix(REFERENCE_MARK) {
        Some(path) => (path, OutsideMode::Referenced),
        None => (text, OutsideMode::Kept),
    };
    (OsString::from_vec(path.to_vec()).into(), custody)
}

/// Opens the file of a record. Blocking.
fn open_recorded(record: Record, length: u64) -> io::Result<File> {
    in_time(move || open_for_reading(own_path(&find(&record, length)?).as_ref()))
}

/// Opens a task's output by its recorded path. Blocking.
pub(super) fn open_output(entry: &Entry) -> io::Result<File> {
    open_recorded(files_of(&entry.path, 0), entry.whole_bytes())
}

/// Whether a failure to open a recorded file is a definite answer, unlike a slow disk or a lack of descriptors.
pub(super) fn is_definite(error: &io::Error) -> bool {
    use io::ErrorKind::{NotADirectory, NotFound, Other, PermissionDenied};
    matches!(
        error.kind(),
        NotFound | NotADirectory | PermissionDenied | Other
    )
}

/// Those of `outputs` that are definitely not at their recorded paths, or none if a path hangs. Blocking.
pub(super) fn missing(outputs: &[Arc<Entry>]) -> Vec<Arc<Entry>> {
    let mut missing = outputs.to_vec();
    let look = move || {
        missing.retain(|it| {
            find(&files_of(&it.path, 0), it.whole_bytes()).is_err_and(|error| is_definite(&error))
        });
        Ok(missing)
    };
    in_time(look).unwrap_or_default()
}

fn in_time<T: Send + 'static>(
    open: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (send, opened) = mpsc::sync_channel(1);
    if !UntrustedFd::is_welcome() {
        return Err(io::ErrorKind::TimedOut.into());
    }
    run_aside(move || drop(send.send(open())));
    let opened = opened.recv_timeout(OPEN_TIMEOUT);
    opened.map_err(|_| io::ErrorKind::TimedOut)?
}

/// Whether `file`, which was found at `path`, is the one that the record means.
fn is_recorded(file: &File, path: &Path, [record, of_identity, _]: &Record) -> io::Result<bool> {
    // A user's own file system can claim any identity.
    if is_on_fuse(file)? {
        return Ok(false);
    }
    let known = match fs::read(of_identity) {
        Err(error) if !is_definite(&error) => return Err(error),
        known => known.unwrap_or_default(),
    };
    if let Some(identity) = Identity::decode(&known) {
        return Ok(identity.matches(Identity::of(file)?, path));
    }
    // The path had no link when it was recorded.
    Ok(current_path(file)? == path
        && !may_be_planted(&file.metadata()?, path, &fs::metadata(record)?))
}

/// Finds the file of `record` without opening it for reading. It must have `length` bytes.
fn find(record: &Record, length: u64) -> io::Result<File> {
    let (path, _) = path_of(&fs::read(&record[0])?);
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let found = File::from(open(&path, flags, Mode::empty())?);
    let is_whole = found
        .metadata()
        .is_ok_and(|it| it.is_file() && it.len() == length);
    if is_whole && is_recorded(&found, &path, record)? {
        Ok(found)
    } else {
        Err(io::Error::other("it was changed or replaced"))
    }
}

fn open_for_reading(path: &Path) -> io::Result<File> {
    // The owner could block a normal `open` with a file lease.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    Ok(open(path, flags, Mode::empty())?.into())
}

//! Asks a file system once what it can do, so that a download knows its way before it begins.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use dfnode_base::ambient;
use parking_lot::Mutex;
use rustix::fs::{Access, AtFlags, CWD, FlockOperation, Mode, OFlags, access, flock, linkat, open};
use rustix::io::Errno;

/// A time that every file system can hold, with nanoseconds that only a fine one keeps.
const ODD_TIME: Duration = Duration::new(1_700_000_000, 123_456_789);

/// An empty file that says that a folder's files cannot be removed, so that later commands leave no more there.
const REMINDER: &str = ".dfnode-write-once";

const STICKY: u32 = 0o1000;

/// The errors that pass, besides a full disk.
const PASSING: [Errno; 6] = [
    Errno::STALE,
    Errno::INTR,
    Errno::TIMEDOUT,
    Errno::MFILE,
    Errno::NFILE,
    Errno::NOMEM,
];

/// What a file system can do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct FsCapabilities {
    /// It has symbolic links.
    pub links: bool,
    /// It renames files.
    pub renames: bool,
    /// It removes files.
    pub removes: bool,
    /// It has [nameless files](create_nameless), and can name them.
    pub nameless_files: bool,
    /// It honours `flock`. Other hosts may still not see the lock.
    pub locks: bool,
    /// It keeps the nanoseconds of a file's time.
    pub fine_times: bool,
}

impl FsCapabilities {
    /// What is assumed of a folder that is full, fails or accepts no files. The real write then reports why it fails.
    const USUAL: Self = Self {
        links: true,
        renames: true,
        removes: true,
        nameless_files: false,
        locks: true,
        fine_times: true,
    };

    /// The abilities of the file system of `folder`. The first call tries them there, with empty hidden files.
    pub fn of(folder: &Path) -> Self {
        static KNOWN: Mutex<BTreeMap<u64, FsCapabilities>> = Mutex::new(BTreeMap::new());
        let Ok(device) = fs::metadata(folder).map(|it| it.dev()) else {
            return Self::USUAL;
        };
        let mut known = KNOWN.lock();
        if let Some(abilities) = known.get(&device) {
            return *abilities;
        }
        Self::try_in(folder).map_or(Self::USUAL, |found| *known.entry(device).or_insert(found))
    }

    fn try_in(folder: &Path) -> io::Result<Self> {
        let reminder = folder.join(REMINDER);
        if is_write_once(folder) {
            return Ok(Self::write_once(has_odd_time(&reminder)));
        }
        let [first, second] =
            [(); 2].map(|()| folder.join(format!(".dfnode-{:016x}", ambient::seed())));
        create_with_odd_time(&first)?;
        let (locks, fine_times) = (honours_locks(&first), has_odd_time(&first));
        let renames = works(|| fs::rename(&first, &second));
        let is_renamed = matches!(renames, Ok(true));
        let removes = works(|| fs::remove_file(if is_renamed { &second } else { &first }));
        let undo = |made: io::Result<()>| made.inspect(|()| drop(fs::remove_file(&second)));
        let name = || create_nameless(folder).and_then(|file| give_name(&file, &second));
        let found = Self {
            links: works(|| undo(symlink("nothing", &second)))?,
            renames: renames?,
            removes: removes?,
            nameless_files: works(|| undo(name()))?,
            locks,
            fine_times,
        };
        if !(found.removes || found.renames || found.links) {
            // Without it, the next command leaves one more empty file.
            let _ = create_with_odd_time(&reminder);
        }
        Ok(found)
    }

    /// A file system on which files can only be created.
    const fn write_once(fine_times: bool) -> Self {
        Self {
            links: false,
            renames: false,
            removes: false,
            nameless_files: false,
            locks: false,
            fine_times,
        }
    }
}

/// Whether a [`REMINDER`] is there and still cannot be removed, although this user may write `folder`. In a sticky folder,
/// anybody could make such a file.
fn is_write_once(folder: &Path) -> bool {
    let reminder = folder.join(REMINDER);
    fs::symlink_metadata(&reminder).is_ok_and(|it| it.is_file())
        && access(folder, Access::WRITE_OK).is_ok()
        && fs::metadata(folder).is_ok_and(|it| it.mode() & STICKY == 0)
        && matches!(works(|| fs::remove_file(&reminder)), Ok(false))
        && reminder.exists()
}

fn create_with_odd_time(path: &Path) -> io::Result<()> {
    // Not every file system lets a program set the time.
    let _ = File::create_new(path)?.set_modified(UNIX_EPOCH + ODD_TIME);
    Ok(())
}

fn has_odd_time(path: &Path) -> bool {
    fs::metadata(path).and_then(|it| it.modified()).ok() == Some(UNIX_EPOCH + ODD_TIME)
}

/// Some file systems refuse every lock, and others grant every one.
fn honours_locks(path: &Path) -> bool {
    let tries = [(); 2].map(|()| open_and_lock(path));
    matches!(tries, [Ok((_, Ok(()))), Ok((_, Err(_)))])
}

/// Locks `file`, unless somebody else has.
///
/// # Errors
/// With `WOULDBLOCK` if the lock is held, also on SMB, which reports that as `ACCESS`.
pub fn try_lock(file: &File) -> Result<(), Errno> {
    flock(file, FlockOperation::NonBlockingLockExclusive).map_err(|error| match error {
        Errno::ACCESS => Errno::WOULDBLOCK,
        other => other,
    })
}

/// Opens the file at `path`, and tries to lock it. It is opened for writing only if the lock needs that, as on NFS,
/// because a mounted bucket creates a removed file again when its last writer closes it.
///
/// # Errors
/// If it cannot be opened.
pub fn open_and_lock(path: &Path) -> io::Result<(File, Result<(), Errno>)> {
    let attempt = |flags: OFlags| -> io::Result<(File, Result<(), Errno>)> {
        let flags = flags | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = File::from(open(path, flags, Mode::empty())?);
        let locked = try_lock(&file);
        Ok((file, locked))
    };
    match attempt(OFlags::RDONLY)? {
        (_, Err(Errno::BADF)) => attempt(OFlags::RDWR),
        tried => Ok(tried),
    }
}

/// File systems refuse with many different codes, and some with `EIO`, which therefore counts only the second time.
/// Errors that pass say nothing about an ability.
fn works(attempt: impl Fn() -> io::Result<()>) -> io::Result<bool> {
    let mut tried = attempt();
    if tried
        .as_ref()
        .is_err_and(|it| Errno::from_io_error(it) == Some(Errno::IO))
    {
        tried = attempt();
    }
    let passes = |error: &io::Error| {
        dfnode_node::disk::is_full(error.kind())
            || Errno::from_io_error(error).is_some_and(|it| PASSING.contains(&it))
    };
    match tried {
        Err(error) if passes(&error) => Err(error),
        tried => Ok(tried.is_ok()),
    }
}

/// Creates a file in `folder` that disappears if the process is killed.
///
/// # Errors
/// If the file system has no such files, or the folder accepts none.
pub fn create_nameless(folder: &Path) -> io::Result<File> {
    let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
    Ok(open(folder, flags, Mode::from_raw_mode(0o666))?.into())
}

/// Gives a nameless file the name `path`.
///
/// # Errors
/// If that exists, or there is no `/proc`.
pub fn give_name(file: &File, path: &Path) -> io::Result<()> {
    let own = format!("/proc/self/fd/{}", file.as_raw_fd());
    Ok(linkat(CWD, &own, CWD, path, AtFlags::SYMLINK_FOLLOW)?)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn a_passing_error_is_no_refusal() {
        assert!(works(|| Err(Errno::STALE.into())).is_err());
        assert!(!works(|| Err(Errno::IO.into())).unwrap());
        let once = Cell::new(Err(Errno::IO));
        assert!(works(|| once.replace(Ok(())).map_err(io::Error::from)).unwrap());
    }

    #[test]
    fn a_reminder_that_can_be_removed_means_nothing() {
        let folder = tempfile::tempdir().unwrap();
        create_with_odd_time(&folder.path().join(REMINDER)).unwrap();
        assert!(FsCapabilities::try_in(folder.path()).unwrap().renames);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
    }
}

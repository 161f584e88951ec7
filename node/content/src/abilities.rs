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
use rustix::fs::{AtFlags, CWD, FlockOperation, Mode, OFlags, flock, linkat, open};
use rustix::io::Errno;

/// A time that every file system can hold, with nanoseconds that only a fine one keeps.
const ODD_TIME: Duration = Duration::new(1_700_000_000, 123_456_789);

/// What a file system can do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct Abilities {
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

impl Abilities {
    /// What is assumed of a folder that is full or accepts no files. The real write then reports why it fails.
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
        static KNOWN: Mutex<BTreeMap<u64, Abilities>> = Mutex::new(BTreeMap::new());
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
        let [first, second] =
            [(); 2].map(|()| folder.join(format!(".dfnode-{:016x}", ambient::seed())));
        let file = File::create_new(&first)?;
        let time = UNIX_EPOCH + ODD_TIME;
        let is_set = file.set_modified(time).is_ok();
        drop(file);
        let locks = honours_locks(&first);
        let fine_times =
            is_set && fs::metadata(&first).and_then(|it| it.modified()).ok() == Some(time);
        let renamed = fs::rename(&first, &second);
        let removes = fs::remove_file(if renamed.is_ok() { &second } else { &first }).is_ok();
        let undo = |made: io::Result<()>| made.inspect(|()| drop(fs::remove_file(&second)));
        let linked = undo(symlink("nothing", &second));
        let named = undo(create_nameless(folder).and_then(|file| give_name(&file, &second)));
        Ok(Self {
            links: works(linked)?,
            renames: works(renamed)?,
            removes,
            nameless_files: works(named)?,
            locks,
            fine_times,
        })
    }
}

/// Some file systems refuse every lock, and others grant every one.
fn honours_locks(path: &Path) -> bool {
    let tries = [(); 2].map(|()| open_and_lock(path));
    matches!(tries, [Ok((_, Ok(()))), Ok((_, Err(_)))])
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
        let locked = flock(&file, FlockOperation::NonBlockingLockExclusive);
        Ok((file, locked))
    };
    match attempt(OFlags::RDONLY)? {
        (_, Err(Errno::BADF)) => attempt(OFlags::RDWR),
        tried => Ok(tried),
    }
}

/// File systems refuse with many different codes. Only these say nothing about an ability.
fn works(tried: io::Result<()>) -> io::Result<bool> {
    match tried {
        Err(error) if dfnode_node::disk::is_full(error.kind()) => Err(error),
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

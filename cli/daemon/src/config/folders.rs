//! Where a node keeps its files.

use std::env;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use anyhow::anyhow;
use dfnode_node::ambient;
use rustix::fs::{Access, AtFlags, CWD, accessat};

/// Other users can reach the socket in the data folder but cannot list the folder.
pub(crate) const FOLDER_MODE: u32 = 0o711;

/// The folder of a node that root runs.
pub const SYSTEM_DATA: &str = "/var/lib/dfnode";

/// The mode of a private folder inside a world-writable one.
const PRIVATE_MODE: u32 = 0o700;

/// Returns this user's default data folder.
///
/// This is the folder in the user's home (for root, the system folder) if it is writable. In containers it often is
/// not: `HOME` is unset or `/`, or the file system is read-only. The default is then a private temporary folder.
pub(crate) fn data_folder() -> anyhow::Result<PathBuf> {
    let own = if rustix::process::geteuid().is_root() {
        Some(PathBuf::from(SYSTEM_DATA))
    } else {
        home_folder()
    };
    match own {
        Some(folder) if is_writable(&folder) => Ok(folder),
        Some(_) | None => private_folder(&temp_dirs()),
    }
}

/// The folders in which this user may have a node.
pub fn user_folders() -> Vec<PathBuf> {
    home_folder()
        .into_iter()
        .chain(temporary_folders())
        .collect()
}

/// This user's private temporary folders that exist.
pub fn temporary_folders() -> impl Iterator<Item = PathBuf> {
    temp_dirs()
        .into_iter()
        .filter_map(|parent| find_private(&parent))
}

/// Returns private temporary folders, created lazily, for a node that cannot use its data folder.
pub fn fallback_folders() -> impl Iterator<Item = PathBuf> {
    let parents = temp_dirs().into_iter();
    parents.filter_map(|parent| find_private(&parent).or_else(|| make_private(&parent).ok()))
}

/// Makes `path` absolute, or returns it unchanged if that fails.
pub fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

/// Returns the data folder in the user's home, if there is a home.
fn home_folder() -> Option<PathBuf> {
    let share =
        folder_in("XDG_DATA_HOME").or_else(|| Some(folder_in("HOME")?.join(".local/share")));
    share.map(|share| share.join("dfnode"))
}

/// Returns the temporary folders to try, typically largest first.
fn temp_dirs() -> Vec<PathBuf> {
    let disks = ["/tmp", "/var/tmp"].map(PathBuf::from);
    let disks = folder_in("TMPDIR").into_iter().chain(disks);
    // These are small, but work when the disk is full.
    let in_memory = [
        folder_in("XDG_RUNTIME_DIR"),
        Some(PathBuf::from("/dev/shm")),
    ];
    let mut parents: Vec<PathBuf> = Vec::new();
    for parent in disks.chain(in_memory.into_iter().flatten()) {
        if !parents.contains(&parent) {
            parents.push(parent);
        }
    }
    parents
}

fn folder_in(variable: &str) -> Option<PathBuf> {
    env::var_os(variable)
        .map(PathBuf::from)
        .filter(|path| path.is_absolute())
}

/// Whether this process can write to `folder`, or make it.
fn is_writable(folder: &Path) -> bool {
    let there = folder.ancestors().find(|folder| folder.exists());
    let wanted = Access::WRITE_OK | Access::EXEC_OK;
    there.is_some_and(|there| accessat(CWD, there, wanted, AtFlags::EACCESS).is_ok())
}

/// Returns this user's existing private folder, or creates one in the first candidate that allows it.
fn private_folder(parents: &[PathBuf]) -> anyhow::Result<PathBuf> {
    if let Some(folder) = parents.iter().find_map(|parent| find_private(parent)) {
        return Ok(folder);
    }
    let made = parents.iter().find_map(|parent| make_private(parent).ok());
    made.ok_or_else(|| {
        let parents: Vec<_> = parents
            .iter()
            .map(|parent| parent.display().to_string())
            .collect();
        anyhow!(
            "this user has no home folder that can be written to, and none can be made in {}; name a folder with --data",
            parents.join(", ")
        )
    })
}

/// Returns the name prefix of this user's private folders.
fn private_name() -> String {
    format!("dfnode-{}", rustix::process::geteuid().as_raw())
}

/// Finds a private folder that an earlier process of this user created.
fn find_private(parent: &Path) -> Option<PathBuf> {
    let name = private_name();
    let usual = parent.join(&name);
    if is_private(&usual) {
        return Some(usual);
    }
    if !usual.exists() {
        return None;
    }
    // Another user has taken the default name.
    let further = format!("{name}-");
    let entries = fs::read_dir(parent).ok()?.flatten();
    let named = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(&further));
    named
        .map(|entry| entry.path())
        .filter(|folder| is_private(folder))
        .min()
}

/// Makes a folder that did not exist before, so nobody else can have prepared it.
fn make_private(parent: &Path) -> io::Result<PathBuf> {
    let mut builder = DirBuilder::new();
    builder.mode(PRIVATE_MODE);
    let usual = parent.join(private_name());
    // Another process of this user may have made it a moment ago.
    if builder.create(&usual).is_ok() || is_private(&usual) {
        return Ok(usual);
    }
    let other = parent.join(format!("{}-{:016x}", private_name(), ambient::seed()));
    builder.create(&other).map(|()| other)
}

/// Whether `folder` is a directory (not a symlink) that this user owns and no one else can write to.
fn is_private(folder: &Path) -> bool {
    let uid = rustix::process::geteuid().as_raw();
    fs::symlink_metadata(folder)
        .is_ok_and(|seen| seen.is_dir() && seen.uid() == uid && seen.mode() & 0o022 == 0)
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn a_private_folder_is_reused() {
        let parent = tempfile::tempdir().unwrap();
        let missing = parent.path().join("missing");
        let parents = [missing, parent.path().to_owned()];
        let made = private_folder(&parents).unwrap();
        assert_eq!(fs::metadata(&made).unwrap().mode() & 0o777, PRIVATE_MODE);
        assert_eq!(private_folder(&parents).unwrap(), made);
        assert!(private_folder(&parents[..1]).is_err());
    }

    #[test]
    fn a_folder_that_others_prepared_is_not_used() {
        let parent = tempfile::tempdir().unwrap();
        let elsewhere = tempfile::tempdir().unwrap();
        let usual = parent.path().join(private_name());
        symlink(elsewhere.path(), &usual).unwrap();
        let parents = [parent.path().to_owned()];
        let made = private_folder(&parents).unwrap();
        assert_ne!(made, usual);
        assert_eq!(private_folder(&parents).unwrap(), made, "found again");

        fs::remove_file(&usual).unwrap();
        fs::create_dir(&usual).unwrap();
        fs::set_permissions(&usual, Permissions::from_mode(0o777)).unwrap();
        assert_eq!(
            private_folder(&parents).unwrap(),
            made,
            "others write there"
        );
    }

    #[test]
    fn a_creatable_folder_counts_as_writable() {
        let parent = tempfile::tempdir().unwrap();
        assert!(is_writable(&parent.path().join("a/b/c")));
        // Not even root can create folders in `/proc`.
        assert!(!is_writable(Path::new("/proc/self/a/b")));
    }
}

//! Reaches an output whose name dfnode has chosen, without following another user's link.
//!
//! A user who names a folder has not looked at what lies in it. Each further folder is therefore opened by itself and
//! held by its descriptor, so that a link which appears during the download changes nothing either.
//!
//! Without `/proc`, only the file itself has that protection.
//!
//! dfnode chooses a part of the path for a default name, a list of URLs, a folder and `--hub-cache`. In that part,
//! `get` writes through a link, pipe or device only if both it and its folder belong to the user or to root. It writes
//! through no link whose name comes from a listing, and reads through one only if its owner could replace the output.

use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use rustix::fs::{Mode, OFlags, open};

use crate::overwrite_check;

/// Where this process finds its open files.
const OWN_FILES: &str = "/proc/self/fd";

/// The path of an output, and who has chosen its parts.
#[derive(Debug, Clone)]
pub struct Destination {
    /// The whole path.
    pub path: PathBuf,
    /// How many of its last parts dfnode has chosen. Only a link of the user or of root is followed there.
    pub chosen: usize,
    /// How many of those come from a listing. No link is followed there, and one in the output's own place is replaced.
    pub listed: usize,
}

/// A path that keeps leading to the same folder while this lives. Without `/proc` it is an ordinary path.
#[derive(Debug)]
pub struct HeldPath {
    folder: File,
    path: PathBuf,
}

impl Destination {
    /// Creates a destination whose last `chosen` parts were chosen by dfnode. None of them comes from a listing.
    pub const fn new(path: PathBuf, chosen: usize) -> Self {
        Self {
            path,
            chosen,
            listed: 0,
        }
    }

    /// Makes the missing folders, and returns the output's path in the last one. A link that is found at that path later
    /// must not be followed. Returns `None` if the user has named the output, or has put a link or pipe there.
    ///
    /// # Errors
    /// If a folder cannot be made, or another user could get the download or choose its place.
    pub fn hold(&self) -> io::Result<Option<HeldPath>> {
        if self.chosen == 0 {
            return Ok(None);
        }
        let held = self.hold_to_replace()?;
        let found = fs::symlink_metadata(&held.path).ok();
        let link = found.filter(|it| self.listed > 0 && it.is_symlink());
        if link.is_some_and(|link| overwrite_check::is_of_a_writer(&held.path, &link)) {
            return Ok(Some(held));
        }
        let is_users = held.leads_on(self.listed > 0)?;
        Ok((!is_users).then_some(held))
    }

    /// Like [`Self::hold`], for an output that is renamed over whatever has its name.
    pub(crate) fn hold_to_replace(&self) -> io::Result<HeldPath> {
        let parts = self.path.ancestors().take(self.chosen);
        let mut names: Vec<_> = parts.filter_map(Path::file_name).collect();
        let top = self.path.ancestors().nth(self.chosen);
        let top = Path::new(".").join(top.ok_or(ErrorKind::InvalidInput)?);
        let open_top = || HeldPath::open(&top, OFlags::empty());
        let mut held =
            open_top().or_else(|_| fs::create_dir_all(&top).and_then(|()| open_top()))?;
        while let Some(name) = names.pop() {
            held.path.push(name);
            if !names.is_empty() {
                held = held.enter(names.len() < self.listed)?;
            }
        }
        Ok(held)
    }
}

impl HeldPath {
    /// Holds the folder at `path`, unless that is a link.
    pub(crate) fn of_folder(path: &Path) -> io::Result<Self> {
        Self::open(path, OFlags::NOFOLLOW)
    }

    /// The path. Messages show its [real] form.
    pub fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn join(&self, name: impl AsRef<OsStr>) -> PathBuf {
        self.path.join(name.as_ref())
    }

    fn open(path: &Path, flags: OFlags) -> io::Result<Self> {
        static HAS_OWN_FILES: LazyLock<bool> = LazyLock::new(|| Path::new(OWN_FILES).exists());
        let flags = flags | OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let folder = File::from(open(path, flags, Mode::empty())?);
        let path = if *HAS_OWN_FILES {
            format!("{OWN_FILES}/{}", folder.as_raw_fd()).into()
        } else {
            path.to_owned()
        };
        Ok(Self { folder, path })
    }

    /// Holds the folder at this path, which is made if it is missing.
    fn enter(&self, is_listed: bool) -> io::Result<Self> {
        if let Ok(folder) = Self::of_folder(&self.path) {
            return Ok(folder);
        }
        if self.leads_on(is_listed)? {
            return Self::open(&self.path, OFlags::empty());
        }
        match fs::create_dir(&self.path) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
            Ok(()) | Err(_) => Self::of_folder(&self.path),
        }
    }

    /// Whether there is a link, pipe or device at this path. Fails if it must not be used.
    fn leads_on(&self, is_listed: bool) -> io::Result<bool> {
        let found = fs::symlink_metadata(&self.path).ok();
        let Some(found) = found.filter(|it| !it.is_file() && !it.is_dir()) else {
            return Ok(false);
        };
        let me = rustix::process::geteuid().as_raw();
        // The folder's owner can rename any link in it.
        let owners = [&found, &self.folder.metadata()?].map(Metadata::uid);
        let kind = if found.is_symlink() {
            "link"
        } else {
            "pipe or device"
        };
        let why = match owners.into_iter().find(|uid| ![0, me].contains(uid)) {
            _ if is_listed && found.is_symlink() => "could lead out of the folder".to_owned(),
            Some(uid) => format!("would let user {uid} choose where the download goes"),
            None => return Ok(true),
        };
        let what = format!(
            "{} is a {kind}, which {why}; remove it",
            real(&self.path).display()
        );
        Err(io::Error::new(ErrorKind::PermissionDenied, what))
    }
}

/// `path` as the user knows it, if it lies in a [held](HeldPath) folder.
pub fn real(path: &Path) -> PathBuf {
    let resolved = || {
        let mut folders = path.ancestors().skip(1);
        let held = folders.find(|it| it.parent() == Some(Path::new(OWN_FILES)))?;
        Some(
            fs::read_link(held)
                .ok()?
                .join(path.strip_prefix(held).ok()?),
        )
    };
    resolved().unwrap_or_else(|| path.to_owned())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_later_link_changes_nothing() {
        let top = tempfile::tempdir().unwrap();
        let path = |name| top.path().canonicalize().unwrap().join(name);
        let mut destination = Destination::new(path("out/sub/file"), 2);
        let held = destination.hold().unwrap().unwrap();
        fs::rename(path("out/sub"), path("out/moved")).unwrap();
        symlink(top.path(), path("out/sub")).unwrap();
        fs::write(held.path(), "").unwrap();
        assert!(path("out/moved/file").exists() && !path("file").exists());

        let through_own = destination.hold().unwrap().unwrap();
        assert_eq!(real(through_own.path()), path("file"));
        destination.listed = 2;
        assert!(destination.hold().is_err());
    }
}

//! A host's files. Every path is the host's own; only this module knows where the host is mounted.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown};
use std::path::{Component, Path, PathBuf};
use std::process::Command;

use anyhow::anyhow;

use crate::finding::Finding;

/// The longest file that is read.
const MAX_FILE_BYTES: u64 = 16 << 20;
/// The kernel's limit on symlinks in one path.
const MAX_LINKS: u32 = 40;
/// Where programs are installed, in the order of systemd's `PATH`.
#[rustfmt::skip]
const PROGRAM_FOLDERS: [&str; 6] = [
    "/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin",
];

/// A program's major and minor version.
pub(crate) type Version = (u32, u32);

/// A view of a host's files.
#[derive(Clone, Debug)]
pub struct HostFiles {
    root: PathBuf,
    /// Tells the administrator of a change.
    pub(crate) note: fn(String),
    /// Contents to show instead of those on disk. `None` hides a file.
    pub(crate) overlay: BTreeMap<PathBuf, Option<String>>,
    /// Folders to hide while they show no files.
    pub(crate) hidden_if_empty: BTreeSet<PathBuf>,
}

impl HostFiles {
    /// The host whose folders are mounted under `root`, as it is on disk. `note` gets a line for each change.
    pub fn new(root: &Path, note: fn(String)) -> Self {
        Self {
            root: root.to_owned(),
            note,
            overlay: BTreeMap::new(),
            hidden_if_empty: BTreeSet::new(),
        }
    }

    /// Whether this process runs in the host's own root.
    pub(crate) fn is_local(&self) -> bool {
        self.root == Path::new("/")
    }

    /// Returns where this process finds `path`. Symlinks are followed, and cannot lead out of the root.
    pub(crate) fn locate(&self, path: impl AsRef<Path>) -> PathBuf {
        let mut resolved = PathBuf::new();
        self.follow(&mut resolved, path.as_ref(), &mut 0);
        self.root.join(resolved)
    }

    fn follow(&self, resolved: &mut PathBuf, path: &Path, links: &mut u32) {
        for part in path.components() {
            match part {
                Component::RootDir => resolved.clear(),
                Component::ParentDir => _ = resolved.pop(),
                Component::CurDir | Component::Prefix(_) => {}
                Component::Normal(name) => {
                    match fs::read_link(self.root.join(&*resolved).join(name)) {
                        Ok(target) if *links < MAX_LINKS => {
                            *links += 1;
                            self.follow(resolved, &target, links);
                        }
                        Ok(_) | Err(_) => resolved.push(name),
                    }
                }
            }
        }
    }

    /// Whether there is a file or folder at `path`.
    pub(crate) fn has(&self, path: impl AsRef<Path>) -> bool {
        let path = path.as_ref();
        match self.overlay.get(path) {
            Some(text) => text.is_some(),
            None if self.hidden_if_empty.contains(path) => !self.list(path, "").is_empty(),
            None => self.locate(path).exists(),
        }
    }

    /// Returns the sorted paths in `folder` that end with `suffix`.
    pub(crate) fn list(&self, folder: impl AsRef<Path>, suffix: &str) -> Vec<PathBuf> {
        let folder = folder.as_ref();
        let entries = fs::read_dir(self.locate(folder))
            .into_iter()
            .flatten()
            .flatten();
        let mut paths: BTreeSet<_> = entries
            .map(|entry| folder.join(entry.file_name()))
            .collect();
        paths.extend(
            self.overlay
                .keys()
                .filter(|path| path.parent() == Some(folder))
                .cloned(),
        );
        paths.retain(|path| file_name(path).ends_with(suffix) && self.has(path));
        paths.into_iter().collect()
    }

    /// Returns the users' home folders.
    pub(crate) fn homes(&self) -> Vec<PathBuf> {
        [vec!["/root".into()], self.list("/home", "")].concat()
    }

    /// Returns a file's exact content, if it exists.
    pub(crate) fn read(&self, path: &Path) -> Result<Option<String>, Finding> {
        match self.overlay.get(path) {
            Some(text) => Ok(text.clone()),
            None => self.read_from_disk(path),
        }
    }

    /// Like [`read`](Self::read), but ignores the overlay.
    pub(crate) fn read_from_disk(&self, path: &Path) -> Result<Option<String>, Finding> {
        let shown = path.display();
        match self.bytes(path).map(String::from_utf8) {
            Ok(Ok(text)) if !text.contains('\0') => Ok(Some(text)),
            Ok(_) => Err(Finding::new(
                format!("{shown} is in UTF-16 or another encoding than UTF-8"),
                "save it as UTF-8",
            )),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Finding::new(
                format!("cannot read {shown}: {error}"),
                remedy(&error),
            )),
        }
    }

    /// Returns as much of a file as can be read, for files that setup does not change.
    pub(crate) fn text(&self, path: impl AsRef<Path>) -> String {
        match self.overlay.get(path.as_ref()) {
            Some(text) => text.clone().unwrap_or_default(),
            None => {
                String::from_utf8_lossy(&self.bytes(path.as_ref()).unwrap_or_default()).into_owned()
            }
        }
    }

    fn bytes(&self, path: &Path) -> io::Result<Vec<u8>> {
        let path = self.locate(path);
        let found = fs::metadata(&path)?;
        if !found.is_file() || found.len() > MAX_FILE_BYTES {
            return Err(io::Error::other("it is too long or not a regular file"));
        }
        let mut bytes = Vec::new();
        File::open(path)?
            .take(MAX_FILE_BYTES)
            .read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Replaces a file atomically and keeps its owner and mode. A new file gets `mode`, whatever the umask.
    pub(crate) fn write(&self, path: &Path, text: &str, mode: u32) -> anyhow::Result<()> {
        let path = self.locate(path);
        let draft = path.with_extension("dfnode-draft");
        replace(&path, &draft, text, mode).map_err(|error| {
            let _ = fs::remove_file(&draft);
            anyhow!(
                "cannot write {}: {error}; {}",
                path.display(),
                remedy(&error)
            )
        })
    }

    /// Removes a file if it exists.
    pub(crate) fn remove(&self, path: &Path) -> anyhow::Result<()> {
        match fs::remove_file(self.locate(path)) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(anyhow!(
                "cannot remove {}: {error}; {}",
                path.display(),
                remedy(&error)
            )),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Finds an installed program by its name or absolute path.
    pub(crate) fn program(&self, name: &str) -> Option<PathBuf> {
        let variable = std::env::var_os("PATH")
            .filter(|_| self.is_local())
            .unwrap_or_default();
        std::env::split_paths(&variable)
            .filter(|folder| folder.is_absolute())
            .chain(PROGRAM_FOLDERS.map(PathBuf::from))
            .map(|folder| folder.join(name))
            .find(|path| self.has(path))
    }

    /// Asks an installed program for its version.
    pub(crate) fn version(&self, name: &str) -> Option<Version> {
        let output = Command::new(self.locate(self.program(name)?))
            .arg("--version")
            .output()
            .ok()?;
        String::from_utf8_lossy(&output.stdout)
            .split_whitespace()
            .find_map(parse_version)
    }
}

/// Parses a word such as `v1.7.24`.
pub(crate) fn parse_version(word: &str) -> Option<Version> {
    let mut numbers = word.trim_start_matches('v').split('.').map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

/// Returns the last part of a path, or nothing if it is not UTF-8.
pub(crate) fn file_name(path: &Path) -> &str {
    path.file_name()
        .and_then(|name| name.to_str())
        .unwrap_or_default()
}

fn replace(path: &Path, draft: &Path, text: &str, mut mode: u32) -> io::Result<()> {
    if let Some(folder) = path.parent() {
        // Rootless engines read these folders too.
        dfnode_base::folder::make(folder, 0o755)?;
    }
    let _ = fs::remove_file(draft);
    let mut file = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(draft)?;
    file.write_all(text.as_bytes())?;
    if let Ok(old) = fs::metadata(path) {
        mode = old.mode();
        // A container without capabilities may replace a file, but not give it away.
        let _ = fchown(&file, Some(old.uid()), Some(old.gid()));
    }
    file.set_permissions(Permissions::from_mode(mode))?;
    file.sync_all()?;
    fs::rename(draft, path)
}

fn remedy(error: &io::Error) -> &'static str {
    if error.kind() != ErrorKind::PermissionDenied {
        "correct that and run this again"
    } else if rustix::process::geteuid().is_root() {
        "even root is refused, so check the owner, and the policy of SELinux or AppArmor; under SELinux a pod needs the type spc_t"
    } else {
        "run this as root"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_is_not_told_to_become_root() {
        let advice = remedy(&ErrorKind::PermissionDenied.into());
        let is_root = rustix::process::geteuid().is_root();
        assert_eq!(advice.contains("run this as root"), !is_root);
    }
}

//! Follows the symlinks in an output's path, unless another user planted them in a shared folder.
//!
//! The kernel's `fs.protected_symlinks` does not suffice: it may be off, and it does not apply to reading a link.

use std::path::{Path, PathBuf};
use std::{fs, io};

use rustix::io::Errno;

use super::common::folder_of;
use super::overwrite_check;

/// The kernel's limit on symlinks in one path.
pub(in crate::get) const MAX_LINKS: u32 = 40;

/// Fails if `path` leads through a planted symlink, be it to a file or to a folder.
pub(in crate::get) fn check(path: &Path) -> io::Result<()> {
    let (mut paths, mut links) = (vec![path.to_owned()], 0);
    while let Some(path) = paths.pop() {
        // A trailing slash would hide a link.
        for link in path.components().as_path().ancestors() {
            let Some(target) = target_of(link)? else {
                continue;
            };
            links += 1;
            if links > MAX_LINKS {
                return Err(Errno::LOOP.into());
            }
            // This loop checks the links above `link`, so they must not count again.
            let folder = folder_of(link);
            let folder = fs::canonicalize(folder).unwrap_or_else(|_| folder.to_owned());
            paths.push(folder.join(target));
        }
    }
    Ok(())
}

/// Follows symlinks at `path` and returns the final target, which need not exist.
///
/// Each link is checked again, as it may have appeared since [`check`].
pub(in crate::get) fn resolve(path: &Path) -> io::Result<PathBuf> {
    let mut path = path.to_owned();
    for _ in 0..MAX_LINKS {
        let Some(target) = target_of(&path)? else {
            return Ok(path);
        };
        path = folder_of(&path).join(target);
    }
    Err(Errno::LOOP.into())
}

/// Returns `None` if there is no symlink at `link`, and fails if it is planted.
fn target_of(link: &Path) -> io::Result<Option<PathBuf>> {
    match fs::symlink_metadata(link) {
        Ok(found) if found.is_symlink() => {
            overwrite_check::check(link, &found)?;
            fs::read_link(link).map(Some)
        }
        Ok(_) | Err(_) => Ok(None),
    }
}

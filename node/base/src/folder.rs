//! Creates folders with an exact mode, regardless of the umask.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use crate::trusted_path;

/// Creates `folder` and its missing ancestors with `mode`. Existing folders are not changed.
///
/// # Errors
///
/// On I/O errors. Some of the folders may have been created.
pub fn make(folder: &Path, mode: u32) -> io::Result<()> {
    let above: Vec<_> = folder
        .ancestors()
        .take_while(|folder| !folder.as_os_str().is_empty() && !folder.is_dir())
        .collect();
    for missing in above.into_iter().rev() {
        match DirBuilder::new().create(missing) {
            Ok(()) => fs::set_permissions(missing, Permissions::from_mode(mode))?,
            // Another process created the folder first.
            Err(_) if missing.is_dir() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Like [`make`], but refuses a folder that another user may have planted. Use it for keys and settings.
///
/// # Errors
///
/// See [`make`] and [`trusted_path::check`].
pub fn make_trusted(folder: &Path, mode: u32) -> io::Result<()> {
    let whole = std::path::absolute(folder)?;
    if let Some(there) = whole.ancestors().find(|folder| folder.is_dir()) {
        trusted_path::check(there)?;
    }
    make(folder, mode)?;
    // Another user may have created the folder first.
    trusted_path::check(folder)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode_of(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o7777
    }

    #[test]
    fn only_new_folders_get_the_mode() {
        let root = tempfile::tempdir().unwrap();
        let there = root.path().join("there");
        fs::create_dir(&there).unwrap();
        fs::set_permissions(&there, Permissions::from_mode(0o700)).unwrap();
        let folder = there.join("a/b");
        // Every common umask clears bits of 0o777, so this shows that the umask is ignored.
        make(&folder, 0o777).unwrap();
        make(&folder, 0o711).unwrap();
        assert_eq!(mode_of(&there), 0o700);
        assert_eq!(mode_of(&there.join("a")), 0o777);
        assert_eq!(mode_of(&folder), 0o777);
    }

    #[test]
    fn a_file_in_the_way_is_an_error() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("a"), "").unwrap();
        assert!(make(&root.path().join("a/b"), 0o711).is_err());
        assert!(make(&root.path().join("a"), 0o711).is_err());
    }
}

//! Small files that only their owner can read.
//!
//! Writes are atomic, except for the in-place variants meant for a full disk.

#![expect(
    clippy::missing_errors_doc,
    reason = "all errors are those of the file system"
)]

use std::fs::{File, OpenOptions, Permissions};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use crate::{ambient, simulated, text_encoding, trusted_path};

/// Writes the content of a file.
pub type Content<'a> = &'a dyn Fn(&mut dyn Write) -> io::Result<()>;

/// Reads a file. More than `limit` bytes is an error, because dfnode cannot have written such a file.
pub fn read(path: &Path, limit: u64) -> io::Result<String> {
    String::from_utf8(text_encoding::read_bytes(File::open(path)?, limit)?)
        .map_err(text_encoding::invalid)
}

/// Reads a key from a trusted path. Also returns the permission bits for group and others.
pub fn read_key(path: &Path, limit: u64) -> io::Result<(String, u32)> {
    let file = trusted_path::open(path)?;
    let others_may = file.metadata()?.permissions().mode() & 0o077;
    Ok((text_encoding::read(file, limit)?, others_may))
}

/// Opens or creates a file for reading and writing, checks that its path is trusted, and sets mode 0600.
pub fn open(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false);
    let file = options.mode(0o600).open(path)?;
    trusted_path::check(path)?;
    // This may fail: some file systems have no modes, and the file may belong to another trusted user.
    let _ = file.set_permissions(Permissions::from_mode(0o600));
    Ok(file)
}

/// Creates `path` with mode 0600 unless it exists. Returns whether it was created.
pub fn create(path: &Path, bytes: &[u8]) -> io::Result<bool> {
    let draft = write_draft(path, bytes.len(), &|out| out.write_all(bytes))?;
    // Linking never replaces a file, so if two processes race, one wins and both read its file.
    let linked = std::fs::hard_link(&draft, path);
    let cleaned = std::fs::remove_file(&draft);
    match linked {
        Ok(()) => cleaned.and_then(|()| sync_folder(path)).map(|()| true),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
        Err(error) => Err(error),
    }
}

/// Atomically replaces `path` with a file of mode 0600.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace_with(path, bytes.len(), &|out| out.write_all(bytes))
}

/// Like [`replace`], for `length` bytes that need not all be in memory.
pub fn replace_with(path: &Path, length: usize, content: Content<'_>) -> io::Result<()> {
    let draft = write_draft(path, length, content)?;
    if let Err(error) = std::fs::rename(&draft, path) {
        // Report the rename error, not a cleanup error.
        let _ = std::fs::remove_file(&draft);
        return Err(error);
    }
    sync_folder(path)
}

/// Overwrites an existing file in place, which works on a full disk. A crash may leave a mix of old and new content.
pub fn overwrite(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(path)?;
    write_in_place(&file, bytes)?;
    file.sync_all()
}

/// Replaces the content of `file` without truncating first, so that no other process can take its space.
pub fn write_in_place(file: &File, bytes: &[u8]) -> io::Result<()> {
    file.write_all_at(bytes, 0)?;
    file.set_len(bytes.len() as u64)
}

fn write_draft(path: &Path, length: usize, content: Content<'_>) -> io::Result<PathBuf> {
    simulated::check_write(length)?;
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(format!(".{:016x}", ambient::seed()));
    let draft = path.with_file_name(name);
    let file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&draft)?;
    let mut out = BufWriter::new(&file);
    let written = content(&mut out).and_then(|()| out.flush());
    if let Err(error) = written.and_then(|()| file.sync_all()) {
        // Report the write error, not a cleanup error.
        let _ = std::fs::remove_file(&draft);
        return Err(error);
    }
    Ok(draft)
}

fn sync_folder(path: &Path) -> io::Result<()> {
    match path.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => File::open(folder)?.sync_all(),
        Some(_) | None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_created_once_and_private() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        assert!(create(&path, b"one").unwrap());
        assert!(!create(&path, b"two").unwrap());
        assert_eq!(read_key(&path, 10).unwrap(), ("one".to_owned(), 0));
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_replaced_file_leaves_no_draft() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("members");
        replace(&path, b"one").unwrap();
        replace(&path, b"two").unwrap();
        assert_eq!(read(&path, 10).unwrap(), "two");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn overwrite_replaces_the_content_in_place() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("generation");
        assert!(overwrite(&path, b"one").is_err());
        replace(&path, b"three").unwrap();
        let other = File::open(&path).unwrap();
        overwrite(&path, b"two").unwrap();
        assert_eq!(read(&path, 10).unwrap(), "two");
        assert_eq!(other.metadata().unwrap().len(), 3);
    }

    #[test]
    fn a_file_that_is_too_large_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        replace(&path, b"12345").unwrap();
        assert!(read(&path, 4).is_err());
        assert!(read(&path, 5).is_ok());
    }
}

//! Recognizes a file that an earlier download wrote, and that nobody has changed since.
//!
//! The nanoseconds of its time of modification are a hash of version, length and the seconds. So there is no record to
//! keep beside the files, and a copy that preserves times is recognized too. Where a file system keeps no nanoseconds,
//! files are written again.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use dfnode_tracker::{TaskId, VersionId};
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, UTIME_OMIT, utimensat};

/// Different URLs may have one version, because a date or a short entity tag names it.
fn nanoseconds(url: TaskId, version: VersionId, length: u64, seconds: i64) -> i64 {
    let hash =
        blake3::hash(format!("{url} {:?} {length} {seconds}", version.as_bytes()).as_bytes());
    let [a, b, c, d, ..] = *hash.as_bytes();
    i64::from(u32::from_le_bytes([a, b, c, d])) % 999_999_999 + 1
}

/// Whether `path` holds `version` of `url`.
pub fn has(path: &Path, url: TaskId, version: VersionId) -> bool {
    fs::metadata(path).is_ok_and(|found| {
        found.is_file()
            && found.mtime_nsec() == nanoseconds(url, version, found.len(), found.mtime())
    })
}

/// Marks `path` as `version` of `url`. A link is not followed.
///
/// # Errors
/// If its time cannot be set.
pub fn set(path: &Path, url: TaskId, version: VersionId) -> io::Result<()> {
    let found = fs::symlink_metadata(path)?;
    // Tools such as make object to a time in the future.
    let seconds = found.mtime() - 1;
    let times = Timestamps {
        last_access: Timespec {
            tv_sec: 0,
            tv_nsec: UTIME_OMIT,
        },
        last_modification: Timespec {
            tv_sec: seconds,
            tv_nsec: nanoseconds(url, version, found.len(), seconds),
        },
    };
    Ok(utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_difference_shows() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let [url, other_url] = [1, 2].map(|byte| TaskId::from_bytes([byte; 32]));
        let [version, other] = [1, 2].map(|byte| VersionId::from_bytes([byte; 32]));
        fs::write(&file, "one").unwrap();
        set(file.path(), url, version).unwrap();
        assert!(has(file.path(), url, version));
        assert!(!has(file.path(), url, other) && !has(file.path(), other_url, version));
        fs::write(&file, "two").unwrap();
        assert!(!has(file.path(), url, version));
    }
}

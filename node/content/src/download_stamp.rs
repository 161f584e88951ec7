//! Recognizes a file that an earlier download wrote, and that nobody has changed since.
//!
//! The nanoseconds of its time of modification are a hash of version, length and the seconds. So there is no record to
//! keep beside the files, and a copy that preserves times is recognized too. Where times are coarse, and for a file that
//! another program wrote, an extended attribute holds a hash of the same facts. A stamp only saves reading the file.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use dfnode_base::ambient;
use dfnode_tracker::{TaskId, VersionId};
use rustix::fs::{
    AtFlags, CWD, Timespec, Timestamps, UTIME_OMIT, XattrFlags, fsetxattr, futimens, getxattr,
    utimensat,
};

const ATTRIBUTE: &str = "user.dfnode.stamp";
/// A write after this long changes a file's time, even where that is coarse.
const COARSE_TICK: Duration = Duration::from_secs(2);
/// The same where it has fractions of a second.
const FINE_TICK: Duration = Duration::from_millis(20);

/// A hash of a [`Stamp`], and of a file's length and time.
pub type StampHash = [u8; 32];

/// Says that a file holds a version of a URL.
#[derive(Debug, Clone, Copy)]
pub struct Stamp {
    /// Tells the URL from others.
    pub url: TaskId,
    /// The version.
    pub version: VersionId,
}

impl Stamp {
    /// Whether the file at `path` has this stamp.
    pub fn is_on(&self, path: &Path) -> bool {
        let Some(found) = fs::metadata(path).ok().filter(Metadata::is_file) else {
            return false;
        };
        let mut mark = StampHash::default();
        found.mtime_nsec() == nanoseconds(self.url, self.version, found.len(), found.mtime())
            || getxattr(path, ATTRIBUTE, &mut mark[..]).is_ok() && mark == self.mark(&found)
    }

    /// Stamps a file that has just been written.
    ///
    /// # Errors
    /// If the file system cannot keep the stamp.
    pub fn put(&self, file: &File, has_fine_times: bool) -> io::Result<()> {
        let found = file.metadata()?;
        if has_fine_times {
            return Ok(futimens(file, &self.times(&found))?);
        }
        // Otherwise a write within the same tick would not show.
        file.set_modified(found.modified()? - COARSE_TICK)?;
        self.set_attribute(file, &file.metadata()?)
    }

    /// Stamps a file that has had the right digest since it was as in `found`. Its time stays if possible.
    ///
    /// # Errors
    /// If the file system cannot keep the stamp, or the file is not this user's to change.
    pub fn add(&self, file: &File, found: &Metadata) -> io::Result<()> {
        let is_coarse = found.mtime_nsec() == 0;
        let tick = if is_coarse { COARSE_TICK } else { FINE_TICK };
        let now = UNIX_EPOCH + Duration::from_millis(ambient::unix_millis());
        if found.modified()? > now - tick || self.mark(&file.metadata()?) != self.mark(found) {
            return Ok(());
        }
        match self.set_attribute(file, found) {
            // SMB counts in steps of 100 ns.
            Err(_) if found.mtime_nsec() % 100 != 0 => Ok(futimens(file, &self.times(found))?),
            outcome => outcome,
        }
    }

    /// The mark of a file that holds this version and is as in `found`.
    pub fn mark(&self, found: &Metadata) -> StampHash {
        let (url, version, length) = (self.url, self.version.as_bytes(), found.len());
        let (seconds, nanoseconds) = (found.mtime(), found.mtime_nsec());
        blake3::hash(format!("{url} {version:?} {length} {seconds} {nanoseconds}").as_bytes())
            .into()
    }

    fn set_attribute(&self, file: &File, found: &Metadata) -> io::Result<()> {
        let mark = self.mark(found);
        Ok(fsetxattr(file, ATTRIBUTE, &mark, XattrFlags::empty())?)
    }

    fn times(&self, found: &Metadata) -> Timestamps {
        // Tools such as make object to a time in the future.
        let seconds = found.mtime() - 1;
        Timestamps {
            last_access: Timespec {
                tv_sec: 0,
                tv_nsec: UTIME_OMIT,
            },
            last_modification: Timespec {
                tv_sec: seconds,
                tv_nsec: nanoseconds(self.url, self.version, found.len(), seconds),
            },
        }
    }
}

/// Different URLs may have one version, because a date or a short entity tag names it.
fn nanoseconds(url: TaskId, version: VersionId, length: u64, seconds: i64) -> i64 {
    let hash =
        blake3::hash(format!("{url} {:?} {length} {seconds}", version.as_bytes()).as_bytes());
    let [a, b, c, d, ..] = *hash.as_bytes();
    i64::from(u32::from_le_bytes([a, b, c, d])) % 999_999_999 + 1
}

/// Whether `path` holds `version` of `url`.
pub fn has(path: &Path, url: TaskId, version: VersionId) -> bool {
    Stamp { url, version }.is_on(path)
}

/// Marks `path` as `version` of `url`. A link is not followed.
///
/// # Errors
/// If its time cannot be set.
pub fn set(path: &Path, url: TaskId, version: VersionId) -> io::Result<()> {
    let times = Stamp { url, version }.times(&fs::symlink_metadata(path)?);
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

    #[test]
    fn an_attribute_serves_where_the_time_cannot() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let [stamp, other] = [1, 2].map(|byte| Stamp {
            url: TaskId::from_bytes([1; 32]),
            version: VersionId::from_bytes([byte; 32]),
        });
        let (path, found) = (file.path(), || file.as_file().metadata().unwrap());
        fs::write(path, "one").unwrap();
        if stamp.put(file.as_file(), false).is_err() {
            return dfnode_testkit::skip::skip_unless_ci("needs extended attributes");
        }
        assert!(stamp.is_on(path) && !other.is_on(path));

        let before = found();
        other.add(file.as_file(), &before).unwrap();
        assert!(other.is_on(path));
        assert_eq!(found().modified().unwrap(), before.modified().unwrap());

        fs::write(path, "two").unwrap();
        stamp.add(file.as_file(), &before).unwrap();
        assert!(!stamp.is_on(path) && !other.is_on(path));
    }
}

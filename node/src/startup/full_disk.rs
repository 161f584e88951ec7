//! Decides whether evicting cached files can help a node start on a full disk.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use dfnode_base::disk::is_full;
use dfnode_store::OpenError;
use dfnode_transport::identity::IdentityError;

use crate::control::ListenError;
use crate::startup::error::StartError;

/// The maximum number of files to evict at startup, because other programs may keep filling the disk. Eviction
/// continues after a file that frees no space, since an output may be a reflink of it.
pub(crate) const MAX_REMOVED_FILES: u32 = 32;

/// Whether `error` reports that the cache's file system is full.
pub(crate) fn can_cache_make_room(error: &StartError, cache: &Path) -> bool {
    let (path, source) = match error {
        StartError::Folder { path, source }
        | StartError::Identity(IdentityError::File { path, source })
        | StartError::Store(OpenError::Folder { path, source })
        | StartError::Control(ListenError::Io { path, source }) => (path, source),
        StartError::Identity(_)
        | StartError::Store(_)
        | StartError::Bind(_)
        | StartError::Source(_)
        | StartError::Status { .. } => return false,
    };
    let disks = disk_of(path).and_then(|disk| Ok((disk, disk_of(cache)?)));
    is_full(source.kind()) && disks.is_ok_and(|(full, caches)| full == caches)
}

/// Returns the device of `path`, or of its nearest existing ancestor.
fn disk_of(path: &Path) -> io::Result<u64> {
    match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            path.parent().map_or(Err(error), disk_of)
        }
        found => Ok(found?.dev()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn eviction_does_not_help_another_disk() {
        let folder = tempfile::tempdir().unwrap();
        let cache = folder.path().join("cache");
        let is_helped = |path: &Path, kind: io::ErrorKind| {
            let error = StartError::Folder {
                path: path.to_owned(),
                source: kind.into(),
            };
            can_cache_make_room(&error, &cache)
        };
        let key = folder.path().join("node.key");
        assert!(is_helped(&key, io::ErrorKind::StorageFull));
        assert!(is_helped(&key, io::ErrorKind::QuotaExceeded));
        assert!(!is_helped(&key, io::ErrorKind::PermissionDenied));
        let elsewhere = Path::new("/proc/self/node.key");
        assert!(!is_helped(elsewhere, io::ErrorKind::StorageFull));
    }
}

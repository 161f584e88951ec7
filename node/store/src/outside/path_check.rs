//! Decides whether a recorded path still leads to the file that a user gave to the store.
//!
//! The digests cannot decide that. A user could share a guess of a file that only the node may read, make the path lead
//! there, and learn from the next download whether the guess was right.
//!
//! After a restart, the file at a recorded path must have the same owner, and must not be on FUSE. It must also have
//! the same inode, or else, as after a restore, the same mode and time and no user's link in its path. Release 0.2.0
//! records only the path. That path must have no link, and must not lead to a private file that another user may have
//! moved there since.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

const READ_BY_OTHERS: u32 = 0o004;

/// What tells a file from others. The device is left out, because its number can change with each boot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Identity {
    owner: u64,
    inode: u64,
    mode: u64,
    /// The second of the last modification.
    modified: u64,
}

impl Identity {
    pub(super) fn of(file: &File) -> io::Result<Self> {
        let found = file.metadata()?;
        Ok(Self {
            owner: found.uid().into(),
            inode: found.ino(),
            mode: found.mode().into(),
            modified: found.mtime().cast_unsigned(),
        })
    }

    pub(super) fn encode(self) -> Vec<u8> {
        [self.owner, self.inode, self.mode, self.modified]
            .map(u64::to_le_bytes)
            .concat()
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let [owner, inode, mode, modified] =
            bytes.as_chunks().0.first_chunk()?.map(u64::from_le_bytes);
        Some(Self {
            owner,
            inode,
            mode,
            modified,
        })
    }

    /// Whether `found` at `path` is this file, or a copy such as a backup restores.
    pub(super) fn matches(self, found: Self, path: &Path) -> bool {
        let is_copy = || {
            (self.mode, self.modified) == (found.mode, found.modified)
                && !steps_to(path).any(|it| it.is_symlink() && !is_trusted(it.uid()))
        };
        self.owner == found.owner && (self.inode == found.inode || is_copy())
    }
}

/// Whether a user may have put another's private file at `path` since the record was `written`. This judges the records
/// of release 2059bc71, which have no identity.
pub(super) fn may_be_planted(found: &Metadata, path: &Path, written: &Metadata) -> bool {
    let is_newer =
        |it: &Metadata| (it.ctime(), it.ctime_nsec()) >= (written.mtime(), written.mtime_nsec());
    let mut steps: Vec<_> = steps_to(path).collect();
    let is_others = |it: &Metadata| it.uid() != found.uid() && !is_trusted(it.uid());
    // Another user who owns a folder on the path can rename or link anything below it. That updates the change time of
    // what was moved.
    steps.truncate(steps.iter().rposition(is_others).unwrap_or(0));
    steps
        .iter()
        .any(|it| it.mode() & READ_BY_OTHERS == 0 && is_newer(it))
}

/// The file at `path` and the folders above it.
fn steps_to(path: &Path) -> impl Iterator<Item = Metadata> {
    path.ancestors()
        .filter_map(|it| fs::symlink_metadata(it).ok())
}

fn is_trusted(uid: u32) -> bool {
    uid == 0 || uid == rustix::process::geteuid().as_raw()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_keeps_its_bytes() {
        let identity = Identity {
            owner: 1,
            inode: 2,
            mode: 3,
            modified: 4,
        };
        let bytes = "0100000000000000020000000000000003000000000000000400000000000000";
        assert_eq!(hex::encode(identity.encode()), bytes);
        assert_eq!(Identity::decode(&identity.encode()), Some(identity));
    }
}

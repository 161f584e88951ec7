//! Gives a held file a further name, so that a volume needs no second copy of it.
//!
//! The store therefore never reuses a file for another version.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use dfnode_tracker::{TaskId, VersionId};

use super::make_durable::is_whole;
use super::{AllowedContentLocation, HoldError};
use crate::Store;
use crate::entry::FileStamp;

/// The permission bits of all users but the owner.
const FOR_OTHERS: u32 = 0o077;

#[doc(hidden)]
impl Store {
    /// The free space beyond that which must stay free. Blocks briefly.
    pub fn usable_disk_bytes(&self) -> u64 {
        let floor = self.inner().config().free_floor_bytes;
        self.inner().free_bytes().saturating_sub(floor)
    }

    /// An upper bound on the bytes that a hold can keep, even if the cache has them already. Blocks briefly.
    pub fn most_bytes(&self) -> u64 {
        let space = self.inner().space(self.inner().free_bytes());
        space.most_bytes().max(self.stats().used_bytes)
    }

    /// Verifies the cache's own copy of a version, adds the bits of `mode` to it, and makes `path` a hard link to it. The
    /// link keeps that version, because any other gets a new file. Blocking.
    ///
    /// Users must reach `path` only through a read-only file system.
    ///
    /// # Errors
    /// If the cache lacks some of that version, or `path` cannot be made.
    pub fn link(
        &self,
        (task, version): (TaskId, VersionId),
        mode: u32,
        path: &Path,
    ) -> Result<(), HoldError> {
        let inner = self.inner();
        let entry = inner.entry(task).filter(|it| it.meta().version == version);
        let entry = entry.ok_or(HoldError::Missing(task))?;
        let link = || {
            inner.drop_damaged(&entry)?;
            if !is_whole(&entry, AllowedContentLocation::OwnCopy) {
                return Err(HoldError::Missing(task));
            }
            // Only the folder's mode keeps the host's users from a linked file.
            let of_folder = fs::metadata(&inner.folder)?.permissions().mode();
            if of_folder & FOR_OTHERS != 0 {
                let closed = Permissions::from_mode(of_folder & !FOR_OTHERS);
                fs::set_permissions(&inner.folder, closed)?;
            }
            let file = entry.file()?;
            let before = file.metadata()?;
            if let Some(length) = entry.meta().layout.length().filter(|it| *it < before.len()) {
                // No block's digest covers bytes that somebody has appended.
                file.set_len(length)?;
            }
            file.set_permissions(Permissions::from_mode(before.permissions().mode() | mode))?;
            fs::hard_link(&entry.path, path)?;
            entry.restamp(FileStamp::from(&before), FileStamp::of(&file)?);
            Ok(())
        };
        let linked = link();
        entry.close_idle();
        linked
    }
}

//! Decides whether a file of a folder or list must be written.
//!
//! With `--source-only` every file is written again, except those whose digest a hub lists.

use std::path::PathBuf;

use dfnode_content::stamp;
use dfnode_source::Entry;
use dfnode_tracker::{TaskId, VersionId};

use super::session::Attempt;

/// How a file of a folder or list is recognized, so that it is written only if it has changed.
#[derive(Debug)]
pub(super) struct Keep {
    pub(super) path: PathBuf,
    /// Tells its URL from others.
    pub(super) name: TaskId,
    /// Whether one byte is asked for, to learn the version and whether the source confirms it.
    pub(super) is_probing: bool,
    /// The version that the listing names. The request accepts any cached version, so a version that differs from this
    /// one must be validated.
    pub(super) expected: Option<VersionId>,
    /// The name of the content, if the URL can have no other.
    pub(super) pinned: Option<VersionId>,
    /// Whether the file at `path` is wrong, whatever its stamp says.
    pub(super) is_wrong: bool,
    /// The entry of the listing, if this process must compare its length.
    pub(super) entry: Option<Entry>,
}

impl Keep {
    /// What to stamp the output with, given the version that the node has `found`. `None` if it is unchanged.
    pub(super) fn version_to_write(
        &mut self,
        found: VersionId,
    ) -> Result<Option<VersionId>, Attempt> {
        if self.expected.take_if(|it| *it != found).is_some() {
            self.is_probing = self.path.is_file();
            return Err(Attempt::Outdated);
        }
        let version = self.pinned.unwrap_or(found);
        if !self.is_wrong && stamp::has(&self.path, self.name, version) {
            Ok(None)
        } else if std::mem::take(&mut self.is_probing) {
            Err(Attempt::Differs)
        } else {
            Ok(Some(version))
        }
    }
}

//! Decides whether a file must be written, once the node has named its version.
//!
//! With `--source-only` every file is written again, except those whose digest a hub lists.

use std::fs;

use dfnode_content::download_stamp::{Stamp, StampHash};
use dfnode_content::safe_output_path::Destination;
use dfnode_source::Entry;
use dfnode_tracker::{TaskId, VersionId};

use super::up_to_date::may_keep;
use crate::get::session::AttemptFailure;

/// How a file is recognized, so that it is written only if it has changed.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(in crate::get) struct UpToDateCheck {
    pub(in crate::get) destination: Destination,
    /// Tells its URL from others.
    pub(in crate::get) name: TaskId,
    /// Whether it has a stamp. A single file keeps its true time instead, which programs such as make rely on.
    pub(in crate::get) is_stamped: bool,
    /// What the command before this one has written, if this one has waited for it.
    pub(in crate::get) handed: Option<StampHash>,
    /// Whether only the node can tell the version.
    pub(in crate::get) needs_probe: bool,
    /// Whether one byte is asked for, to learn the version and whether the source confirms it.
    pub(in crate::get) is_probing: bool,
    /// The version that the listing names. The request accepts any cached version, so a version that differs from this
    /// one must be validated.
    pub(in crate::get) expected: Option<VersionId>,
    /// The name of the content, if the URL can have no other.
    pub(in crate::get) pinned: Option<VersionId>,
    /// Whether the file is wrong, whatever its stamp says.
    pub(in crate::get) is_wrong: bool,
    /// The entry of the listing, if this process must compare its length.
    pub(in crate::get) entry: Option<Entry>,
    /// What the file holds in the end.
    pub(in crate::get) stamp: Option<Stamp>,
}

impl UpToDateCheck {
    /// For a file of which no listing says anything.
    pub(in crate::get) const fn new(
        destination: Destination,
        name: TaskId,
        is_wrong: bool,
    ) -> Self {
        Self {
            destination,
            name,
            is_stamped: false,
            handed: None,
            needs_probe: true,
            is_probing: false,
            expected: None,
            pinned: None,
            is_wrong,
            entry: None,
            stamp: None,
        }
    }

    /// Prepares the download, now that it is this command's turn.
    pub(in crate::get) fn begin(&mut self, handed: Option<StampHash>) {
        self.handed = handed;
        self.is_probing = self.needs_probe
            && !self.is_wrong
            && (self.is_stamped || handed.is_some())
            && fs::metadata(&self.destination.path)
                // A store refuses the range of an empty object.
                .is_ok_and(|it| it.is_file() && (self.is_stamped || it.len() > 0));
    }

    /// Whether the file holds the version that the node has `found`.
    pub(in crate::get) fn holds(&mut self, found: VersionId) -> Result<bool, AttemptFailure> {
        let path = &self.destination.path;
        if self.expected.take_if(|it| *it != found).is_some() {
            return Err(AttemptFailure::Outdated);
        }
        let stamp = Stamp {
            url: self.name,
            version: self.pinned.unwrap_or(found),
        };
        self.stamp = Some(stamp);
        let is_handed = || self.handed.is_some() && self.handed == self.mark();
        if !self.is_wrong
            && (self.is_stamped && stamp.is_on(path) || is_handed())
            && may_keep(&self.destination)
        {
            Ok(true)
        } else if std::mem::take(&mut self.is_probing) {
            Err(AttemptFailure::Differs)
        } else {
            Ok(false)
        }
    }

    pub(in crate::get) fn stamp_to_put(&self) -> Option<Stamp> {
        self.stamp.filter(|_| self.is_stamped)
    }

    /// The mark of the file, if it holds the node's version.
    pub(in crate::get) fn mark(&self) -> Option<StampHash> {
        Some(
            self.stamp?
                .mark(&fs::metadata(&self.destination.path).ok()?),
        )
    }
}

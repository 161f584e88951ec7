//! The draft of an interrupted download, in which the next one may go on.
//!
//! Only the node knows which of its bytes are right. The draft is therefore used only if the node has verified it, and it
//! must stay untouched from then until the node gets it for writing.

use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use dfnode_node::get::Started;
use dfnode_store::outside::is_local;
use rustix::fs::{Mode, OFlags, open};

use super::hidden_temp_files::{self, HiddenName};
use super::lock::MAX_UNLOCKED_BYTES;

/// An open draft with a hidden name. Dropping it removes the file.
#[derive(Debug)]
pub(in crate::get) struct InterruptedDraft {
    pub(super) file: File,
    pub(super) name: HiddenName,
}

impl InterruptedDraft {
    /// Takes over a draft that a killed writer of `output` has left, if it is this user's own. On a network file system
    /// that writer could still be alive. So could that of a small draft, who needs no lock.
    pub(super) fn claim(draft: &Path, output: &Path) -> Option<Self> {
        let flags = OFlags::RDWR | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = File::from(open(draft, flags, Mode::empty()).ok()?);
        let found = file.metadata().ok()?;
        let is_own = found.uid() == rustix::process::geteuid().as_raw() && found.nlink() == 1;
        if !is_own || !found.is_file() || found.len() <= MAX_UNLOCKED_BYTES || !is_local(&file) {
            return None;
        }
        // Its earlier name goes with the other drafts.
        let name = hidden_temp_files::name(&file, output).ok()?;
        Some(Self { file, name })
    }

    pub(in crate::get) fn path(&self) -> Option<&Path> {
        self.name.path()
    }

    /// Whether it can become all of the content that has `started`.
    pub(super) fn suits(&self, started: &Started) -> bool {
        let lengths = self.file.metadata().ok().zip(started.length);
        !started.file.is_pipe() && lengths.is_some_and(|(found, whole)| found.len() <= whole)
    }
}

//! Holds: who keeps which content, and why.
//!
//! The store reads them before it evicts anything, so they count in every process that opens it. It never ends one by
//! itself. A hold only keeps what is there; `secure.rs` makes sure that the content itself is on the disk.

mod changes;
mod file;
mod links;
pub(crate) mod recovery;
mod secure;
pub(crate) mod unsaved;

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dfnode_base::disk::is_full;
use dfnode_tracker::TaskId;

/// The id of the hold that the store makes when it cannot know what was promised. A daemon ends it once it has put the
/// holds that its record demands.
pub const UNCLAIMED: &str = "unclaimed";

/// A promise to keep some content.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hold {
    /// Its name: up to 100 lowercase letters, digits and hyphens.
    pub id: String,
    /// Why the content is kept.
    pub kind: HoldKind,
    /// The user for whom it is kept.
    pub owner: u32,
    /// Up to 1 MiB that only the holder understands.
    pub payload: Vec<u8>,
    /// The content, which need not be in the store yet. The store lists it in order. A task stands for whichever version
    /// is current, and a [`version_id`](crate::version_id) keeps that version when another takes its place.
    pub tasks: Arc<[TaskId]>,
}

/// Why content is kept. The discriminants are stored on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HoldKind {
    /// [`UNCLAIMED`], or a kind that only a newer release knows.
    Unknown = 0,
    /// An operator has pinned it.
    Pin = 1,
    /// A user has shared it.
    Share = 2,
    /// A pod has it as a volume.
    Volume = 3,
}

/// Where held content may lie. A caller's output never counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keeping {
    /// Only in the cache.
    OwnCopy,
    /// In a referenced file too.
    MayRefer,
}

/// Why a promise cannot be made. Earlier holds and their content are unchanged.
#[derive(Debug, thiserror::Error)]
pub enum HoldError {
    /// The disk or the quota is exhausted.
    #[error("the cache or its disk has no space left")]
    NoRoom,
    /// The store lacks some of this task, which must be copied again.
    #[error("a file is missing from the cache, or has changed")]
    Missing(TaskId),
    /// The disk fails, or the hold exceeds a limit.
    #[error("cannot write to the cache: {0}")]
    Io(io::Error),
}

impl From<io::Error> for HoldError {
    fn from(error: io::Error) -> Self {
        if is_full(error.kind()) {
            Self::NoRoom
        } else {
            Self::Io(error)
        }
    }
}

/// The holds of a store.
#[derive(Default)]
pub(crate) struct Ledger {
    /// Locked first, and for the whole of a change on disk.
    changing: Mutex<()>,
    /// No other lock is taken while this one is held.
    saved: Mutex<BTreeMap<String, Hold>>,
}

impl Ledger {
    fn changing(&self) -> MutexGuard<'_, ()> {
        self.changing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn saved(&self) -> MutexGuard<'_, BTreeMap<String, Hold>> {
        self.saved.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The saved holds of one kind.
    pub(crate) fn of_kind(&self, kind: HoldKind) -> Vec<Hold> {
        let saved = self.saved();
        saved
            .values()
            .filter(|it| it.kind == kind)
            .cloned()
            .collect()
    }

    /// Sorts `tasks`. Holds of the same content share one list.
    fn list_of(&self, tasks: &[TaskId]) -> Arc<[TaskId]> {
        let mut tasks = tasks.to_vec();
        tasks.sort_unstable();
        tasks.dedup();
        let saved = self.saved();
        let same = saved.values().find(|it| *it.tasks == *tasks);
        same.map_or_else(|| tasks.into(), |it| Arc::clone(&it.tasks))
    }
}

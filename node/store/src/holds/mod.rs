//! Holds: who keeps which content, and why.
//!
//! The store reads them before it evicts anything, so they count in every process that opens it. It never ends one by
//! itself. A hold only keeps what is there; `make_durable.rs` makes sure that the content itself is on the disk.
//!
//! A task stays until its last hold has ended. It is closed and compacted like any idle file, and holds of the same tasks
//! share one list in memory.
//!
//! | event | a held task |
//! |---|---|
//! | the quota shrinks, `--cache-ttl` passes, the disk fills, or somebody runs `rm` | stays |
//! | the source has a newer version | stays held under its version id, where every host can fetch it |
//! | the newer version is whole on this host | stays if it belongs to a pinned folder with an exact listing; any other pin secures the newer version, and then saves a hold that names it |
//! | the source has other content for the headers that a user gave to `get` | is unchanged if it is public, and that user gets a private task |
//! | the newer version is private | stays held, if it is public |
//! | somebody deletes or shortens its file in the cache's folder | is copied again within 30 s, if its job has at most 1,000 files; otherwise when it is read |
//! | its bytes change in any other way | is copied again when it is read, or before the host acknowledges another job that needs it |
//! | the source refuses a caller without credentials | stays, and that version is private on this host from then on; a coordinator that is newer than 0.2.0 then calls it private too |
//! | the source refuses only a request with the caller's own headers | is unchanged |
//! | a caller expects another digest | is unchanged |
//! | the index is damaged | is restored from the spare index |
//! | both indexes are damaged | keeps its file, but is not served until it is copied or shared again |
//! | its referenced file cannot be opened at a start | is not served, and the next start tries again |

mod changes;
mod file;
mod hard_links;
pub(crate) mod in_memory;
mod make_durable;
pub(crate) mod recovery;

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
pub enum AllowedContentLocation {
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
pub(crate) struct HoldTable {
    /// Locked first, and for the whole of a change on disk.
    changing: Mutex<()>,
    /// No other lock is taken while this one is held.
    saved: Mutex<BTreeMap<String, Hold>>,
}

impl HoldTable {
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

    /// Sorts `tasks`. Holds of the same content share one list, which is the holder's own if that is sorted.
    fn list_of(&self, mut tasks: Arc<[TaskId]>) -> Arc<[TaskId]> {
        if !tasks.is_sorted_by(|one, next| one < next) {
            let mut sorted = tasks.to_vec();
            sorted.sort_unstable();
            sorted.dedup();
            tasks = sorted.into();
        }
        let saved = self.saved();
        let same = saved.values().find(|it| it.tasks == tasks);
        same.map_or(tasks, |it| Arc::clone(&it.tasks))
    }
}

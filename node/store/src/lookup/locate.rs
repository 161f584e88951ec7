//! Says where the bytes of a file lie: in its own task, aside, or in a pack.

use std::ops::Range;

use dfnode_tracker::{TaskId, VersionId};

use crate::packs::InPack;
use crate::{Store, TaskSummary, version_id};

/// A whole version of a file.
#[derive(Debug, Clone)]
pub struct LocatedVersion {
    /// The version.
    pub version: VersionId,
    /// When the source last named it, by the [store's clock](Store::clock).
    pub validated_at_ms: u64,
    /// What kind of place it has.
    pub location: LocationKind,
    /// The task that has its bytes.
    pub holder: TaskId,
    /// Its bytes in that task.
    pub range: Range<u64>,
}

/// The kinds of places of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LocationKind {
    /// Its own task.
    Own,
    /// The task of its [version](version_id), because another version has taken its place.
    Aside,
    /// A pack that stands for it.
    InPack,
}

impl LocatedVersion {
    /// The pack that has it, unless it is a task of its own.
    pub fn pack(&self) -> Option<TaskId> {
        (self.location == LocationKind::InPack).then_some(self.holder)
    }

    fn of_task(stored: &TaskSummary, location: LocationKind) -> Option<Self> {
        let length = stored.meta.layout.length().filter(|_| stored.is_whole())?;
        Some(Self {
            version: stored.meta.version,
            validated_at_ms: stored.about.validated_at_ms,
            location,
            holder: stored.task,
            range: 0..length,
        })
    }

    fn of_pack(found: &InPack) -> Self {
        Self {
            version: found.row().version(),
            validated_at_ms: found.table.listed_at_ms,
            location: LocationKind::InPack,
            holder: found.pack,
            range: found.range(),
        }
    }
}

#[doc(hidden)]
impl Store {
    /// Finds all of a file in this `version`, or else in the one that the source has named last. Of equal copies it
    /// prefers a task to a pack. It blocks briefly if a pack has the file.
    pub fn locate(&self, file: TaskId, version: Option<VersionId>) -> Option<LocatedVersion> {
        let as_task = |id, location| LocatedVersion::of_task(&self.summary(id)?, location);
        let in_pack = || {
            self.find_in_pack(file)
                .as_ref()
                .map(LocatedVersion::of_pack)
        };
        let own = as_task(file, LocationKind::Own);
        if let Some(version) = version {
            let is_it = |it: &LocatedVersion| it.version == version;
            return own
                .filter(is_it)
                .or_else(|| as_task(version_id(file, version), LocationKind::Aside).filter(is_it))
                .or_else(|| in_pack().filter(is_it));
        }
        let age = |it: &LocatedVersion| self.clock().age_of(it.validated_at_ms);
        let replaces_own = |packed: &LocatedVersion| {
            own.as_ref()
                .is_none_or(|own| own.version != packed.version && age(packed) <= age(own))
        };
        in_pack().filter(replaces_own).or(own)
    }

    /// The versions that [`Self::locate`] can give for a file without being asked for one, now or once they are whole.
    pub fn cached_versions(&self, file: TaskId) -> impl Iterator<Item = VersionId> + use<> {
        let own = self.summary(file).map(|it| it.meta.version);
        let in_pack = self.find_in_pack(file).map(|it| it.row().version());
        own.into_iter().chain(in_pack)
    }

    /// The files for which a task stands. That is only itself, unless it is a pack.
    pub fn files_in(&self, task: TaskId) -> Vec<TaskId> {
        self.files_of_pack(task).unwrap_or_else(|| vec![task])
    }
}

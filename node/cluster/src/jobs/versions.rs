//! Says which version of each file this host keeps for a job, and under which ids.

use std::collections::{BTreeMap, BTreeSet};

use dfnode_node::internal_api::ReplicaName;
use dfnode_node::store::{Store, TaskSummary, version_id};
use dfnode_source::share::DigestAddress;
use dfnode_tracker::{TaskId, VersionId};

use crate::entries::job::{AllJobs, File, Job};

/// How much of a file this host has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HeldAmount {
    All,
    Bytes(u64),
    /// Only another version.
    Other,
}

/// Where this host differs from a job's list.
#[derive(Debug, Clone, Default)]
pub(super) struct VersionOverrides {
    /// The versions that it keeps in the place of listed ones.
    moved: BTreeMap<(TaskId, VersionId), VersionId>,
    /// The empty files that no member offers.
    pub(super) empty: BTreeSet<TaskId>,
}

/// Whether a file is named by its URL, so that its content can change.
pub(super) fn can_change(file: &File) -> bool {
    matches!(file.name, ReplicaName::Task(_))
        && file.task != TaskId::of_authority(file.version)
        && file.url.parse::<DigestAddress>().is_err()
}

/// The id by which a file takes room. Pins keep different versions of a store's file side by side.
pub(super) fn room_id(file: &File) -> TaskId {
    let scheme = file.url.split_once("://").map(|it| it.0);
    if scheme.is_some_and(|it| !["http", "https"].contains(&it)) && can_change(file) {
        version_id(file.task, file.version)
    } else {
        file.task
    }
}

/// Whether a newer version may take the place of the listed one. The versions in an exact listing belong together.
pub(super) fn follows(job: &Job, file: &File) -> bool {
    let path = file.url.split(['?', '#']).next();
    let is_named = |name: &String| name.split('?').next() == path;
    let keeps_listed = job.feed.keeps_versions && job.feed.has_exact_listing;
    !keeps_listed || !can_change(file) || job.spec.names.iter().any(is_named)
}

/// The ids under which this host may have what pins keep, on any host.
pub(crate) fn pinned_ids(store: &Store, all: &AllJobs) -> BTreeSet<TaskId> {
    let mut ids = BTreeSet::new();
    for job in all.values() {
        if !job.spec.is_pin || job.spec.share.is_some() || !job.is_active() {
            continue;
        }
        for file in &job.files {
            let aside = version_id(file.task, file.version);
            ids.insert(aside);
            // A held version that is not aside is in its task. That saves unpacking the task's entry.
            if follows(job, file)
                || store.is_held(aside) && !store.has_any(aside)
                || store
                    .summary(file.task)
                    .is_some_and(|it| it.meta.version == file.version)
            {
                ids.insert(file.task);
            }
        }
    }
    ids
}

impl VersionOverrides {
    /// Reads them from the sorted ids of the job's hold.
    pub(super) fn of_hold(store: &Store, job: &Job, ids: &[TaskId]) -> Self {
        let mut versions = Self::default();
        for file in job.files.iter().filter(|file| can_change(file)) {
            let is_held = |version| ids.binary_search(&version_id(file.task, version)).is_ok();
            if !is_held(file.version) {
                let whole = store.whole_versions(file.task);
                let mut kept = whole.iter().find(|it| is_held(it.meta.version));
                if kept.is_none() && !job.feed.keeps_versions {
                    // A hold of release 0.3.0 names only the task, whose version may have followed the source.
                    kept = whole
                        .iter()
                        .find(|it| it.about.validated_at_ms >= job.spec.created);
                }
                if let Some(stored) = kept {
                    versions.set(file, stored.meta.version);
                }
            }
        }
        versions
    }

    pub(super) fn of(&self, file: &File) -> VersionId {
        let moved = self.moved.get(&(file.task, file.version));
        moved.copied().unwrap_or(file.version)
    }

    pub(super) fn set(&mut self, file: &File, version: VersionId) {
        self.moved.insert((file.task, file.version), version);
    }

    /// The id under which the version lies, or will arrive.
    pub(super) fn place(&self, store: &Store, file: &File) -> TaskId {
        let version = self.of(file);
        let aside = version_id(file.task, version);
        if store.has_any(aside) {
            store.find_version(file.task, version).unwrap_or(aside)
        } else {
            file.task
        }
    }

    /// Whether the cache has the job's version of `file`, alone or in a pack.
    pub(super) fn is_anywhere(&self, store: &Store, file: &File) -> bool {
        store.locate(file.task, Some(self.of(file))).is_some()
    }

    pub(super) fn held(&self, store: &Store, job: &Job, file: &File) -> HeldAmount {
        // Every node can make an empty share by itself, and any other empty file may have no holder to copy it from.
        if file.length == 0
            && (self.empty.contains(&file.task) || file.url.parse::<DigestAddress>().is_ok())
        {
            return HeldAmount::All;
        }
        // A hold keeps only tasks, so a pack will do only for a preheat.
        if !job.spec.is_pin && self.is_anywhere(store, file) {
            return HeldAmount::All;
        }
        match store.summary(self.place(store, file)) {
            None => HeldAmount::Bytes(0),
            Some(stored) if stored.meta.version != self.of(file) && can_change(file) => {
                HeldAmount::Other
            }
            Some(stored) if stored.is_whole() => HeldAmount::All,
            Some(stored) => HeldAmount::Bytes(stored.bytes.min(file.length)),
        }
    }

    /// The whole version that has taken the place of the kept one. A private version may be only what the source shows
    /// to one login, and so replaces no public one.
    pub(super) fn successor(&self, store: &Store, file: &File) -> Option<VersionId> {
        let kept = store.summary(version_id(file.task, self.of(file)))?;
        let next = store.summary(file.task)?;
        let age = |it: &TaskSummary| store.clock().age_of(it.about.validated_at_ms);
        let is_fit = next.is_whole() && (next.meta.public || !kept.meta.public);
        (is_fit && age(&next) <= age(&kept)).then_some(next.meta.version)
    }

    /// The sorted ids that the job's hold must have.
    pub(super) fn ids(&self, store: &Store, job: &Job) -> Vec<TaskId> {
        let mut ids = Vec::with_capacity(2 * job.files.len());
        for file in &job.files {
            if can_change(file) {
                ids.push(version_id(file.task, self.of(file)));
            }
            // The newer version of a folder's file is an ordinary cached file.
            if self.place(store, file) == file.task || follows(job, file) {
                ids.push(file.task);
            }
        }
        ids.sort_unstable();
        ids.dedup();
        ids
    }
}

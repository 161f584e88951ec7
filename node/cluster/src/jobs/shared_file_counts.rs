//! Counts a shared folder by its users' files, and not by the parts in which they travel.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use dfnode_node::internal_api::FileCountCorrector;
use dfnode_source::shared_image_names::shown;
use dfnode_tracker::TaskId;

use super::{Jobs, share_lookup};

/// What a host has of the versions of one shared folder.
#[derive(Debug)]
pub(crate) struct CachedSharedFolder {
    /// The files of its newest version that is whole here.
    pub(crate) files: usize,
    /// The cached parts of all its versions.
    pub(crate) parts: BTreeSet<TaskId>,
}

/// The shared folders with a version whose every part `is_cached`, by their names. An image's parts are its files.
pub(crate) fn cached(
    jobs: &Jobs,
    is_cached: impl Fn(TaskId) -> bool,
) -> BTreeMap<String, CachedSharedFolder> {
    let mut folders = BTreeMap::<_, (Option<usize>, BTreeSet<_>)>::new();
    for (job, share) in share_lookup::all(jobs) {
        let name = job.spec.names.first();
        let Some(name) = name.filter(|_| share.address.is_folder && !share.is_image()) else {
            continue;
        };
        let tasks = job.files.iter().map(|it| it.task);
        let here: Vec<_> = tasks.filter(|it| is_cached(*it)).collect();
        let (files, parts) = folders.entry(shown(name)).or_default();
        if !here.is_empty() && here.len() == job.files.len() {
            files.get_or_insert(share.files);
        }
        parts.extend(here);
    }
    let whole = |(name, (files, parts)): (_, (Option<_>, _))| {
        Some((
            name,
            CachedSharedFolder {
                files: files?,
                parts,
            },
        ))
    };
    folders.into_iter().filter_map(whole).collect()
}

#[derive(Debug)]
struct SharedFileCounts(Weak<Jobs>);

impl FileCountCorrector for SharedFileCounts {
    fn correct(&self, counted: u64) -> u64 {
        let Some(jobs) = self.0.upgrade() else {
            return counted;
        };
        let Some(store) = jobs.cx.node.hooks().store() else {
            return counted;
        };
        let folders = cached(&jobs, |task| store.has_all(task));
        // One folder may have several names.
        let distinct: BTreeMap<_, _> = folders.values().map(|it| (&it.parts, it.files)).collect();
        let parts: BTreeSet<_> = distinct.keys().copied().flatten().collect();
        let files: u64 = distinct
            .values()
            .fold(0, |sum, it| sum.saturating_add(*it as u64));
        counted
            .saturating_sub(parts.len() as u64)
            .saturating_add(files)
    }
}

pub(super) fn start(jobs: &Arc<Jobs>) {
    let counts = SharedFileCounts(Arc::downgrade(jobs));
    jobs.cx.node.hooks().set_file_counts(Box::new(counts));
}

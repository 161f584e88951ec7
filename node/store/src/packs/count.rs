//! Counts the cache's files, without reading the table of a pack.

use std::collections::{BTreeMap, BTreeSet};

use dfnode_tracker::TaskId;

use super::{NUMBER_MASK, fingerprint};
use crate::Store;

/// The count locks the catalog for this many tasks at a time.
const TASKS_PER_STEP: usize = 1024;

impl Store {
    /// The number of files of which the cache has something, alone or in packs. `None` if it has no pack, so that each
    /// task is one file. Blocking.
    #[doc(hidden)]
    pub fn count_files_with_packs(&self) -> Option<u64> {
        let packs: BTreeSet<_> = self.cached_packs().into_iter().collect();
        packs.first()?;
        // A file that moves into or out of its pack meanwhile still counts once.
        let packed = self.packed_files();
        let is_further =
            |it: &&TaskId| !packs.contains(it) && packed.binary_search(&fingerprint(**it)).is_err();
        let (mut count, mut last) = (packed.len(), None);
        loop {
            let catalog = self.inner().catalog();
            let step = catalog.after(last).take(TASKS_PER_STEP);
            let step: Vec<_> = step.map(|(task, _)| task).collect();
            drop(catalog);
            count += step.iter().filter(is_further).count();
            last = step.last().copied();
            if step.len() < TASKS_PER_STEP {
                return Some(count as u64);
            }
        }
    }

    /// The sorted fingerprints of the files for which a whole pack stands.
    fn packed_files(&self) -> Vec<u64> {
        let state = self.packs();
        let whole = state.packs.iter().filter(|(_, it)| self.has_all(it.pack));
        let unpacked: BTreeMap<_, BTreeSet<_>> = whole
            .map(|(number, it)| (*number, it.unpacked.values().collect()))
            .collect();
        let standing = state.index.iter().filter_map(|entry| {
            let file = entry & !NUMBER_MASK;
            (!unpacked.get(&(entry & NUMBER_MASK))?.contains(&file)).then_some(file)
        });
        let mut files: Vec<_> = standing.collect();
        files.dedup();
        files
    }
}

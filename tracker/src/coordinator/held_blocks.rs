//! Sums up what the registrants of a task have.

use std::ops::Range;

use super::CoordinatorTables;
use crate::file::block_set::BlockSet;
use crate::file::ids::TaskId;

impl CoordinatorTables {
    /// The ranges of bytes that registrants hold. `None` if one of them is fetching the whole file, or they lack at most
    /// an eighth, so that it is worth completing.
    pub(crate) fn held_parts(&self, task: &TaskId) -> Option<Vec<Range<u64>>> {
        let (table, mut held) = (self.tables.get(task), BlockSet::new());
        for known in table.iter().flat_map(|table| table.registrants.values()) {
            if known.wants && known.wants_all() {
                return None;
            }
            held.unite(known.holds());
        }
        let Some(meta) = table.and_then(|table| table.leases.meta.as_ref()) else {
            return Some(Vec::new());
        };
        let blocks = meta.layout.blocks()?;
        let bytes = |run: &Range<u32>| meta.layout.range_of_run(run);
        (held.len() < blocks - blocks / 8).then(|| held.runs().iter().map(bytes).collect())
    }
}

//! Lists the tasks.

use std::collections::BTreeSet;

use dfnode_api::get::TaskView;
use dfnode_api::principal::Principal;
use dfnode_tracker::{TaskId, WaitReason};

use super::Tasks;
use super::files::storable;
use crate::driver::context::Machines;

impl Tasks {
    pub(in crate::driver) fn ids(&self) -> Vec<TaskId> {
        self.entries.keys().copied().collect()
    }

    /// Lists up to `count` tasks that `who` may see: those in use first, then the most recently used.
    pub(in crate::driver) fn newest(
        &self,
        machines: &Machines,
        who: Principal,
        count: usize,
    ) -> Vec<TaskId> {
        let mut newest = BTreeSet::new();
        for (task, entry) in &self.entries {
            if who.may_see(machines.access.private_users(*task, entry.meta.as_ref())) {
                let is_in_use = !entry.requests.is_empty();
                newest.insert((is_in_use, entry.last_used_unix_ms, *task));
                if newest.len() > count {
                    newest.pop_first();
                }
            }
        }
        newest.into_iter().rev().map(|(_, _, task)| task).collect()
    }

    pub(in crate::driver) fn view(
        &self,
        machines: &Machines,
        task: TaskId,
        waiting_for: Option<WaitReason>,
    ) -> Option<TaskView> {
        let entry = self.entries.get(&task)?;
        let owners = machines.access.private_users(task, entry.meta.as_ref());
        let count = |number| u32::try_from(number).unwrap_or(u32::MAX);
        Some(TaskView {
            task,
            url: entry.url.as_ref().map(storable).unwrap_or_default(),
            version: entry.meta.as_ref().map(|meta| meta.version),
            length: entry.meta.as_ref().and_then(|meta| meta.layout.length()),
            done: self.context.store.readable_bytes(task),
            complete: entry.is_complete(),
            compression_saved: entry.compression_saved,
            waiting_for,
            readers: count(entry.requests.len()),
            peers: count(machines.tracker.neighbours(&task)),
            last_used_unix_ms: entry.last_used_unix_ms,
            owners: owners.map(|owners| owners.iter().copied().collect()),
        })
    }
}

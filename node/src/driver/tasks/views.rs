//! Lists the tasks.

use std::collections::BTreeSet;

use dfnode_api::get::TaskView;
use dfnode_api::names::{Audience, Confidential, Privacy};
use dfnode_api::principal::Principal;
use dfnode_source::share::is_share;
use dfnode_tracker::compact::Form;
use dfnode_tracker::{TaskId, WaitReason};
use url::Url;

use super::Tasks;
use crate::driver::context::StateMachines;
use crate::telemetry::display_names::shorten;

/// Tasks are listed in pages, because a list of all would stall the loop and take much memory.
const TASKS_PER_PAGE: usize = 256;

impl Tasks {
    /// A task's URL for the log, if this node knows it.
    pub(in crate::driver) fn url(&self, task: TaskId) -> String {
        self.known_url(task).unwrap_or_else(|| "unknown".to_owned())
    }

    pub(in crate::driver) fn known_url(&self, task: TaskId) -> Option<String> {
        let url = self
            .entries
            .peek(&task, |entry| entry.url.for_node().map(shorten));
        url.flatten()
    }

    /// The next page of tasks after `last`, in id order.
    pub(in crate::driver) fn after(&self, last: Option<TaskId>) -> Vec<TaskId> {
        let rest = self.entries.after(last);
        rest.take(TASKS_PER_PAGE).map(|(task, _)| task).collect()
    }

    /// Lists up to `count` tasks that `who` may see: those in use first, then the most recently used.
    pub(in crate::driver) fn newest(
        &self,
        machines: &StateMachines,
        who: Principal,
        count: usize,
    ) -> Vec<TaskId> {
        let mut newest = BTreeSet::new();
        for (task, form) in self.entries.forms() {
            let audience =
                |privacy: &Privacy, is_public| privacy.audience(&machines.access, task, is_public);
            let (audience, is_in_use, used) = match form {
                Form::Open(one) => (
                    audience(one.url.privacy(), one.meta.as_ref().map(|it| it.public)),
                    !one.requests.is_empty(),
                    one.last_used_unix_ms,
                ),
                Form::Compacted(one) => (
                    audience(&one.privacy, Some(one.is_public)),
                    false,
                    one.last_used_unix_ms,
                ),
            };
            if audience.includes(who) {
                newest.insert((is_in_use, used, task));
                if newest.len() > count {
                    newest.pop_first();
                }
            }
        }
        newest.into_iter().rev().map(|(_, _, task)| task).collect()
    }

    pub(in crate::driver) fn view(
        &self,
        machines: &StateMachines,
        task: TaskId,
        waiting_for: Option<WaitReason>,
    ) -> Option<Confidential<TaskView>> {
        let count = |number| u32::try_from(number).unwrap_or(u32::MAX);
        self.entries.peek(&task, |entry| {
            let url = entry
                .url
                .for_view(&machines.access, task, entry.meta.as_ref());
            // Only operators see a share that is not held yet. The command that offered it may still fail, and its
            // address would let every user read it.
            let store = &self.context.store;
            let is_unpublished =
                |url: &&Url| is_share(url) && store.is_promised(task) && !store.is_held(task);
            let unpublished = entry.url.for_node().filter(is_unpublished);
            let url = unpublished.map_or(url, |it| {
                Confidential::new(it.as_str(), Audience::OPERATORS)
            });
            url.map(|&text| TaskView {
                task,
                url: text.to_owned(),
                version: entry.meta.as_ref().map(|meta| meta.version),
                length: entry.meta.as_ref().and_then(|meta| meta.layout.length()),
                done: self.context.store.readable_bytes(task),
                complete: entry.is_complete(),
                compression_saved: entry.compression_saved,
                waiting_for,
                readers: count(entry.requests.len()),
                peers: count(machines.tracker.neighbours(&task)),
                last_used_unix_ms: entry.last_used_unix_ms,
                owners: url.audience().users().map(<[u32]>::to_vec),
            })
        })
    }
}

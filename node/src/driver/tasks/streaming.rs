//! Lets a task go on through a [window](crate::driver::windows) when the store cannot take its blocks.

use dfnode_api::get::GetError;
use dfnode_api::wanted::takes_stream;
use dfnode_gossip::Now;
use dfnode_tracker::TaskId;

use super::Tasks;
use super::entry::{Completion, FileState};
use crate::driver::context::Machines;

impl Tasks {
    /// Gives the task a window, and fails only the callers that need the cache file. Returns `false` if no caller can do
    /// without that.
    pub(super) fn stream_instead(
        &mut self,
        now: Now,
        machines: &mut Machines,
        task: TaskId,
        error: &GetError,
    ) -> bool {
        let Some(entry) = self.entries.get_mut(&task) else {
            return false;
        };
        let Some(meta) = entry.meta.clone() else {
            return false;
        };
        let (store, windows) = (&self.context.store, &self.context.windows);
        let has_reader = entry.requests.values().any(|request| takes_stream(request));
        if !has_reader || windows.is_spoilt(task, meta.version) {
            return false;
        }
        if entry.window.is_none() {
            let stored = store
                .held(task)
                .map(|held| held.written)
                .unwrap_or_default();
            if !machines.tracker.open_window(now, &task, &stored) {
                return false;
            }
            entry.window = Some(Box::new(windows.open(task, meta.version)));
            if meta.layout.blocks() != Some(stored.len()) {
                entry.completion = Completion::Partial;
            }
            if stored.is_empty() && !store.is_held(task) {
                store.remove(task);
            }
            // A read that has just been stopped may have been about to authorize a caller.
            self.matched.push_back(task);
        }
        entry.file = FileState::Absent;
        entry.early_hash = None;
        entry.state.send_modify(|state| {
            state.fail(error.clone(), Some(&meta), meta.layout.length());
            state.streamed = Some(Box::new(meta));
        });
        true
    }
}

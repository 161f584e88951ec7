//! Lets a task go on through a [window](crate::driver::memory_windows) when the store cannot take its blocks.

use std::ops::Range;

use dfnode_api::get::GetError;
use dfnode_api::wanted_range::{takes_stream, wanted};
use dfnode_gossip::Now;
use dfnode_tracker::TaskId;

use super::Tasks;
use super::early_blocks::{EarlyBlocks, MAX_ADOPTED_BYTES};
use super::entry::{Completion, FileState};
use crate::driver::context::StateMachines;
use crate::driver::memory_windows::WindowGuard;

impl Tasks {
    /// The next task that has got a window instead of its reservation.
    pub(in crate::driver) fn poll_refused(&mut self) -> Option<(TaskId, EarlyBlocks)> {
        self.refused.pop_front()
    }

    /// Whether the store has yet to say if the task has any room.
    pub(in crate::driver) fn awaits_room(&self, task: TaskId) -> bool {
        self.entries.get(&task).is_some_and(|entry| {
            entry.file == FileState::Reserving && entry.state.borrow().ready.is_none()
        })
    }

    pub(in crate::driver) fn window(&self, task: TaskId) -> Option<&WindowGuard> {
        self.entries.get(&task)?.window.as_deref()
    }

    /// Gives the task's window the `early` blocks. Returns the one of the `reads` that is to go on, because its remaining blocks
    /// begin with one that a caller needs next.
    pub(in crate::driver) fn adopt_read<K>(
        &self,
        task: TaskId,
        early: EarlyBlocks,
        mut reads: impl Iterator<Item = (K, Range<u32>)>,
    ) -> Option<K> {
        let entry = self.entries.get(&task)?;
        let (window, meta) = (entry.window.as_ref()?, entry.meta.as_ref()?);
        let layout = meta.layout;
        let mut here = self
            .context
            .store
            .held(task)
            .map_or_default(|it| it.written);
        here.unite(&early.blocks.keys().copied().collect());
        let streams = entry.requests.values().filter(|it| takes_stream(it));
        let needed: Vec<u32> = streams
            .filter_map(|it| layout.block_at(wanted(it.read_range(), layout.length()).start))
            .map(|first| here.first_absent(first.0).0)
            .collect();
        let read = reads.find(|(_, rest)| {
            let bytes =
                u64::from(rest.end.saturating_sub(rest.start)) * u64::from(layout.block_bytes());
            needed.iter().any(|block| rest.contains(block)) && bytes <= MAX_ADOPTED_BYTES
        });
        if read.is_none() && early.blocks.is_empty() {
            return None;
        }
        let end = needed.iter().copied().min()?;
        let (key, rest) = read.map_or((None, end..end), |(key, rest)| (Some(key), rest));
        // A caller that has begun would have to start over if the source cannot continue.
        if !meta.is_resumable() && Some(rest.end) != layout.blocks() {
            return None;
        }
        window.adopt(layout, early.blocks, rest).then_some(key)?
    }

    /// Gives the task a window, and fails only the callers that need the cache file. Returns `false` if no caller can do
    /// without that.
    pub(super) fn stream_instead(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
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
            let stored = store.held(task).map_or_default(|held| held.written);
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

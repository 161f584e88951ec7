//! What a driver needs to stream a file that it cannot store.

use dfnode_gossip::Now;

use super::{LocalTracker, context};
use crate::file::block_set::BlockSet;
use crate::file::ids::{BlockIndex, TaskId};
use crate::file::memory_window::PeerAvailability;

impl LocalTracker {
    /// Says that only the `stored` blocks of a task are on disk, and that further ones will be kept in memory for a
    /// while. The window is empty at first. It closes with the download, or when the version changes.
    ///
    /// Returns `false` if the task has no callers, or its length is unknown.
    #[doc(hidden)]
    pub fn open_window(&mut self, now: Now, id: &TaskId, stored: &BlockSet) -> bool {
        let mut cx = context!(self, now);
        let task = self.tasks.get_mut(id);
        let task = task.filter(|task| task.is_wanted() && task.session.blocks().is_some());
        let is_open = task.is_some();
        if let Some(task) = task {
            task.open_window(&mut cx, stored);
        }
        self.settle(now);
        is_open
    }

    /// Sets the blocks to fetch for a window, and names those that have left the memory.
    #[doc(hidden)]
    pub fn move_window(&mut self, now: Now, id: &TaskId, wanted: BlockSet, dropped: &BlockSet) {
        let mut cx = context!(self, now);
        if let Some(task) = self.tasks.get_mut(id) {
            task.session.move_window(&mut cx, wanted, dropped);
        }
        self.settle(now);
    }

    /// Says that the blocks in memory are gone, and that further ones will be stored.
    #[doc(hidden)]
    pub fn close_window(&mut self, now: Now, id: &TaskId) {
        let mut cx = context!(self, now);
        if let Some(task) = self.tasks.get_mut(id) {
            task.close_window(&mut cx);
        }
        self.settle(now);
    }

    /// Whether peers will supply a block.
    #[doc(hidden)]
    pub fn availability(&self, now: Now, id: &TaskId, block: BlockIndex) -> PeerAvailability {
        let task = self.tasks.get_open(id);
        task.map_or(PeerAvailability::Unknown, |task| {
            task.session.availability(now, block)
        })
    }
}

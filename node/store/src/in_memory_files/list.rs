//! The order in which loose files leave the memory.

use std::collections::VecDeque;
use std::sync::Mutex;

use dfnode_gossip::Now;
use dfnode_tracker::TaskId;

/// The loose files, the last used at the back. Some may have been removed.
#[derive(Default)]
pub(crate) struct InMemoryFiles(pub(super) Mutex<VecDeque<InMemoryFile>>);

pub(super) struct InMemoryFile {
    pub(super) task: TaskId,
    pub(super) bytes: u64,
    pub(super) used: Now,
}

//! A file that has come in a pack.

use dfnode_node::get::{GetSummary, Started};

/// A file in a pack that the node has verified, and has authorized the caller for.
#[derive(Debug)]
pub(super) struct Slice {
    pub(super) pack: Started,
    pub(super) offset: u64,
    /// Its length, and its part of what the pack's download has moved.
    pub(super) summary: GetSummary,
    /// Its part of the bytes from peers that did not cross the link.
    pub(super) saved: Option<u64>,
}

//! A file that has come in a pack.

use dfnode_node::get::{GetSummary, Started};

/// A file in a pack that the node has verified, and has authorized the caller for.
#[derive(Debug)]
pub(in crate::get) struct PackSlice {
    pub(in crate::get) pack: Started,
    pub(in crate::get) offset: u64,
    /// Its length, and its part of what the pack's download has moved.
    pub(in crate::get) summary: GetSummary,
    /// Its part of the bytes from peers that did not cross the link.
    pub(in crate::get) saved: Option<u64>,
}

//! What a read reports to its receiver.

use std::sync::Arc;

use bytes::Bytes;
use dfnode_tracker::{Freshness, SourceFailure, SourceHead};
use parking_lot::Mutex;
use url::Url;

/// The events of a read, in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SourceEvent {
    /// The source responded, and bytes follow. For a validation, this describes a new version and no bytes follow.
    Head(HeadAt),
    /// The next bytes.
    Bytes(Bytes),
    /// The validated version is current.
    Unchanged(Confirmed),
    /// The last event. On success, holds the number of bytes delivered.
    End(Result<u64, SourceFailure>),
}

/// A response head and the offset of the bytes that follow it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeadAt {
    /// The resource's metadata.
    pub head: SourceHead,
    /// Offset in the resource of the first byte that follows.
    pub offset: u64,
    /// Whether `Vary` shows that the response depends on the caller's headers.
    pub is_chosen: bool,
}

/// The source's confirmation that a version is current.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Confirmed {
    /// How long the confirmation is valid.
    pub freshness: Freshness,
    /// As in [`HeadAt`].
    pub is_chosen: bool,
}

/// The URLs that the last request of a read was redirected to.
pub(crate) type Redirects = Arc<Mutex<Vec<Url>>>;

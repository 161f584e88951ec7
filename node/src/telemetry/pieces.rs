//! What `/api/v1/pieces` tells of a task.

use std::collections::BTreeMap;

use serde::Serialize;

/// The limit on the pieces in one reply, which the event loop makes.
pub(crate) const MAX_LISTED: usize = 1000;

#[derive(Serialize)]
pub(crate) struct PieceList {
    /// The number of all pieces.
    pub(crate) count: u32,
    pub(crate) pieces: Vec<Piece>,
    /// What `Tracker::pull_piece` would take next.
    pub(crate) next: Option<NextPull>,
}

/// A piece, with its figures in bytes. Only a recent download knows where those came from.
#[derive(Default, Serialize)]
pub(crate) struct Piece {
    #[serde(rename = "piece")]
    pub(crate) number: u32,
    pub(crate) length: u64,
    /// What the cache has.
    pub(crate) done: u64,
    pub(crate) from_source: u64,
    /// By the id of each peer.
    pub(crate) from_peers: BTreeMap<String, u64>,
}

#[derive(Serialize)]
pub(crate) struct NextPull {
    pub(crate) piece: u32,
    pub(crate) block: u32,
    pub(crate) peer: String,
}

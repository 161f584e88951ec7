//! What a reservation is for.

/// What the callers of a task need in the cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReservationScope {
    /// The whole version.
    Whole,
    /// So many more bytes.
    Part(u64),
    /// Nothing, if one caller offers its draft. The others can stream from that.
    Output,
}

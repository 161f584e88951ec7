//! Sends blocks to peers and receives theirs. Knows no caller.

pub(super) mod received;
pub(super) mod sends;

//! What the transfer of a block needs, over QUIC and over a lane.

pub(crate) mod body;
pub(crate) mod header;
pub(crate) mod receiving;
pub(crate) mod stream;
pub(crate) mod throttle;

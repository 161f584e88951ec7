//! Addresses and sockets.

pub(crate) mod addresses;
pub(crate) mod demux;
pub(crate) mod private_ranges;
pub(crate) mod socket;

//! Opens, admits and closes QUIC connections.

pub(crate) mod accept;
pub(crate) mod admission;
pub(crate) mod close;
pub(crate) mod dial;
pub(crate) mod drivers;
pub(crate) mod duplicate_identity;
pub(crate) mod endpoint;
pub(crate) mod handshakes;
pub(crate) mod reachability;
pub(crate) mod refused;

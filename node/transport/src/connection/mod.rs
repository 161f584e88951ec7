//! Opens, admits and closes QUIC connections.

pub(crate) mod accept;
pub(crate) mod close;
pub(crate) mod denylist;
pub(crate) mod dial;
pub(crate) mod duplicate_identity;
pub(crate) mod endpoint;
pub(crate) mod handshakes;
pub(crate) mod key_proof;
pub(crate) mod quinn_tasks;
pub(crate) mod reachability;

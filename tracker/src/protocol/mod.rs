//! The messages and events that trackers exchange. [`crate::wire`] encodes them.

pub(crate) mod block_set_encoding;
pub(crate) mod confirmation;
pub(crate) mod gossip_events;
pub(crate) mod message;
pub(crate) mod rate_limit;

//! The protocols of the QUIC streams that carry no blocks.

pub(crate) mod control;
pub(crate) mod frame;
pub(crate) mod push_pull;
pub(crate) mod request_reply;

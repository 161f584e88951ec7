//! Turns the request for a new job into its entry in the record.

pub(super) mod hubs;
pub(crate) mod region;
pub(super) mod request;
pub(super) mod resolve;
pub(super) mod variant;

//! Turns the request for a new job into its entry in the record.

pub(crate) mod bucket_region_redirect;
pub(super) mod hubs;
pub(super) mod request;
pub(super) mod resolve;
pub(super) mod variant_hashes;

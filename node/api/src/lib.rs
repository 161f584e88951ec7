//! What callers ask of a node, what they get back, and who may have what.
//!
//! This crate is internal to dfnode and has no stable interface. `dfnode-node` exports what is public.

pub mod access;
mod cache_hit_allowlist;
pub mod first_read_claims;
pub mod get;
pub mod names;
pub mod own_listeners;
pub mod policy;
pub mod principal;
pub mod sources;
pub mod stale_if_error;
pub mod wanted_range;

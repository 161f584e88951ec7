//! What the unit tests and fuzz targets of every crate share. Internal to dfnode: it has no stable interface.
//!
//! It depends on no other crate, so that any crate's tests can use it.

#![expect(clippy::print_stderr, reason = "only tests run this")]

pub mod corpus;
pub mod forced;
pub mod input;
mod notes;
pub mod released;
pub mod sizes;
pub mod skip;

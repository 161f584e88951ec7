//! What the unit tests and fuzz targets of every crate share. Internal to dfnode: it has no stable interface.
//!
//! It depends on no other crate, so that any crate's tests can use it.

#![expect(clippy::unwrap_used, reason = "a failure fails the test")]

pub mod corpus;
pub mod forced;
pub mod input;
pub mod released;
pub mod skip;

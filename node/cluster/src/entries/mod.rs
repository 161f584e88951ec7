//! The record's entries.

pub(crate) mod job;
pub(crate) mod share;

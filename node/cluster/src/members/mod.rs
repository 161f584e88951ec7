//! The members.

pub(crate) mod log;
pub(crate) mod roster;

//! This host's record.

pub(crate) mod audit;
pub(crate) mod saved;
pub(crate) mod sync;

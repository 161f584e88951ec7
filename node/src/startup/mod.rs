//! What a node needs while it starts.

pub(crate) mod error;
pub(crate) mod full_disk;
pub(crate) mod listeners;

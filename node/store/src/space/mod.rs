//! How much room the cache has, and who gets it.

pub(crate) mod budget;
pub(crate) mod eviction;
pub(crate) mod needs;
pub(crate) mod policy;
pub(crate) mod portion;
pub(crate) mod reserve;
pub(crate) mod unreadable_files;
pub(crate) mod watch;

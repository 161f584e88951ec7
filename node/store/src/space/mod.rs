//! How much room the cache has, and who gets it.

pub(crate) mod eviction;
pub(crate) mod policy;
pub(crate) mod reservation_purpose;
pub(crate) mod reserve;
pub(crate) mod retention_budget;
pub(crate) mod size_or_percent;
pub(crate) mod space_notifier;
pub(crate) mod unreadable_files;

//! Opens the cache's folder, whatever state and release it was left in.

pub(crate) mod legacy_hard_links;
pub(crate) mod lock;
pub(crate) mod newer_tasks;
pub(crate) mod reconcile;
pub(crate) mod startup_tasks;

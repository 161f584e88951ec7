//! The interfaces through which the event loop and the code outside it call each other.

pub(crate) mod catalogue_observer;
pub(crate) mod file_counts;
pub(crate) mod loop_heartbeat;
pub(crate) mod loop_shared_state;
pub(crate) mod packed_files;
pub(crate) mod pin_holders;

//! The interfaces through which the event loop and the code outside it call each other.

pub(crate) mod back_to_source;
pub(crate) mod catalogue_observer;
pub(crate) mod file_counts;
pub(crate) mod notifications;
pub(crate) mod pin_holders;
pub(crate) mod unpacker;

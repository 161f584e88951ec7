//! Divides a host's capacity among its tasks, and slows them down when it is overloaded.

pub(crate) mod admission_queue;
pub(crate) mod priority;
pub(crate) mod slots;
pub(crate) mod timeout_multiplier;

//! How far a job is, on this host and on the others.

pub(crate) mod findings;
pub(super) mod forecast;
pub(super) mod local;
pub(super) mod presence;
pub(super) mod private_readers;
pub(super) mod progress;
pub(super) mod refresh;
pub(super) mod stalls;
pub(super) mod survey;
pub(super) mod view;

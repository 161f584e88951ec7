//! What a node records about its downloads, for the log, the metrics and the views.

pub(crate) mod completion;
pub(crate) mod counters;
pub(crate) mod display_names;
pub(crate) mod journal;
pub(crate) mod log_bursts;
pub(crate) mod pieces;
pub(crate) mod round_trips;

//! The subcommands.

pub(crate) mod churn_cost;
pub(crate) mod day;
pub(crate) mod events;
pub(crate) mod flash_crowd;
pub(crate) mod growth;
pub(crate) mod overload;
mod plot;
pub(crate) mod preheat;
mod progress;
pub(crate) mod record;
pub(crate) mod rollout;
mod seeds;
mod shared_options;
mod size;
pub(crate) mod sweep;
mod table;
pub(crate) mod view;

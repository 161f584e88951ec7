//! The subcommands.

pub(crate) mod churn_cost;
pub(crate) mod cluster_overview;
pub(crate) mod cluster_record;
pub(crate) mod day;
pub(crate) mod flash_crowd;
pub(crate) mod gossip_cost;
pub(crate) mod growth;
pub(crate) mod overload;
mod plot_option;
pub(crate) mod preheat;
mod progress;
pub(crate) mod rollout;
mod seed_range;
mod shared_options;
mod size;
pub(crate) mod sweep;
mod table;

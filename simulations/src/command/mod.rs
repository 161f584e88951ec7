//! The subcommands.

pub(crate) mod day;
pub(crate) mod events;
pub(crate) mod flash_crowd;
pub(crate) mod growth;
pub(crate) mod join;
pub(crate) mod overload;
mod plot;
pub(crate) mod preheat;
mod progress;
pub(crate) mod record;
pub(crate) mod rollout;
mod seeds;
mod setting;
mod size;
pub(crate) mod sweep;
mod table;
pub(crate) mod view;

//! The subcommands.

pub(crate) mod day;
pub(crate) mod flash_crowd;
pub(crate) mod growth;
pub(crate) mod preheat;
mod progress;
mod seeds;
mod setting;
mod size;
pub(crate) mod sweep;
mod table;

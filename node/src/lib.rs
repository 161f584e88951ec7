//! The node: runs the gossip and tracker state machines with sockets, disk, clock and keys.

mod adoption;
mod answers;
pub mod checkup;
pub mod config;
pub mod control;
mod counters;
mod detours;
mod distances;
mod driver;
mod exports;
mod faults;
mod finished;
mod full_disk;
#[cfg(any(fuzzing, test))]
pub mod fuzzing;
mod handle;
mod here;
mod holders;
#[doc(hidden)]
pub mod hooks;
mod journal;
pub mod json;
mod listeners;
mod log_bursts;
mod names;
mod news;
mod node;
mod observer;
pub mod ops;
mod packs;
mod pieces;
mod proofs;
mod removals;
mod replica;
mod settings;
mod sparse;
mod start_error;
#[doc(hidden)]
pub mod traces;
mod uncached;
mod unpacker;
mod web;

pub use config::Config;
pub use counters::Counter;
pub use dfnode_base::metrics::MetricRow;
pub use dfnode_base::{Warning, WarningKind};
pub use exports::*;
pub use faults::Fault;
pub use handle::Handle;
pub use node::{Node, StartOptions};
pub use settings::{OutagePulls, Settings};
pub use start_error::StartError;

//! The node: runs the gossip and tracker state machines with sockets, disk, clock and keys.

mod adoption;
mod answers;
mod callbacks;
pub mod checkup;
pub mod config;
mod content_proofs;
pub mod control;
mod driver;
mod exports;
mod faults;
#[cfg(any(fuzzing, test))]
pub mod fuzzing;
mod handle;
#[doc(hidden)]
pub mod hooks;
mod host_local;
pub mod json;
mod node;
pub mod ops;
mod packs;
mod removals;
mod replica;
mod settings;
mod sparse;
mod startup;
mod telemetry;
#[doc(hidden)]
pub mod traces;
mod uncached;
mod web;

pub use config::Config;
pub use dfnode_base::metrics::MetricRow;
pub use dfnode_base::{Warning, WarningKind};
pub use exports::*;
pub use faults::Fault;
pub use handle::Handle;
pub use node::{Node, StartOptions};
pub use settings::{OutagePulls, Settings};
pub use startup::error::StartError;
pub use telemetry::counters::Counter;

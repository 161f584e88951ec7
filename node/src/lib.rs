//! The node: runs the gossip and tracker state machines with sockets, disk, clock and keys.

mod answers;
mod bypassed_versions;
mod callbacks;
pub mod checkup;
pub mod config;
pub mod control;
mod driver;
mod exports;
mod faults;
#[cfg(any(fuzzing, test))]
pub mod fuzzing;
mod handle;
mod host_local_urls;
#[doc(hidden)]
pub mod internal_api;
pub mod json;
mod node;
mod offered_files;
pub mod ops;
mod packs;
mod possession_proofs;
mod removal_history;
mod replica_request;
mod settings;
mod sparse;
mod startup;
mod telemetry;
#[doc(hidden)]
pub mod traces;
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

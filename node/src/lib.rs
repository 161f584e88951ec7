//! The node: runs the gossip and tracker state machines with sockets, disk, clock and keys.

pub mod checkup;
pub mod config;
pub mod control;
mod driver;
mod exports;
mod full_disk;
mod further_metrics;
#[cfg(any(fuzzing, test))]
pub mod fuzzing;
pub mod get;
mod handle;
mod here;
pub mod json;
mod node;
pub mod ops;
mod principal;
mod web;

pub use config::Config;
pub use dfnode_base::{Warning, WarningKind};
pub use driver::Fault;
pub use exports::*;
pub use further_metrics::{Counter, MetricRow};
pub use handle::Handle;
pub use node::{Node, StartError, StartOptions};

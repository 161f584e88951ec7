//! The node: runs the gossip and tracker state machines with sockets, disk, clock and keys.

pub mod ambient;
mod budget;
mod buffers;
pub mod checkup;
pub mod cluster_key;
mod compression;
pub mod config;
pub mod control;
pub mod discovery;
pub mod disk;
mod driver;
pub mod folder;
mod full_disk;
mod further_metrics;
#[cfg(any(fuzzing, test))]
pub mod fuzzing;
pub mod get;
mod handle;
mod here;
pub mod identity;
pub mod json;
pub mod limits;
mod locality;
mod node;
pub mod outbound;
mod private_file;
pub mod service_user;
pub mod source;
mod status;
pub mod store;
pub mod text;
pub mod transport;
pub mod trusted_path;
mod warning;
pub mod whole_digest;

pub use config::Config;
pub use driver::Fault;
pub use further_metrics::{Counter, MetricRow};
pub use handle::Handle;
pub use node::{Node, StartError, StartOptions};
pub use warning::{Warning, WarningKind};

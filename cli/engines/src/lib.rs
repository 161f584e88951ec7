//! Configures container engines to pull through this host's node, and tests that they do.
//!
//! This crate is internal to dfnode and has no stable interface.
//!
//! Each engine's module reads the effective configuration from a [`Host`] and fills a [`Plan`]. [`apply`] carries plans
//! out through a journal. No engine is restarted, because that can stop containers.

pub mod apply;
mod authorities;
mod containerd;
mod cri;
mod docker;
mod documents;
pub mod engine;
mod finding;
mod host;
mod hosts_dir;
mod hosts_file;
pub mod inspect;
mod journal;
mod plan;
mod podman;
pub mod probe;
mod process;
mod proxy_mode;
pub mod pull;
mod registries_conf;
pub mod report;
mod revert;
mod service;
pub mod trust;
mod usage;
mod variables;

pub use finding::Finding;
pub use host::Host;
pub use plan::Plan;

//! Configures container engines to pull through this host's node, and tests that they do.
//!
//! This crate is internal to dfnode and has no stable interface.
//!
//! Each engine's module reads the effective configuration from a [`HostFiles`] and fills a [`Plan`]. [`apply`] carries plans
//! out through a journal. No engine is restarted, because that can stop containers.

pub mod apply;
mod config_formats;
mod containerd;
mod cri;
mod docker;
pub mod engine;
mod engine_in_use;
mod finding;
mod host_files;
mod hosts_dir;
mod hosts_file;
pub mod inspect;
mod journal;
mod plan;
mod podman;
mod process;
mod proxy_mode;
pub mod proxy_probe;
mod registries_conf;
mod registry_ca_import;
pub mod report;
mod revert_edited_file;
mod service_unit;
pub mod test_pull;
pub mod trust;
mod variables;

pub use finding::Finding;
pub use host_files::HostFiles;
pub use plan::Plan;

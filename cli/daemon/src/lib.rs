//! The daemon: a node, its proxy and its steering, with their settings.
//!
//! - [`settings`] has the table of settings. [`config`] merges flags, variables, the file and the cluster's settings.
//! - [`node_config`] turns the result into the configurations of the libraries, and [`config_check`] finds its mistakes.
//! - [`run()`] is `dfnode run`. [`Daemon`] is the same for a process that has several. [`reload`] applies changes.
//!
//! This crate is internal to dfnode and has no stable interface.

#![expect(
    clippy::missing_errors_doc,
    reason = "every error is a message for the user"
)]

pub mod cloned_identity;
pub mod config;
pub mod config_check;
pub mod exit;
pub mod key;
pub mod kubernetes;
pub mod log;
pub mod node_config;
mod node_labels;
pub mod node_runtime;
mod process_ownership;
pub mod reload;
mod run;
mod services;
pub mod settings;
pub mod signals;
mod systemd;
pub mod text_file;
mod traces;

pub use run::{Daemon, run};

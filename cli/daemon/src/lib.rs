//! The daemon: a node, its proxy and its steering, with their settings.
//!
//! - [`settings`] has the table of settings. [`config`] merges flags, variables, the file and the cluster's settings.
//! - [`start`] turns the result into the configurations of the libraries, and [`check`] finds its mistakes.
//! - [`run()`] is `dfnode run`. [`Daemon`] is the same for a process that has several. [`reload`] applies changes.
//!
//! This crate is internal to dfnode and has no stable interface.

#![expect(
    clippy::missing_errors_doc,
    reason = "every error is a message for the user"
)]

pub mod check;
pub mod config;
pub mod exit;
pub mod identity;
pub mod key;
pub mod kubernetes;
pub mod log;
mod node_labels;
mod process;
pub mod reload;
mod run;
mod services;
pub mod settings;
pub mod signals;
pub mod start;
mod systemd;
pub mod text_file;
pub mod threads;
mod traces;

pub use run::{Daemon, run};

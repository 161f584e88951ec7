//! Lets operators steer the whole cluster from any daemon: preheats, pins, blocks, settings and roles.
//!
//! A [command](commands) writes signed entries into the replicated [record](dfnode_record). Every daemon checks each
//! entry and obeys it by itself, so no host is told what to do by another.
//!
//! - [`Steering`] starts and stops it all. `shared` holds what its tasks have in common.
//! - `actor` decides who may run a command. [`commands`] has the table for the control socket and the HTTP `api`.
//! - `sync` exchanges the record with members, `saved` keeps it on disk, and `audit` logs its changes.
//! - `roster` knows each member's name and labels. `parent` serves the nodes of child clusters.
//! - `view` answers questions about the whole cluster, with [`dfnode_view`].
//! - [`jobs`] runs preheats and pins. [`logins`] finds the docker logins of the user who starts one.
//! - [`shares`] are the pins that any user can make of own files.
//!
//! This crate is internal to dfnode and has no stable interface.

mod actor;
mod api;
pub mod commands;
mod context;
mod entries;
mod error;
#[cfg(any(fuzzing, test))]
pub mod fuzzing;
pub mod jobs;
pub mod logins;
mod members;
mod parent;
mod record;
pub mod shares;
mod steering;
mod view;

pub use api::tls::{StatusTls, status_tls};
pub use context::Config;
pub use dfnode_record::{PublicKey, Role, SecretKey, Signer};
pub use error::Error;
pub use members::roster::{Label, check_card};
pub use record::audit::AuditLine;
pub use record::saved::Saved;
pub use steering::Steering;

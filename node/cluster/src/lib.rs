//! Lets operators steer the whole cluster from any daemon: preheats, pins, blocks, settings and roles.
//!
//! A [command](commands) writes signed entries into the replicated [record](dfnode_record). Every daemon checks each
//! entry and obeys it by itself, so no host is told what to do by another.
//!
//! [`Steering`] starts and stops the parts. Each owns its state, and uses only those that stand above it here:
//!
//! | part | owns |
//! |---|---|
//! | `context` | the host's settings, and the background tasks |
//! | `members` | each member's name and labels |
//! | `record` | the record, its file and the audit log; `entries` has the formats |
//! | [`jobs`] | preheats and pins, and what this host holds of them |
//! | [`shares`] | the files that users are about to share |
//! | [`volumes`] | the folders that pods mount, and their downloads |
//! | `view` | the history of traffic, and recent answers about the whole cluster |
//! | `child_clusters` | the transfers to nodes of child clusters |
//!
//! A command's handler gets one part, and the actor who asks (`command_author`).
//!
//! This crate is internal to dfnode and has no stable interface.

mod api;
mod child_clusters;
mod command_author;
pub mod commands;
mod concurrency;
mod context;
mod entries;
mod error;
mod fetch_and_hold;
#[cfg(any(fuzzing, test))]
pub mod fuzzing;
mod handler_state;
pub mod jobs;
mod members;
mod record;
mod share_limit;
pub mod shares;
mod steering;
mod view;
pub mod volumes;
pub mod warning_findings;

pub use api::tls::{StatusTls, status_tls};
pub use context::Config;
pub use dfnode_record::{PublicKey, Role, SecretKey, Signer};
pub use error::Error;
pub use members::roster::{Label, check_card};
pub use record::audit::AuditLine;
pub use record::file_format::SavedRecord;
pub use share_limit::ShareLimit;
pub use steering::Steering;

//! The replicated record of what a cluster should be, as pure state machines.
//!
//! - [`Record`] holds the newest valid [`Entry`] of each key, and decides who may write which.
//! - [`Spreader`] decides when to tell members the record's hash, and when to pull what differs.
//!
//! Nodes with the same admin keys and the same entries have equal records, in whatever order the entries came.
//! `docs/internals/record.md` has the format and the reasons.
//!
//! This crate is internal to dfnode and has no stable interface.

mod anti_entropy;
mod budget;
mod entry;
mod keys;
mod record;
mod roles;

pub use anti_entropy::{HashHint, Output, Spreader};
pub use budget::BudgetCategory;
pub use entry::{Entry, MAX_VALUE_BYTES, UnsignedEntry, child_key};
pub use keys::{ParseKeyError, PublicKey, SecretKey, Signer};
pub use record::{Applied, Hash, PullReply, PullRequest, Record, Refusal};
pub use roles::{GRANT_PREFIX, Grant, JOB_PREFIX, PREHEATER_IDS, Role, SHARE_PREFIX, shares_of};

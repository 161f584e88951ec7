//! The view of the whole cluster from any node, without sockets or clocks.
//!
//! A [`Question`] travels down a tree of members, which [`query_tree`] lays out. Each member merges its own [`Summary`] with
//! those of its children, so every reply is bounded, however many hosts it covers.
//!
//! - [`hosts`], [`content`], [`downloads`], [`problems`] and [`traffic`] have the parts of a summary.
//! - [`replies`] has what the API and the commands show.
//!
//! This crate is internal to dfnode and has no stable interface.

mod bottleneck;
pub mod content;
pub mod download_waves;
pub mod downloads;
pub mod far_apart;
pub mod hosts;
pub mod problems;
pub mod query_tree;
pub mod replies;
mod sanitized_text;
mod summary;
pub mod traffic;

pub use bottleneck::sort_for_why;
pub use sanitized_text::{Names, Text, counted, size};
pub use summary::{MAX_OVERVIEW_BYTES, OVERVIEW_DOWNLOADS, Question, Summary};

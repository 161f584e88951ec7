//! Requests to registries, hubs and other upstreams on a caller's behalf. The proxy and the reader of images both send
//! them through a [`Client`].

#![expect(
    clippy::missing_errors_doc,
    reason = "the error types describe each failure"
)]

pub mod body;
mod client;
mod connections;
pub mod credential;
mod heads;
pub mod hosts;
mod keyed_lock;
pub mod redirect;
pub mod tokens;
pub mod trace_parent;
mod unshared;

pub(crate) use self::client::ANSWER_LIMIT;
pub use dfnode_http::ExpiringMap;

pub use self::client::{Client, ClientConfig, Event};
pub use self::connections::{Connections, UpstreamError, is_unavailable};
pub use self::heads::{has_word, head, set, strip, url_of};
pub use self::keyed_lock::{KeyGuard, KeyedLocks};
pub use self::unshared::{ListUnshared, Unshared};

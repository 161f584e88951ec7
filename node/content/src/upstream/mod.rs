//! Requests to registries, hubs and other upstreams on a caller's behalf. The proxy and the reader of images both send
//! them through a [`Client`].

#![expect(
    clippy::missing_errors_doc,
    reason = "the error types describe each failure"
)]

pub mod body;
mod bypass_report;
mod client;
mod connections;
pub mod credential;
mod headers;
mod keyed_lock;
pub mod known_hosts;
pub mod redirect;
pub mod token_requests;
pub mod trace_parent;

pub(crate) use self::client::ANSWER_LIMIT;
pub use dfnode_http::ExpiringMap;

pub use self::bypass_report::{ListUnshared, Unshared};
pub use self::client::{Client, ClientConfig, Event};
pub use self::connections::{Connections, UpstreamError, is_unavailable};
pub use self::headers::{has_word, head, set, strip, url_of};
pub use self::keyed_lock::{KeyGuard, KeyedLocks};

//! The HTTP(S) proxy that container engines pull through, with image names unchanged.
//!
//! The proxy uses [`dfnode_node`]'s handle, like the command line. It relays requests unchanged, streaming both ways,
//! except for GETs of blobs and of URLs that match a rule. For those, the upstream first authorizes the client using
//! the client's own headers. The node then streams verified bytes in order while it downloads. If the node fails, the
//! upstream continues the same response.
//!
//! - [`Proxy`] listens. `entry` dispatches CONNECT, absolute URLs and mirror paths.
//! - `connect` intercepts TLS (`hosts`, `probe`, `leaf`) or tunnels it (`tunnel`).
//! - `exchange` routes each request to `blob`, `file`, `token`, `test_image` or `relay`.
//! - `download` builds the responses that come from the node, and `failover` streams their bodies.
//! - `shared` holds the state that all handlers use, and `server` speaks HTTP to clients.
//! - `drain` lets the pulls under way finish before the proxy stops.
//! - `upstream` sends requests through [`dfnode_node::outbound`].

mod authorization_cache;
mod authorize;
mod blob;
mod body;
mod ca;
mod config;
mod connect;
mod credential;
mod download;
mod drain;
mod entry;
mod error_response;
mod exchange;
mod failover;
mod file;
#[cfg(any(fuzzing, test))]
pub mod fuzzing;
mod hosts;
mod keyed_lock;
mod leaf;
mod mirror;
mod mirror_links;
mod path;
mod probe;
mod proxy;
mod range;
mod redirect;
mod relay;
mod server;
mod shared;
mod stats;
mod test_image;
mod token;
mod token_state;
mod tunnel;
mod upstream;

pub use ca::{Ca, CaError, is_own_certificate};
pub use config::{Config, PROXY_PORT, ParseRuleError, Rule, Timeouts};
pub use dfnode_node::outbound::{HostPattern, ParseHostError};
pub use proxy::{Proxy, StartError};
pub use test_image::{TEST_REGISTRY, test_image_name};

use dfnode_node::outbound::origin;

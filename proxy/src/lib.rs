//! The HTTP(S) proxy that container engines pull through, with image names unchanged.
//!
//! The proxy uses [`dfnode_node`]'s handle, like the command line. It relays requests unchanged, streaming both ways,
//! except for GETs of blobs, manifests, URLs that match a rule, and what [`Tools`] names. For those, the upstream first authorizes the client using
//! the client's own headers. The node then streams verified bytes in order while it downloads. If the node fails, the
//! upstream continues the same response.
//!
//! - [`Proxy`] listens. `accept` dispatches CONNECT, absolute URLs and mirror paths, and routes each request.
//! - `intercept` decides which TLS connections are intercepted, and issues their certificates.
//! - `serve` has a handler for each kind of request, and fails over from the node to the upstream.
//! - `hub` and `s3` serve the clients of model hubs and stores. `tools` says which servers those are, and what a package is.
//! - `registry` holds what is known about registries, and `shared` the context that all handlers use.
//! - `bypass` counts what is relayed or tunnelled, by its reason, and `pulls` records which engines use the proxy; `survey` tells both.
//! - `usage` counts the bytes of each local user, for `dfnode exec`. `trace_parent` carries a client's trace to the node.
//! - `image` reads a whole image for a preheat, through the same handlers.
//! - `drain` lets the pulls under way finish before the proxy stops.
//! - `upstream` sends requests through [`dfnode_node::outbound`].

mod accept;
mod body;
mod bypass;
mod config;
mod drain;
mod error_response;
#[cfg(any(fuzzing, test))]
pub mod fuzzing;
mod hub;
#[doc(hidden)]
pub mod image;
mod intercept;
mod keyed_lock;
mod long_notes;
mod proxy;
mod pulls;
mod recent;
mod registry;
mod s3;
mod serve;
mod shared;
mod stats;
mod survey;
mod tools;
mod trace_parent;
mod upstream;
mod usage;

pub use bypass::{ListUnshared, Unshared};
/// The name of [`Timeouts`] in the first release.
pub use config::Timeouts as Patience;
pub use config::{Config, PROXY_PORT, ParseRuleError, Rule, Timeouts};
pub use dfnode_node::outbound::{HostPattern, ParseHostError};
pub use intercept::ca::{Ca, CaError, is_own_certificate};
pub use proxy::{Proxy, StartError};
pub use pulls::PullRecord;
pub use registry::images::{ImagePart, ListImageParts};
pub use serve::test_image::{TEST_REGISTRY, test_image_name};
pub use survey::{HostPulls, ShowPulls, SurveyPulls, answer_without_proxy};
pub use tools::view::{ShowTools, StoreView, ToolsView};
pub use tools::{HUB_PATH, HubUrl, MODELSCOPE_PATH, ParseServerError, StoreUrl, Tools};
pub use usage::{Passed, ShowUsage, Usage};

use dfnode_node::outbound::origin;

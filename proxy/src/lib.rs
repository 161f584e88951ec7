//! The HTTP(S) proxy that container engines pull through, with image names unchanged.
//!
//! The proxy uses [`dfnode_node`]'s handle, like the command line. It relays requests unchanged, streaming both ways,
//! except for GETs of blobs, manifests, URLs that match a rule, and what [`Tools`] names. For those, the upstream first
//! authorizes the client using the client's own headers. The node then streams verified bytes in order while it
//! downloads. If the node fails, the upstream continues the same response.
//!
//! - [`Proxy`] listens. `accept` dispatches CONNECT, absolute URLs and mirror paths, and routes each request.
//! - `intercept` decides which TLS connections are intercepted, and issues their certificates.
//! - `serve` has a handler for each kind of request, and fails over from the node to the upstream.
//! - `hub` and `s3` serve the clients of model hubs and stores. `tools` says which servers those are, and what a package is.
//! - `context` is the context that all handlers use. It asks upstreams and registries through `dfnode-content`.
//! - `bypass` counts what is relayed or tunnelled, by its reason, and `pull_stats` records which engines use the proxy;
//!   `pull_reports` tells both.
//! - `setup_warnings` keeps that list true while the operator installs the certificate authority and restarts the engines.
//! - `user_accounting` counts the bytes of each local user, for `dfnode exec`.
//! - `drain` finds a moment at which the proxy can close without breaking a download.

mod accept;
mod bypass;
mod config;
mod context;
mod drain;
mod error_response;
#[cfg(any(fuzzing, test))]
pub mod fuzzing;
mod hub;
mod incidents;
mod intercept;
mod operation_table;
mod proxy;
mod pull_reports;
mod pull_stats;
mod s3;
mod serve;
mod setup_warnings;
mod stats;
mod tools;
mod user_accounting;

/// The name of [`Timeouts`] in the first release.
pub use config::Timeouts as Patience;
pub use config::{Config, PROXY_PORT, ParseRuleError, Rule, Timeouts};
pub use dfnode_content::registry::image_notes::{ImagePart, ListImageParts};
pub use dfnode_content::upstream::{ListUnshared, Unshared};
pub use dfnode_node::outbound::{HostPattern, ParseHostError};
pub use intercept::ca::{Ca, CaError, is_own_certificate};
pub use proxy::{Proxy, StartError};
pub use pull_reports::{HostPulls, ShowPulls, SurveyPulls, answer_without_proxy};
pub use pull_stats::PullRecord;
pub use serve::test_image::{TEST_REGISTRY, test_image_name};
pub use tools::client_settings::{ShowTools, StoreView, ToolsView};
pub use tools::{HUB_PATH, HubUrl, MODELSCOPE_PATH, ParseServerError, StoreUrl, Tools};
pub use user_accounting::{Passed, ShowUsage, Usage};

use dfnode_node::outbound::origin;

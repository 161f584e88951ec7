//! Outgoing HTTP connections to sources and registries, for the node and its proxy.
//!
//! - [`HttpClient`] sends requests over pooled connections, and retries on a new connection if a pooled one is dead.
//! - [`classify()`] tells content, refusals and outages apart.
//! - [`Http2Link`] carries the requests of one client that needs HTTP/2.
//! - [`RedirectChain`] decides which redirects are followed, and with which headers.
//! - [`Resume`] joins responses that break off into one range, and decides when to retry.
//! - [`ConnectionLogins`] keeps logged-in connections out of the pool.
//! - [`Dialer`] resolves a name (`lookup`) and connects, through an upstream proxy if [`Routes`] says so.
//! - [`Allowlist`] confines a dialer to the upstreams that pods may reach.
//! - [`ExpiringMap`] remembers for a while what upstreams have said, such as their authorizations.
//! - [`RefusalObserver`] hears of every response that may refuse a credential.
//! - `health` records which upstreams are down, and tells them from slow ones.
//! - `host_dns_fallback` asks the host's name servers while the DNS of a Kubernetes cluster is down.
//! - `dial::ack_timeout` detects requests that TCP never acknowledges.
//! - `buffer_budget` limits each read to the response's share of memory.
//! - `dial::half_closed` saves a response that came before the end of its request.
//! - `tls::trust` verifies server certificates; `tls::engine_certificates` adds those that container engines trust per registry.
//! - `tls::legacy_diagnosis` diagnoses servers that reject all safe TLS 1.2 and 1.3 parameters.
//!
//! This crate is internal to dfnode and has no stable interface. `dfnode-node` exports what is public.

mod allowlist;
mod buffer_budget;
mod client;
mod connection_login;
mod dial;
mod discard_body;
mod expiring_map;
pub mod host_dns_fallback;
mod host_pattern;
mod http2;
pub mod origin;
mod pool;
mod range_resume;
mod redirect;
mod redirect_cookies;
mod refusal_observer;
mod response_class;
mod tls;
mod upstream_health;
mod via;

pub use self::allowlist::Allowlist;
pub use self::client::{Body, BodyError, HttpClient, HttpError, copy};
pub use self::connection_login::ConnectionLogins;
pub use self::dial::ack_timeout::keep_alive;
pub use self::dial::http_proxy::LOGIN_ADVICE;
pub use self::dial::http_proxy::{HttpProxy, UnusableProxy, basic};
pub use self::dial::no_proxy::{DirectRule, ParseDirectError};
pub use self::dial::routes::Routes;
pub use self::dial::stream::Stream;
pub use self::dial::{CONNECT_LIMIT, DialConfig, DialError, Dialer};
pub use self::discard_body::drain;
pub use self::expiring_map::{AUTHORIZATION_TTL, AUTHORIZATION_TTL_SOURCE_DOWN, ExpiringMap};
pub use self::host_pattern::{HostPattern, ParseHostError};
pub use self::http2::Http2Link;
pub use self::range_resume::{Resume, RetryPolicy};
pub use self::redirect::{RedirectChain, RedirectError, RedirectPolicy, in_ascii, leave_origin};
pub use self::refusal_observer::{CallerRoots, ObservedRequest, RefusalObserver};
pub use self::response_class::{ResponseClass, classify};
pub use self::tls::system_store::system_roots;
pub use self::tls::trust::{OWN_CA_NAME, TrustError, crypto_provider, trusting};
pub use self::tls::{TlsError, TlsTrust};
pub use self::upstream_health::{
    FallbackTimeout, Incident, Incidents, Occurrences, StopWaitingReason,
};
pub use self::via::Via;

//! Takes connections and requests from clients, and routes them.

mod blocklist;
pub(crate) mod connect;
mod connect_session;
mod half_close;
pub(crate) mod http_server;
mod hub_endpoint;
mod hub_response_rewrite;
mod intercept_check;
mod intercepted;
pub(crate) mod mirror;
pub(crate) mod mirror_chain;
mod mirror_links;
mod package_redirects;
pub(crate) mod request_dispatch;
pub(crate) mod routing;

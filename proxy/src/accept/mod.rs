//! Takes connections and requests from clients, and routes them.

mod blocklist;
pub(crate) mod connect;
mod connection;
pub(crate) mod dispatch;
mod half_close;
mod hub_endpoint;
mod hub_url_rewrite;
mod intercept_check;
mod intercepted;
pub(crate) mod mirror;
pub(crate) mod mirror_chain;
mod mirror_links;
mod package;
pub(crate) mod routing;
pub(crate) mod server;

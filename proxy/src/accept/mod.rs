//! Takes connections and requests from clients, and routes them.

mod blocks;
pub(crate) mod connect;
mod connection;
pub(crate) mod entry;
mod examine;
pub(crate) mod exchange;
mod half_close;
mod hub_endpoint;
mod hub_library;
mod intercepted;
pub(crate) mod mirror;
pub(crate) mod mirror_chain;
mod mirror_links;
mod package;
pub(crate) mod server;

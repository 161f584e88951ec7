//! The proxy with nodes, registries and clients in one process, on loopback.
#![expect(clippy::unwrap_used, reason = "test code")]

mod access;
mod clients;
mod differential;
mod digests;
mod drain;
mod faults;
mod hub_files;
mod hubs;
mod images;
mod logins;
mod mirrors;
mod outages;
mod packages;
mod passing;
mod polite;
mod pulls;
mod ranges;
mod registry;
mod scripted;
mod small_files;
mod stores;
mod world;

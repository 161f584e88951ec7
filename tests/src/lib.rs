//! The fixtures of the suites in `tests/suites`: the lab, servers, registries, engines and clusters. Internal to dfnode.
//!
//! It knows the node only as a program, so an edit in `node/` does not rebuild it.
// Its tests are in the suite e2e, so `cargo test --lib` need not compile it again.
#![cfg(not(test))]
#![expect(
    clippy::unwrap_in_result,
    clippy::disallowed_methods,
    clippy::print_stderr,
    reason = "test code outside the node: it measures real time and prints progress"
)]
#![allow(
    rustdoc::private_intra_doc_links,
    reason = "read with --document-private-items"
)]
#![expect(
    missing_docs,
    clippy::missing_errors_doc,
    clippy::return_self_not_must_use,
    clippy::new_without_default,
    reason = "only the suites use it"
)]

pub mod binary;
pub mod browser;
pub mod checks;
pub mod cluster;
pub mod curl;
pub mod disks;
pub mod engines;
pub mod files;
pub mod garbage;
pub mod helper_process;
pub mod http;
pub mod images;
pub mod kubernetes;
pub mod lab;
pub mod proxy_nodes;
pub mod registries;
pub mod releases;
pub mod servers;
pub mod shared_host;
pub mod stores;
pub mod tables;
pub mod terminal;
pub mod tools;
pub mod two_clusters;
pub mod wait;

pub use dfnode_testkit::sizes;

/// Runs the [helper process](helper_process) that the environment asks for, or returns at once.
pub fn run_helper_if_requested() {
    registries::gate::serve_if_requested();
    servers::fault_source::serve_if_requested();
    servers::quiet_server::serve_if_requested();
    garbage::send_if_requested();
}

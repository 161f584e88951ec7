//! End-to-end tests: real processes, real links, real web servers.
//!
//! Each test builds a lab of network namespaces, so they need root (`sudo`) and count as ignored without it. They
//! run in small sizes; `DFNODE_FULL=1` runs the sizes that the README promises.
#![expect(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    clippy::print_stderr,
    reason = "test code outside the node: it measures real time and prints progress"
)]

mod chaos;
mod cluster;
mod compat;
mod console;
mod containers;
mod disk;
mod faults;
mod get;
mod host;
mod install;
mod monitoring;
mod steering;
mod stores;
mod support;
mod tools;

#[test]
#[ignore = "helper process that other tests start"]
fn shared_helper_process() {
    dfnode_tests::run_helper_if_requested();
}

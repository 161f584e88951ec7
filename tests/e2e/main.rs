//! End-to-end tests: real processes, real links, real web servers.
//!
//! Each test builds a [`lab`] of network namespaces, so they need root (`sudo`) and report when they are skipped. They
//! run in small sizes; `DFNODE_FULL=1` runs the sizes that the README promises.
#![expect(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    clippy::print_stderr,
    dead_code,
    reason = "test code outside the node: it measures real time and prints progress"
)]

mod addresses;
mod authorisation;
mod cache_reads;
mod chaos;
mod chart;
mod chosen_by_client;
mod clones;
mod cluster;
mod compression;
mod configuration;
mod crowd;
mod deaths;
mod dfget;
mod disk;
mod doctor;
mod drain;
mod engines;
mod engines_themselves;
mod fault_source;
#[path = "../faults/mod.rs"]
mod faults;
mod files;
mod folders;
mod full_disk;
mod guarded;
mod helper_process;
mod homes;
mod http;
mod joining;
mod just_published;
mod lab;
mod lab_itself;
mod liars;
mod many_callers;
mod membership;
mod networks;
mod one_disk;
mod origin;
mod outages;
mod output_disk;
mod own_addresses;
mod packages;
mod passing;
mod pauses;
mod power;
mod progress;
mod proxied;
mod proxy_curl;
mod pull_faults;
mod pulls;
mod quick_start;
mod quiet_server;
mod registries;
mod released;
mod released_program;
mod released_wire;
mod restricted;
mod secrets;
mod setup;
mod shared_host;
mod sizes;
mod soak;
mod source_faults;
mod squid;
mod strangers;
mod terminal;
mod upstream_proxy;
mod user_namespace;
mod values;
mod wait;

#[test]
#[ignore = "helper process that other tests start"]
fn shared_helper_process() {
    registries::gate::serve_if_requested();
    fault_source::serve_if_requested();
    quiet_server::serve_if_requested();
    strangers::send_if_requested();
}

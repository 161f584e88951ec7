//! Released programs and their data, beside the program under test.

mod altered_model;
mod api;
mod hub;
mod lent_outputs;
mod metrics;
mod releases;
mod steering;
mod unknown_kinds;

use std::path::Path;

use dfnode_tests::cluster::Node;
use dfnode_tests::lab::Job;
use rustix::process::Signal;

/// Ends a node as a service manager does, and starts it again as another build.
fn replace(node: &mut Node<'_>, program: &Path) {
    node.process().signal(Signal::TERM);
    node.process().wait();
    node.set_program(program);
    node.start_and_wait();
}

fn metrics_page(node: &Node<'_>) -> String {
    let mut curl = node.host().command("curl");
    curl.args(["-sSf", "http://127.0.0.1:65002/metrics"]);
    Job::new(curl).run().stdout
}

//! dfnode beside `huggingface_hub`. The scripts in `beside_hub/` run a hub, nodes and clients on one host's loopback.
//!
//! One test compares `/hf` and `get --hub-cache` with `huggingface_hub` 0.36 and the current version, on 1,000 random
//! repositories and behaviours of the hub. Each repository has its seed in its name, and `DFNODE_RANDOM_SEED` sets the
//! first. Another counts the hub's requests for a model of 800 MB on four nodes, and needs 7 GB of disk. The third meets
//! a rate limit of five minutes at each step of a download. Without `DFNODE_FULL=1` they have 100 inputs, 12 MB and
//! 9 s.

use std::time::Duration;

use dfnode_testkit::sizes::{full, rounds};
use dfnode_tests::binary::dfnode_path;
use dfnode_tests::lab::Job;
use dfnode_tests::stores::tool;

const SCRIPTS: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../tests/suites/e2e/stores/beside_hub"
);

fn run(script: &str, arguments: &[&str]) {
    let Some((lab, _turn)) = super::lab(1) else {
        return;
    };
    let host = &lab.hosts()[0];
    let mut python = host.command("python3");
    python.args(["-B", &format!("{SCRIPTS}/{script}.py"), dfnode_path()]);
    python
        .arg(tool(""))
        .args(arguments)
        .env("TMPDIR", host.dir());
    let limit = Duration::from_mins(rounds(10, 20));
    let done = Job::new(python).within(limit).run();
    eprint!("{}", done.stdout);
    done.expect_success(script);
}

#[test]
fn random_repositories_give_the_same_outcomes() {
    let first = std::env::var("DFNODE_RANDOM_SEED").unwrap_or_else(|_| "0".to_owned());
    run("compare_hub", &[&first, &rounds(100, 1000).to_string()]);
}

#[test]
fn four_hosts_cost_the_hub_few_requests() {
    if full() {
        run("count_requests", &["200,200,200,200", "range", "any"]);
    } else {
        run("count_requests", &["9,1,1,1", "range"]);
    }
}

#[test]
fn rate_limits_are_shown_and_waited_out() {
    run("rate_limits", &[if full() { "300" } else { "8" }]);
}

//! `dfnode doctor` on hosts with real faults.

mod all_hosts;
mod engines;
mod host;
mod network;

use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use dfnode_tests::binary::dfnode_path;
use dfnode_tests::cluster::Node;
use dfnode_tests::engines::{Way, command};
use dfnode_tests::lab::{Host, Job, Lab, Shape};
use serde_json::Value;

/// How long a page may take to show what a test expects. A probe can time out on a busy machine.
const PATIENCE: Duration = Duration::from_mins(2);

/// An expected line: its status, its topic, and words of its message or remedy.
type Line<'a> = (&'a str, &'a str, &'a str);

/// Hosts with private roots, so that `doctor` never finds this machine's engines.
fn lab(hosts: usize) -> Lab {
    let mut lab = Lab::new(hosts, Shape::Unshaped, Shape::Unshaped);
    lab.add_private_root("", &[]);
    lab
}

fn shell(host: &Host, script: &str) -> String {
    let mut sh = command(host, Way::Native, "sh");
    sh.args(["-ec", script, "sh", dfnode_path()]);
    Job::new(sh).run().expect_success(script).stdout.clone()
}

/// `dfnode doctor` for `node`, as on a host without engines.
fn without_engines(node: &Node<'_>) -> Command {
    let mut doctor = dfnode_tests::cluster::dfnode(node.host());
    let empty = node.host().dir().join("empty");
    std::fs::create_dir_all(&empty).unwrap();
    doctor
        .args(["doctor", "--data"])
        .arg(node.data())
        .arg("--root")
        .arg(empty);
    doctor
}

/// Like [`expect_of`], for `node` without engines.
fn expect(node: &Node<'_>, lines: &[Line<'_>]) {
    expect_of(|| without_engines(node), lines);
}

/// Runs `doctor` until its page has all `lines`, and no failure of a topic that they do not expect to fail.
fn expect_of(doctor: impl Fn() -> Command, lines: &[Line<'_>]) {
    let give_up = Instant::now() + PATIENCE;
    loop {
        let checks = checks(doctor());
        let is_shown = |(status, topic, words): &Line<'_>| {
            checks.iter().any(|check| {
                check["status"] == *status
                    && check["topic"] == *topic
                    && check.to_string().contains(words)
            })
        };
        let is_expected = |check: &Value| {
            check["status"] != "fail"
                || lines
                    .iter()
                    .any(|line| line.0 == "fail" && check["topic"] == line.1)
        };
        if lines.iter().all(is_shown) && checks.iter().all(is_expected) {
            return;
        }
        assert!(
            Instant::now() < give_up,
            "wanted {lines:?}, got {:#}",
            Value::from(checks)
        );
        thread::sleep(Duration::from_millis(200));
    }
}

/// Runs `doctor` once. Every failure must have a remedy, and must show in the exit code.
fn checks(mut doctor: Command) -> Vec<Value> {
    doctor.arg("--json");
    let done = Job::new(doctor).within(PATIENCE).run();
    let page = dfnode_tests::cluster::summary(&done);
    let checks = page["checks"].as_array().unwrap().clone();
    let failures: Vec<_> = checks
        .iter()
        .filter(|check| check["status"] == "fail")
        .collect();
    assert!(
        failures.iter().all(|check| check["remedy"].is_string()),
        "{page:#}"
    );
    assert_eq!(page["ok"], failures.is_empty(), "{page:#}");
    assert_eq!(
        done.code,
        Some(i32::from(!failures.is_empty())),
        "{done:#?}"
    );
    checks
}

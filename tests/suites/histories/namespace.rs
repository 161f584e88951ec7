//! A network namespace for the whole test, in which it may cut nodes off with a firewall.

use std::env;
use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// Tells the inner process which namespace the test was started in.
const OUTER: &str = "DFNODE_HISTORIES_OUTER_NAMESPACE";

/// Whether this process runs in a namespace that [`run_inside`] made.
pub(crate) fn is_inside() -> bool {
    env::var_os(OUTER).is_some_and(|outer| outer != current())
}

/// Whether this user can make a namespace with a firewall.
pub(crate) fn is_available() -> bool {
    let output = in_new_namespace().args(["iptables", "--list"]).output();
    output.is_ok_and(|output| output.status.success())
}

/// Runs the test `name` of this binary in a new namespace, and panics unless it passes.
pub(crate) fn run_inside(name: &str) {
    let output = in_new_namespace()
        .arg(env::current_exe().unwrap())
        .args(["--include-ignored", "--nocapture", "--exact", name])
        .env(OUTER, current())
        .stderr(Stdio::inherit())
        .output()
        .unwrap();
    let summary = String::from_utf8_lossy(&output.stdout);
    assert!(summary.contains("ok. 1 passed"), "see the report above");
}

/// A command that runs its further arguments.
fn in_new_namespace() -> Command {
    let script = r#"PATH=$PATH:/usr/sbin:/sbin; ip link set lo up && exec "$@""#;
    let mut command = Command::new("unshare");
    command.args(["--net", "sh", "-c", script, "sh"]);
    command
}

fn current() -> PathBuf {
    fs::read_link("/proc/self/ns/net").unwrap()
}

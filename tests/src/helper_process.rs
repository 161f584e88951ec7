//! Runs a function of this test binary as a separate process, for example as a server on a lab host.
//!
//! Such a function is marked `#[test]` and `#[ignore = "helper process ..."]`, so that it does not count as a passed
//! test. It reads its parameters from an environment variable, and returns at once if that is not set.

use std::env;
use std::process::Command;

use crate::lab::Host;

/// Returns a command that runs the helper process `name` on `host`, with `variable` set to `value`.
pub fn command(host: &Host, name: &str, variable: &str, value: &str) -> Command {
    this_binary(host, arguments(name), variable, value)
}

/// Like [`command`], for the helper processes that the suites share. `variable` selects one.
///
/// A suite starts them in its ignored test `shared_helper_process`, or in its `main` if it has no harness.
pub(crate) fn shared(host: &Host, variable: &str, value: &str) -> Command {
    this_binary(host, select("shared_helper_process"), variable, value)
}

/// Returns the arguments that make this binary run the helper process `name`.
///
/// # Panics
///
/// If no ignored test has that name. libtest would run nothing and report success.
pub fn arguments(name: &str) -> [&str; 4] {
    let mut list = Command::new(env::current_exe().unwrap());
    let listed = list.args(select(name)).arg("--list").output().unwrap();
    let exists = String::from_utf8_lossy(&listed.stdout).contains(&format!("{name}: test"));
    assert!(exists, "no helper process is named {name}");
    select(name)
}

fn select(name: &str) -> [&str; 4] {
    ["--ignored", "--exact", name, "--nocapture"]
}

fn this_binary(host: &Host, arguments: [&str; 4], variable: &str, value: &str) -> Command {
    let mut command = host.command("env");
    command.arg(format!("{variable}={value}"));
    command.arg(env::current_exe().unwrap()).args(arguments);
    command
}

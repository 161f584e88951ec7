//! Runs a function of this test binary as a separate process, for example as a server on a lab host.
//!
//! Such a function is marked `#[test]` and `#[ignore = "helper process ..."]`, so that it does not count as a passed
//! test. It reads its parameters from an environment variable, and returns at once if that is not set.

use std::env;
use std::process::Command;

use crate::lab::Host;

/// Returns a command that runs the helper process `name` on `host`, with `variable` set to `value`.
pub(crate) fn command(host: &Host, name: &str, variable: &str, value: &str) -> Command {
    let mut command = host.command("env");
    command.arg(format!("{variable}={value}"));
    command.arg(env::current_exe().unwrap());
    command.args(arguments(name));
    command
}

/// Returns the arguments that make this binary run the helper process `name`.
///
/// # Panics
///
/// If no ignored test has that name. libtest would run nothing and report success.
pub(crate) fn arguments(name: &str) -> [&str; 4] {
    let arguments = ["--ignored", "--exact", name, "--nocapture"];
    // The benchmark has no test harness; its `main` checks the environment variable instead.
    if env!("CARGO_CRATE_NAME") != "bench" {
        let mut list = Command::new(env::current_exe().unwrap());
        let listed = list.args(arguments).arg("--list").output().unwrap();
        let exists = String::from_utf8_lossy(&listed.stdout).contains(&format!("{name}: test"));
        assert!(exists, "no helper process is named {name}");
    }
    arguments
}

#[test]
#[should_panic(expected = "no helper process is named")]
fn an_unknown_name_fails_the_parent() {
    arguments("no_such_function");
}

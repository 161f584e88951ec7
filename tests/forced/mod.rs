//! Tests run again while the kernel answers as it does on file systems that cannot be mounted here.

#[path = "../skip/mod.rs"]
mod skip;

use std::env;
use std::path::Path;
use std::process::Command;

/// This program's tests whose names begin with `tests`, to be run once more under strace, which gives `answer` in the
/// kernel's place: `linkat:error=EPERM`, say. With `file` only calls that are about it are answered so.
pub(crate) fn again(tests: &str, answer: &str, file: Option<&Path>) -> Command {
    let mut traced = Command::new("strace");
    traced.args(["-f", "-qq", "-o", "/dev/null", "-e"]);
    traced.arg(format!("inject={answer}"));
    if let Some(file) = file {
        traced.arg("-P").arg(file);
    }
    traced.arg(env::current_exe().unwrap()).arg(tests);
    traced
}

/// Runs them. Skipped aloud without strace, but not with `CI=true`.
pub(crate) fn expect_success(mut tests: Command) {
    let Ok(ran) = tests.output() else {
        skip::skip_unless_ci("needs strace");
        return;
    };
    // Shows errors of strace itself if the test fails.
    eprint!("{}", String::from_utf8_lossy(&ran.stderr));
    let stdout = String::from_utf8_lossy(&ran.stdout);
    assert!(ran.status.success(), "{tests:?}: {stdout}");
    assert!(!stdout.contains("running 0 tests"), "{stdout}");
}

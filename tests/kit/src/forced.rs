//! Reruns tests with injected system call results, to imitate file systems that tests cannot mount.

use std::env;
use std::path::Path;
use std::process::Command;

/// Returns a command that runs this binary's tests matching `tests` under strace, which injects `answer` (for example
/// `linkat:error=EPERM`). With `file`, only calls on that file are affected.
pub fn again(tests: &str, answer: &str, file: Option<&Path>) -> Command {
    let mut traced = Command::new("strace");
    traced.args(["-f", "-qq", "-o", "/dev/null", "-e"]);
    traced.arg(format!("inject={answer}"));
    if let Some(file) = file {
        traced.arg("-P").arg(file);
    }
    traced.arg(env::current_exe().unwrap()).arg(tests);
    traced
}

/// Runs the tests, and panics if one fails or none matches. Without strace it skips them, or fails with `CI=true`.
pub fn expect_success(mut tests: Command) {
    let Ok(ran) = tests.output() else {
        crate::skip::skip_unless_ci("needs `strace`");
        return;
    };
    // Shows errors of strace itself if the test fails.
    eprint!("{}", String::from_utf8_lossy(&ran.stderr));
    let stdout = String::from_utf8_lossy(&ran.stdout);
    assert!(ran.status.success(), "{tests:?}: {stdout}");
    assert!(!stdout.contains("running 0 tests"), "{stdout}");
}

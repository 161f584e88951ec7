//! Tells the runner that a test cannot run: not on this machine, or not beside other tests.

use std::fs::File;
use std::io::{self, Write as _};
use std::{env, process, thread};

use crate::notes;

/// Counts the calling test as ignored, unless it fails. `reason` reads "needs …". The caller leaves out what needs that.
pub fn skip(reason: &str) {
    if !tell_runner(reason) {
        // libtest names each test's thread after the test. It captures `eprintln!`, but not direct writes.
        let thread = thread::current();
        let line = format!("SKIPPED {}: {reason}\n", thread.name().unwrap_or("a test"));
        io::stderr().write_all(line.as_bytes()).unwrap();
    }
}

/// Like [`skip`], but fails the test if `CI=true` is set.
pub fn skip_unless_ci(reason: &str) {
    assert!(
        env::var("CI").as_deref() != Ok("true"),
        "CI must run this test: {reason}"
    );
    skip(reason);
}

/// Ends the process if the runner has started it beside other tests. The runner starts it again after those.
///
/// Call it before making anything that must be dropped.
pub fn postpone_until_alone() {
    if env::var(notes::IS_ALONE).as_deref() != Ok("true") && tell_runner(notes::WANTS_ALONE) {
        process::exit(0);
    }
}

/// Returns whether there is a runner. A suite that is started by hand has none.
fn tell_runner(note: &str) -> bool {
    let Some(path) = env::var_os(notes::FILE) else {
        return false;
    };
    let mut file = File::options().append(true).open(path).unwrap();
    file.write_all(format!("{note}\n").as_bytes()).unwrap();
    true
}

//! Reports skipped tests, which libtest would otherwise only count as passed.

use std::io::{self, Write as _};
use std::{env, thread};

/// Prints the name of the calling test and the `reason` for skipping it. The caller then returns early.
pub fn skip(reason: &str) {
    // libtest names each test's thread after the test.
    let thread = thread::current();
    let line = format!("SKIPPED {}: {reason}\n", thread.name().unwrap_or("a test"));
    // libtest captures `eprintln!`, but not direct writes. A single write keeps the lines of parallel tests apart.
    io::stderr()
        .write_all(line.as_bytes())
        .expect("stderr is writable");
}

/// Like [`skip`], but fails the test if `CI=true` is set.
pub fn skip_unless_ci(reason: &str) {
    assert!(
        env::var("CI").as_deref() != Ok("true"),
        "CI must run this test: {reason}"
    );
    skip(reason);
}

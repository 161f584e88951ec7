//! Enables huge pages.
//!
//! In a large simulation each event touches a different host, so small pages cause many TLB misses. Huge pages make a
//! run with 3,000 hosts 25 to 50 % faster.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

/// Use huge pages and never purge them. The allocator reads these from the environment before `main`.
const SETTINGS: [(&str, &str); 2] = [
    ("MIMALLOC_ALLOW_LARGE_OS_PAGES", "1"),
    ("MIMALLOC_PURGE_DELAY", "-1"),
];

/// Re-executes the program with huge pages, unless either variable is already set. Failure only costs speed.
pub(crate) fn enable() {
    if SETTINGS
        .iter()
        .any(|(name, _)| std::env::var_os(name).is_some())
    {
        return;
    }
    if let Ok(program) = std::env::current_exe() {
        let arguments = std::env::args_os().skip(1);
        let _ = Command::new(program).args(arguments).envs(SETTINGS).exec();
    }
}

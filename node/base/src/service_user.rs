//! The user that the packages' systemd service runs as.
//!
//! Root runs commands against the service's data folder, and must leave no file there that the service cannot open.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// The start of the user's line in `/etc/passwd`.
const ENTRY: &str = "dfnode:";

/// Returns the service's user id if the service owns `folder` and this process runs as another user.
pub fn owner_of(folder: &Path) -> Option<u32> {
    let owner = fs::metadata(folder).ok()?.uid();
    let is_foreign = owner != rustix::process::geteuid().as_raw();
    (is_foreign && Some(owner) == uid()).then_some(owner)
}

fn uid() -> Option<u32> {
    let users = fs::read("/etc/passwd").ok()?;
    let users = String::from_utf8_lossy(&users);
    let entry = users.lines().find(|line| line.starts_with(ENTRY))?;
    entry.split(':').nth(2)?.parse().ok()
}

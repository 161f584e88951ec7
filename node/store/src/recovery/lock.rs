//! The lock that gives one process exclusive use of the cache folder.
//!
//! On a network file system the lock applies to all hosts, but the control socket works only on the node's own host.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use dfnode_base::disk::is_full;
use dfnode_base::private_file;
use rustix::fs::{FlockOperation, flock};

use crate::error::OpenError;

pub(crate) const LOCK_FILE: &str = "lock";
/// Uniquely identifies the running kernel.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
/// Ends the file if every promise about the cache is a hold. A release without holds erases it when it takes the lock.
const HOLDS_MARK: &str = "\nholds";

/// An exclusive lock on a folder. The kernel releases it even if the process crashes.
#[derive(Debug)]
pub(crate) struct FolderLock {
    file: File,
    /// Whether the last process left the [`HOLDS_MARK`].
    pub(crate) had_holds: bool,
}

impl Drop for FolderLock {
    /// Closing alone keeps the lock while a child process, between its fork and its exec, shares the descriptor.
    fn drop(&mut self) {
        let _ = flock(&self.file, FlockOperation::Unlock);
    }
}

impl FolderLock {
    /// Locks the folder, or returns an error that names the holder.
    pub(crate) fn take(folder: &Path) -> Result<Self, OpenError> {
        let path = folder.join(LOCK_FILE);
        let failed = |source: io::Error| OpenError::Folder {
            path: path.clone(),
            source,
        };
        let mut file = private_file::open(&path).map_err(failed)?;
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {}
            // SMB reports a lock that is held as `ACCESS`.
            Err(rustix::io::Errno::WOULDBLOCK | rustix::io::Errno::ACCESS) => {
                let mut holder = String::new();
                // The holder's name only improves the error message.
                let _ = file.read_to_string(&mut holder);
                return Err(in_use(folder, &holder));
            }
            Err(errno) => return Err(failed(errno.into())),
        }
        let mut last = String::new();
        let had_holds = file.read_to_string(&mut last).is_ok() && last.ends_with(HOLDS_MARK);
        match record_holder(&path, had_holds) {
            // The lock works without the holder's name.
            Err(error) if is_full(error.kind()) => {}
            written => written.map_err(failed)?,
        }
        Ok(Self { file, had_holds })
    }

    /// Leaves the [`HOLDS_MARK`].
    pub(crate) fn mark_holds(&self, folder: &Path) {
        if !self.had_holds {
            // Without the mark, the next start only keeps more than it must.
            let _ = record_holder(&folder.join(LOCK_FILE), true);
        }
    }
}

/// Records the holder's process id, host name and boot id.
fn record_holder(path: &Path, has_holds: bool) -> io::Result<()> {
    let host = rustix::system::uname();
    let host = host.nodename().to_string_lossy();
    let mark = if has_holds { HOLDS_MARK } else { "" };
    let text = format!("{} on {host}\n{}{mark}", std::process::id(), boot_id());
    // Write through a second descriptor, because other hosts see the data only after a close.
    private_file::write_in_place(&private_file::open(path)?, text.as_bytes())
}

pub(crate) fn boot_id() -> String {
    let id = fs::read_to_string(BOOT_ID).unwrap_or_default();
    id.trim().to_owned()
}

fn in_use(folder: &Path, holder: &str) -> OpenError {
    let path = folder.to_owned();
    let mut lines = holder.lines().map(str::trim);
    let pid = lines.next().filter(|pid| !pid.is_empty());
    let pid = pid.unwrap_or("unknown").to_owned();
    match lines.next() {
        Some(boot) if boot != boot_id() => OpenError::InUseElsewhere { path, pid },
        _ => OpenError::InUse { path, pid },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_inherited_descriptor_keeps_no_lock() {
        let folder = tempfile::tempdir().unwrap();
        let lock = FolderLock::take(folder.path()).unwrap();
        let _inherited = lock.file.try_clone().unwrap();
        assert!(FolderLock::take(folder.path()).is_err());
        drop(lock);
        assert!(FolderLock::take(folder.path()).is_ok());
    }
}

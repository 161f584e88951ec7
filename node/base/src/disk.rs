//! Disk errors and limits, and reads that do not wait for the disk.

use std::fs::File;
use std::io::{ErrorKind, IoSliceMut};
use std::ops::Range;

use bytes::Bytes;
use rustix::io::{ReadWriteFlags, preadv2};
use rustix::process::{Resource, getrlimit};

use crate::buffers::Buffer;

/// Whether the error means a full disk or an exceeded quota.
pub const fn is_full(error: ErrorKind) -> bool {
    matches!(error, ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

/// The largest file that this process may write (`ulimit -f`).
pub fn largest_file() -> u64 {
    getrlimit(Resource::Fsize).current.unwrap_or(u64::MAX)
}

/// Reads a range if all of it is in the page cache. Never waits for the disk.
pub fn read_resident(file: &File, range: &Range<u64>) -> Option<Bytes> {
    let length = usize::try_from(range.end - range.start).ok()?;
    let mut buffer = Buffer::new(length);
    let target = &mut [IoSliceMut::new(&mut buffer)];
    let read = preadv2(file, target, range.start, ReadWriteFlags::NOWAIT);
    (read == Ok(length)).then(|| buffer.freeze(length))
}

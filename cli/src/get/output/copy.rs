//! File-to-file copying, with `copy_file_range` where possible.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileExt as _;

use rustix::fs::copy_file_range;
use rustix::io::Errno;
use tokio_util::sync::CancellationToken;

use super::common::check;

/// The buffer size of the read/write fallback.
const BUFFER_BYTES: usize = 256 * 1024;

/// Bytes that the kernel is asked to copy at a time.
const KERNEL_BYTES: usize = 16 * 1024 * 1024;

/// Copies `run` of `source` to `target`, from byte `to` on.
pub(super) fn copy(
    source: &File,
    target: &File,
    run: Range<u64>,
    mut to: u64,
    stop: &CancellationToken,
) -> io::Result<()> {
    let mut from = run.start;
    while from < run.end {
        check(stop)?;
        let ask = at_most(run.end - from, KERNEL_BYTES);
        match copy_file_range(
            source.as_fd(),
            Some(&mut from),
            target.as_fd(),
            Some(&mut to),
            ask,
        ) {
            Ok(1..) | Err(Errno::INTR) => {}
            // Some file systems fail or copy nothing here. The fallback reports any real error.
            Ok(0) | Err(_) => return copy_buffered(source, target, from..run.end, to, stop),
        }
    }
    Ok(())
}

fn copy_buffered(
    source: &File,
    target: &File,
    run: Range<u64>,
    mut to: u64,
    stop: &CancellationToken,
) -> io::Result<()> {
    let mut buffer = vec![0; at_most(run.end - run.start, BUFFER_BYTES)];
    let mut from = run.start;
    while from < run.end {
        check(stop)?;
        let ask = at_most(run.end - from, BUFFER_BYTES);
        source.read_exact_at(&mut buffer[..ask], from)?;
        target.write_all_at(&buffer[..ask], to)?;
        from += ask as u64;
        to += ask as u64;
    }
    Ok(())
}

fn at_most(bytes: u64, limit: usize) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX).min(limit)
}

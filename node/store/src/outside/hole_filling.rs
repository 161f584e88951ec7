//! Makes a file that was written out of order as safe against power cuts as one that was written in order.
//!
//! The kernel writes a file back from its start, and the length on disk follows. Holes reach the disk only if that
//! happened while blocks were missing. A quick download has none, and so does not wait for the disk at all.

use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::ops::Range;
use std::thread;
use std::time::Duration;

use fiemap::{Fiemap, FiemapExtentFlags};
use rustix::fs::{Advice, fadvise};

const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// After this many polls, the whole file is synced.
const MAX_POLLS: u32 = 1000;

/// Writes back the parts of a complete file that lie before its last byte on disk. Blocking.
///
/// # Errors
/// If the disk fails.
pub fn fill_holes(file: &File) -> io::Result<()> {
    match write_back_holes(file) {
        Ok(true) => Ok(()),
        Ok(false) | Err(_) => file.sync_data(),
    }
}

/// Returns whether the holes were filled in time.
fn write_back_holes(file: &File) -> io::Result<bool> {
    let found = holes(file)?;
    let Some(end) = found.last().map(|hole| hole.end) else {
        return Ok(true);
    };
    for hole in found {
        // This starts to write the range's dirty pages.
        let length = NonZeroU64::new(hole.end - hole.start);
        fadvise(file, hole.start, length, Advice::DontNeed)?;
    }
    for _ in 0..MAX_POLLS {
        thread::sleep(POLL_INTERVAL);
        if holes(file)?.first().is_none_or(|hole| hole.start >= end) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The ranges that are not on disk although later ones are.
fn holes(file: &File) -> io::Result<Vec<Range<u64>>> {
    let in_memory = FiemapExtentFlags::UNWRITTEN | FiemapExtentFlags::DELALLOC;
    let (mut holes, mut end) = (Vec::new(), 0);
    for extent in Fiemap::new(file) {
        let extent = extent?;
        if extent.fe_flags.intersects(in_memory) {
            continue;
        }
        if extent.fe_logical > end {
            holes.push(end..extent.fe_logical);
        }
        end = extent.fe_logical + extent.fe_length;
    }
    Ok(holes)
}

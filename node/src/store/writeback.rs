//! Keeps the kernel from leaving holes in a lent file on the disk.
//!
//! A running `sync` takes only the pages that were dirty when it began. It skips blocks that have filled gaps since
//! then, and leaves a file of full length with holes. A further sync adds those blocks to it.

use std::fs::File;
use std::sync::{Arc, Barrier};
use std::{io, thread};

use fiemap::{Fiemap, FiemapExtentFlags};
use tracing::warn;

/// The offset of the first byte that the kernel has not begun to write to the disk.
pub(super) fn first_delayed(file: &File) -> io::Result<Option<u64>> {
    for extent in Fiemap::new(file) {
        let extent = extent?;
        if extent.fe_flags.contains(FiemapExtentFlags::DELALLOC) {
            return Ok(Some(extent.fe_logical));
        }
    }
    Ok(None)
}

/// Whether writeback has begun, but has not reached the offset from which the file was written in order.
pub(super) fn writeback_may_skip(file: &File, in_order_from: u64) -> bool {
    first_delayed(file).map_or(true, |first| {
        first.is_some_and(|at| (1..in_order_from).contains(&at))
    })
}

/// Syncs the file in the background. Blocks until the thread runs, because the process may be about to exit.
pub(super) fn start_sync(file: Arc<File>) -> io::Result<()> {
    let started = Arc::new(Barrier::new(2));
    let starting = Arc::clone(&started);
    thread::Builder::new()
        .name("store-sync".to_owned())
        .spawn(move || {
            starting.wait();
            if let Err(error) = file.sync_data() {
                warn!(%error, "cannot write an output to the disk");
            }
        })?;
    started.wait();
    Ok(())
}

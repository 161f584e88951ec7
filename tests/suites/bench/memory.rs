//! Faults memory in before a measurement.
//!
//! A virtual machine may return free memory to its hypervisor, and writing to such memory is four times slower. With
//! sixteen hosts that write 3 GB in total, this takes up to a quarter of two processors. Real hosts have no such cost.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use rustix::fs::{FallocateFlags, MemfdFlags, fallocate, memfd_create};
use rustix::system::sysinfo;

/// Only contiguous free ranges of at least this size are returned to the hypervisor.
const PIECE: usize = 2 * 1024 * 1024;
const PAGE: u64 = 4096;

/// Holds one page of every [`PIECE`], so that the rest is not returned to the hypervisor.
pub(crate) struct Memory(#[expect(dead_code, reason = "held")] File);

impl Memory {
    /// Touches `needed` bytes, at most half of the free memory, then frees nearly all of it.
    pub(crate) fn warm(needed: u64) -> Option<Self> {
        Self::touch(needed)
            .inspect_err(|error| eprintln!("no memory is taken beforehand: {error}"))
            .ok()
    }

    fn touch(needed: u64) -> io::Result<Self> {
        let memory = sysinfo();
        let free = memory.freeram * u64::from(memory.mem_unit);
        let bytes = needed.min(free / 2);
        let pages = File::from(memfd_create("memory", MemfdFlags::CLOEXEC)?);
        let used = vec![1; PIECE];
        for at in (0..bytes).step_by(PIECE) {
            pages.write_all_at(&used, at)?;
        }
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        for at in (0..bytes).step_by(PIECE) {
            fallocate(&pages, flags, at + PAGE, PIECE as u64 - PAGE)?;
        }
        Ok(Self(pages))
    }
}

/// Prepares for a transfer that starts at once: syncs the disks, brings `input` into the page cache, and touches `bytes`
/// of memory in large pieces, as large writes use them. Such pieces return to the hypervisor within seconds.
pub(crate) fn prepare_transfer(input: &Path, bytes: u64) {
    rustix::fs::sync();
    let scratch = tempfile::tempfile().unwrap();
    let used = vec![1; PIECE];
    for at in (0..bytes * 5 / 4).step_by(PIECE) {
        scratch.write_all_at(&used, at).unwrap();
    }
    io::copy(&mut File::open(input).unwrap(), &mut io::sink()).unwrap();
}

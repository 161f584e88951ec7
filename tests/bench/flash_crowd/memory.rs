//! Faults memory in before a measurement.
//!
//! A virtual machine may return free memory to its hypervisor, and writing to such memory is four times slower. With
//! sixteen hosts that write 3 GB in total, this takes up to a quarter of two processors. Real hosts have no such cost.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use rustix::fs::{FallocateFlags, MemfdFlags, fallocate, memfd_create};
use rustix::system::sysinfo;

use super::Plan;

/// Only contiguous free ranges of at least this size are returned to the hypervisor.
const PIECE: usize = 2 * 1024 * 1024;
const PAGE: u64 = 4096;
/// The memory that a host needs apart from its files; libtorrent needs the most.
const HOST_BYTES: u64 = 128 * 1024 * 1024;

/// Holds one page of every [`PIECE`], so that the rest is not returned to the hypervisor.
pub(super) struct Memory(#[expect(dead_code, reason = "held")] File);

impl Memory {
    /// Touches as much memory as `plan` needs, at most half of the free memory, then frees nearly all of it.
    pub(super) fn warm(plan: &Plan) -> io::Result<Self> {
        // Each host writes a cache and an output.
        let needed = plan.hosts as u64 * (2 * plan.file.0 + HOST_BYTES);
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

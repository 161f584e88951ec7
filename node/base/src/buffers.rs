//! Reusable buffers for blocks.
//!
//! The allocator returns large allocations to the kernel, so a fresh one costs a page fault for every 4 KiB.
//!
//! The pool keeps at most 32 MiB spare, and none in an idle node. A plain block needs only small allocations besides.

use std::ops::{Deref, DerefMut};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use dfnode_tracker::MIN_BLOCK_BYTES;

/// The limit on the memory of unused buffers. Fuzzing reuses none, so that a sanitizer knows where each one ends.
const MAX_SPARE_BYTES: usize = if cfg!(fuzzing) { 0 } else { 32 * 1024 * 1024 };

/// Buffers start at a multiple of this. AMD's Zen 3 copies ten times slower if the target lies 1 to 31 bytes further into
/// its page than the source, and a large allocation starts 16 bytes into a page.
pub const ALIGNMENT: usize = if cfg!(fuzzing) { 1 } else { 64 };

static POOL: Mutex<Pool> = Mutex::new(Pool::new());

/// Bytes that return to the pool when dropped. They start with the contents of an earlier block, so overwrite them all.
#[derive(Default)]
pub struct Buffer {
    memory: Vec<u8>,
    start: usize,
    length: usize,
}

impl Buffer {
    /// Takes a spare buffer, or allocates one.
    pub fn new(length: usize) -> Self {
        let padded = length + ALIGNMENT - 1;
        let spare = (padded > MIN_BLOCK_BYTES as usize / 2).then(|| pool().take(padded));
        let memory = spare.flatten().unwrap_or_else(|| vec![0; padded]);
        let start = memory.as_ptr().addr().wrapping_neg() % ALIGNMENT;
        Self {
            memory,
            start,
            length,
        }
    }

    /// Shares the first `length` bytes.
    pub fn freeze(mut self, length: usize) -> Bytes {
        self.length = self.length.min(length);
        Bytes::from_owner(self)
    }
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.memory[self.start..][..self.length]
    }
}

impl DerefMut for Buffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.start..][..self.length]
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        pool().give(std::mem::take(&mut self.memory));
    }
}

/// Frees the unused buffers. Called periodically, so that an idle node holds none.
pub fn release_spare() {
    *pool() = Pool::new();
}

fn pool() -> MutexGuard<'static, Pool> {
    POOL.lock().unwrap_or_else(PoisonError::into_inner)
}

struct Pool {
    spare: Vec<Vec<u8>>,
    bytes: usize,
}

impl Pool {
    const fn new() -> Self {
        Self {
            spare: Vec::new(),
            bytes: 0,
        }
    }

    /// Takes the most recently used buffer that fits, because it is likely still in the processor's cache.
    fn take(&mut self, length: usize) -> Option<Vec<u8>> {
        let fitting = length..length.saturating_mul(2);
        let at = self
            .spare
            .iter()
            .rposition(|spare| fitting.contains(&spare.len()))?;
        self.bytes -= self.spare[at].len();
        Some(self.spare.remove(at))
    }

    fn give(&mut self, memory: Vec<u8>) {
        if memory.len() >= MIN_BLOCK_BYTES as usize && self.bytes + memory.len() <= MAX_SPARE_BYTES
        {
            self.bytes += memory.len();
            self.spare.push(memory);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1024 * 1024;

    #[test]
    fn only_fitting_buffers_are_reused() {
        let mut pool = Pool::new();
        pool.give(vec![0; MIB]);
        assert!(pool.take(MIB + 1).is_none());
        assert!(pool.take(MIB / 2).is_none());
        assert!(pool.take(MIB - 1).is_some());
        assert_eq!(pool.bytes, 0);
    }

    #[test]
    fn buffers_are_aligned_and_of_exact_length() {
        for length in [1, MIB, MIB - 7] {
            let buffer = Buffer::new(length);
            assert_eq!(
                (buffer.as_ptr().addr() % ALIGNMENT, buffer.len()),
                (0, length)
            );
        }
    }

    #[test]
    fn spare_memory_is_bounded() {
        let mut pool = Pool::new();
        for _ in 0..100 {
            pool.give(vec![0; MIB]);
        }
        assert_eq!(pool.spare.len() * MIB, MAX_SPARE_BYTES);
    }
}

//! The memory budget for bytes on their way from a source, or to a caller.
//!
//! Every transfer has an equal share of the budget, and sizes its chunks to fit. A transfer never waits for memory, so
//! a stalled one cannot block the others; it only counts as one of them. Bytes that a transfer is not ready for stay in
//! the kernel: in a socket's receive buffer, or in the cache file.

use std::sync::atomic::{AtomicUsize, Ordering};

/// The memory that all transfers of this process may hold together. With so many transfers that each gets only
/// [`MIN_SHARE_BYTES`], the total may exceed it.
///
/// A stalled transfer keeps the chunks of a larger share until it continues. The sum of those grows only with the
/// logarithm of their number.
const BUDGET_BYTES: usize = 120 * 1024 * 1024;
/// What a transfer holds beside its chunks: its connection, its task and the block that it fills.
const FIXED_BYTES: usize = 96 * 1024;
/// Smaller chunks would cost too many system calls.
const MIN_SHARE_BYTES: usize = 48 * 1024;
/// Larger chunks would leave the processor's cache before they are used.
const MAX_SHARE_BYTES: usize = 1024 * 1024;

static TRANSFERS: AtomicUsize = AtomicUsize::new(0);

/// Counts one transfer until it is dropped.
#[derive(Debug)]
pub struct BudgetShare(());

impl BudgetShare {
    /// Counts a new transfer.
    pub fn take() -> Self {
        TRANSFERS.fetch_add(1, Ordering::Relaxed);
        Self(())
    }
}

impl Drop for BudgetShare {
    fn drop(&mut self) {
        TRANSFERS.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The length of the next chunk of a transfer that holds up to `chunks` of them at once.
///
/// It is a power of two, so that buffers can be reused and hashing stays aligned.
pub fn chunk_bytes(chunks: usize) -> usize {
    1 << (share_bytes(TRANSFERS.load(Ordering::Relaxed)) / chunks).ilog2()
}

fn share_bytes(transfers: usize) -> usize {
    let share = (BUDGET_BYTES / transfers.max(1)).saturating_sub(FIXED_BYTES);
    share.clamp(MIN_SHARE_BYTES, MAX_SHARE_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_fit_the_budget_and_never_vanish() {
        assert_eq!(share_bytes(1), MAX_SHARE_BYTES);
        for transfers in 1..=BUDGET_BYTES / (MIN_SHARE_BYTES + FIXED_BYTES) {
            assert!(transfers * (share_bytes(transfers) + FIXED_BYTES) <= BUDGET_BYTES);
        }
        assert_eq!(share_bytes(1_000_000), MIN_SHARE_BYTES);
    }
}

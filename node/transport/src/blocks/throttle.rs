//! Sends a block within an upload limit. Its bytes leave in small slices, so the receiver sees a slow link instead of
//! silence, and a cancelled block costs only what was sent.
//!
//! A lane carries one block at a time, so at the limit a smaller block passes larger ones on a QUIC stream. Deltas stay
//! on the lane.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use dfnode_base::limits::TransferLimiter;
use dfnode_tracker::{MAX_BLOCK_BYTES, MIN_BLOCK_BYTES};

use crate::blocks::body::BlockAnnouncement;
use crate::blocks::header::BlockHeader;

/// The number of block sizes, which are powers of two.
pub(crate) const SIZES: usize = (MAX_BLOCK_BYTES / MIN_BLOCK_BYTES).ilog2() as usize + 1;

/// The index of the smallest block size that holds this block.
pub(crate) fn size_index(header: &BlockHeader) -> usize {
    let length = header.length.clamp(MIN_BLOCK_BYTES, MAX_BLOCK_BYTES);
    (length.next_power_of_two() / MIN_BLOCK_BYTES).ilog2() as usize
}

/// The limit under which a block is sent.
#[derive(Clone)]
pub struct Throttle {
    meter: Arc<TransferLimiter>,
    on_sent: Arc<dyn Fn(u64) + Send + Sync>,
}

impl fmt::Debug for Throttle {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.meter.fmt(formatter)
    }
}

impl Throttle {
    /// Creates a throttle that calls `on_sent` with the plain bytes of each slice.
    pub fn new(meter: Arc<TransferLimiter>, on_sent: impl Fn(u64) + Send + Sync + 'static) -> Self {
        Self {
            meter,
            on_sent: Arc::new(on_sent),
        }
    }

    pub(crate) fn is_exhausted(&self) -> bool {
        self.meter.is_exhausted()
    }

    /// Waits until the payload's slice at offset `at` may be sent, and returns its length of 1 to `most` bytes.
    ///
    /// The limit counts plain bytes, so a slice of a compressed block costs its part of the plain length.
    pub(crate) async fn next_slice(
        &self,
        block: BlockAnnouncement,
        at: usize,
        most: usize,
    ) -> usize {
        let plain = u64::from(block.header.length).max(1);
        let payload = (block.payload_bytes() as u64).max(1);
        let fitting = self.meter.turn_bytes().min(plain) * payload / plain;
        let length = usize::try_from(fitting.max(1)).unwrap_or(most).min(most);
        let cost_to = |offset: usize| offset as u64 * plain / payload;
        let cost = cost_to(at + length) - cost_to(at);
        self.meter.take(cost).await;
        (self.on_sent)(cost);
        length
    }
}

/// The number of blocks of each size that a link's lanes have yet to deliver.
#[derive(Debug, Default)]
pub(crate) struct UndeliveredBlockCounts([AtomicUsize; SIZES]);

/// Counts a block in a [`UndeliveredBlockCounts`] until it is dropped.
pub(crate) struct UndeliveredBlockGuard<'a>(&'a AtomicUsize);

impl UndeliveredBlockCounts {
    pub(crate) fn enter(&self, header: &BlockHeader) -> UndeliveredBlockGuard<'_> {
        let count = &self.0[size_index(header)];
        count.fetch_add(1, Ordering::Relaxed);
        UndeliveredBlockGuard(count)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.iter().all(|it| it.load(Ordering::Relaxed) == 0)
    }

    pub(crate) fn has_larger_than(&self, header: &BlockHeader) -> bool {
        let larger = &self.0[size_index(header) + 1..];
        larger.iter().any(|count| count.load(Ordering::Relaxed) > 0)
    }
}

impl Drop for UndeliveredBlockGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

//! Runs: blocks that share one offer and one slot at each end. Within a zone they are consecutive.
//!
//! On a fast link a block passes in less time than its offer costs. The holder therefore writes into the offer's id how
//! many blocks it allows, and the receiver may answer with that many `Want` messages. Released nodes allow one block,
//! and treat the id as opaque.
//!
//! A run delays its blocks at every hop. That costs nothing while other files keep the links busy, so runs are longer
//! then, and a reader of the source waits for a whole run before it signs and offers its blocks.

use std::time::Duration;

use dfnode_gossip::PeerId;

use super::SwarmSession;
use super::concurrency::MANY_PARTNERS;
use crate::context::Context;
use crate::file::ids::BlockIndex;
use crate::load::slots::SlotPool;
use crate::source_read::SigningInterval;

/// The bits of an offer's id that number the offers. The others hold the length of the run, less one.
const SERIAL_BITS: u32 = 27;
/// The most blocks in a run.
const MAX_RUN_BLOCKS: u32 = 1 << (u32::BITS - SERIAL_BITS);
/// The most bytes in a run of several blocks. Longer runs save little more, and leave the processor's cache.
const MAX_RUN_BYTES: u64 = 1 << 20;
/// In a small swarm, a file of this length has enough runs of twice that size.
const LONG_FILE_BYTES: u64 = 256 << 20;
/// Up to this rate, in bytes per second, blocks travel singly, because a run would delay other blocks at every hop.
const SLOW_RATE: u64 = 25_000_000;
/// The same in a small swarm, where a block makes few hops.
const SLOW_RATE_OF_FEW: u64 = 15_000_000;
/// A run's size in bytes is this many milliseconds times the amount by which the host's rate exceeds the slow rate.
const RUN_MILLIS: u64 = 20;
/// A run takes at most a second divided by this at the rate of its own direction, which may be the slower one.
const RUNS_PER_SECOND: u64 = 10;
/// Above this rate, even a run passes faster than an offer's round trip, and a host adds a slot for each such further rate.
const FAST_RATE: u64 = 500_000_000;
const RATE_PER_SLOT: u64 = 30_000_000;
/// A reader waits this long for a whole run, for each other busy file.
const GATHER_TIME: Duration = Duration::from_millis(30);

/// The id of the offer with this serial number that allows `blocks` blocks.
pub(super) const fn offer_id(serial: u32, blocks: u32) -> u32 {
    (serial % (1 << SERIAL_BITS)) | ((blocks - 1) << SERIAL_BITS)
}

/// How many blocks the offer with this id allows.
pub(super) const fn allowed_by(offer_id: u32) -> u32 {
    (offer_id >> SERIAL_BITS) + 1
}

/// The length of a run, at least 1, for a host whose rate exceeds the slow one by `excess` bytes per second.
fn blocks_at(excess: u64, block_bytes: u32, most_bytes: u64) -> u32 {
    let bytes = (excess / 1000 * RUN_MILLIS).min(most_bytes);
    let blocks = bytes.checked_div(block_bytes.into()).unwrap_or(0);
    u32::try_from(blocks).map_or(MAX_RUN_BLOCKS, |blocks| blocks.clamp(1, MAX_RUN_BLOCKS))
}

impl SwarmSession {
    /// The longest run that this node exchanges with `peer` in the direction of `slots`.
    pub(super) fn run_blocks(&self, cx: &Context<'_>, slots: &SlotPool, peer: &PeerId) -> u32 {
        if self.is_far(peer) {
            return self.run_across();
        }
        self.near_run_blocks(cx, slots)
    }

    /// The longest run within this node's zone.
    pub(super) fn near_run_blocks(&self, cx: &Context<'_>, slots: &SlotPool) -> u32 {
        let rate = slots.rate(cx.now);
        self.run_blocks_at(cx, rate, rate / RUNS_PER_SECOND)
    }

    /// The longest run of at most `limit` bytes, in a direction in which peers move `rate` bytes per second.
    fn run_blocks_at(&self, cx: &Context<'_>, rate: u64, limit: u64) -> u32 {
        let Some(layout) = self.meta.as_ref().map(|meta| meta.layout) else {
            return 1;
        };
        let (slow, most_bytes) = if self.concurrency.partners >= MANY_PARTNERS {
            (SLOW_RATE, MAX_RUN_BYTES)
        } else if layout.length() >= Some(LONG_FILE_BYTES) {
            (SLOW_RATE_OF_FEW, 2 * MAX_RUN_BYTES)
        } else {
            (SLOW_RATE_OF_FEW, MAX_RUN_BYTES)
        };
        // Reading many files can take all processor time, so that the rate of peers says little about the link.
        let best = rate.max(cx.slots.downloads.total_rate(cx.now));
        let others = u64::from(cx.slots.busy_besides(cx.now, &self.task));
        let excess = rate.saturating_sub(slow) + others * best.saturating_sub(slow);
        blocks_at(excess, layout.block_bytes(), most_bytes.min(limit))
    }

    /// How a read of the source gathers its blocks.
    pub(crate) fn signing(&self, cx: &Context<'_>) -> SigningInterval {
        let run = self.run_blocks_at(cx, cx.slots.uploads.total_rate(cx.now), u64::MAX);
        let others = if run > 1 {
            cx.slots.busy_besides(cx.now, &self.task)
        } else {
            0
        };
        SigningInterval::new(self.have.len(), run, GATHER_TIME * others)
    }

    /// Adapts this task's limit and the host's slots to the round trip and the current rate.
    ///
    /// Both directions get the same number, because a host whose neighbours offer more than it accepts wastes their
    /// slots on declined offers.
    pub(super) fn allow_for_distance(&mut self, cx: &mut Context<'_>) {
        let busiest = cx.slots.busiest(cx.now);
        let blocks = self.near_run_blocks(cx, busiest);
        let run_bytes = u64::from(blocks) * u64::from(self.concurrency.block_bytes);
        let added = self.distance.transfers(busiest.rate(cx.now), run_bytes);
        self.concurrency.for_distance = added.min(busiest.max_added());
        let for_rate = busiest.rate(cx.now).saturating_sub(FAST_RATE) / RATE_PER_SLOT;
        let for_rate = usize::try_from(for_rate)
            .unwrap_or(usize::MAX)
            .min(busiest.max_added() / 2);
        cx.slots.widen(cx.now, added.max(for_rate));
    }

    /// The length of a block of the current version.
    pub(crate) fn bytes_of(&self, block: BlockIndex) -> u64 {
        let range = self.meta.as_ref().map(|meta| meta.layout.range_of(block));
        range.map_or(0, |range| range.end - range.start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_offer_id_carries_its_length() {
        for blocks in [1, 2, MAX_RUN_BLOCKS] {
            for serial in [0, 7, u32::MAX] {
                assert_eq!(allowed_by(offer_id(serial, blocks)), blocks);
            }
        }
        assert_eq!(offer_id(77, 1), 77, "as released nodes number them");
    }

    #[test]
    fn runs_grow_with_the_rate() {
        let mbit = [0, 10, 200, 800, 100_000];
        let of =
            |block_bytes| mbit.map(|mbit| blocks_at(mbit * 125_000, block_bytes, MAX_RUN_BYTES));
        assert_eq!(of(32 << 10), [1, 1, 15, 32, 32]);
        assert_eq!(of(512 << 10), [1, 1, 1, 2, 2]);
        assert_eq!(of(4 << 20), [1; 5]);
    }
}

//! How long a neighbour may be silent before its transfers are given up.
//!
//! The first timeout is short, so that other neighbours soon replace a dead one. It follows the round trip and grows
//! whenever it expires, so that a slow neighbour still delivers.
//!
//! | observation | reaction |
//! |---|---|
//! | no byte of a block for the neighbour's timeout | The block is requested again, from any neighbour. This one gets one request at a time until it delivers. |
//! | a silent neighbour | It is not relied on after `QUIET`; if it wants no blocks, after an `AskDigests` unanswered for `IDLE_TIMEOUT` or four round trips. |
//!
//! A neighbour's timeout is the stretched `IDLE_TIMEOUT` or four round trips. Each expiry multiplies it by four, up to
//! 16 s, and a quick transfer shortens it again. A transfer may also pause for a quarter of the time that it has run. A
//! receiver whose blocks do not come repeats `Room`, so that the holder keeps the uploads. Within a zone, a holder that
//! has two requests and whose last block took `SLOW_BLOCK_TIME` does not get a receiver's last two slots while a holder
//! that was over four times as fast has useful blocks and no request.

use std::time::Duration;

use dfnode_gossip::PeerId;

use crate::context::Context;

/// The shortest timeout of a transfer that makes no progress.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_millis(500);
/// The factor by which an expired timeout grows, and by which a timeout exceeds an observed time.
const FACTOR: u32 = 4;
/// The longest timeout.
const MAX_TIMEOUT: Duration = Duration::from_secs(16);

/// The timeout of one neighbour.
#[derive(Debug)]
pub(super) struct TransferTimeout(Duration);

impl TransferTimeout {
    pub(super) const fn new() -> Self {
        Self(IDLE_TIMEOUT)
    }

    pub(super) fn timeout(&self, cx: &Context<'_>, peer: &PeerId) -> Duration {
        let link = cx.links.get(peer);
        let round_trip = link.map_or(Duration::ZERO, |link| link.round_trip);
        let multiplied = cx.multiplier_for(peer).timeout(IDLE_TIMEOUT);
        round_trip
            .saturating_mul(FACTOR)
            .max(multiplied)
            .clamp(self.0, MAX_TIMEOUT)
    }

    /// The timeout of a transfer that made progress for the time `invested`, which giving it up would waste.
    pub(super) fn timeout_after(
        &self,
        cx: &Context<'_>,
        peer: &PeerId,
        invested: Duration,
    ) -> Duration {
        (invested / FACTOR).clamp(self.timeout(cx, peer), MAX_TIMEOUT)
    }

    pub(super) fn note_expiry(&mut self) {
        self.0 = (self.0 * FACTOR).min(MAX_TIMEOUT);
    }

    /// Shortens the timeout again after a quick transfer.
    pub(super) fn note_transfer(&mut self, took: Duration) {
        self.0 = (took * FACTOR).clamp(IDLE_TIMEOUT, self.0);
    }
}

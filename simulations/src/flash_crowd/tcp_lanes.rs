//! What TCP adds to a transfer between distant hosts: handshakes, slow start, the way there, and the answer's way back.
//!
//! A lane carries one block at a time. The time that a small window wastes passes before the block's bytes flow.

use std::collections::VecDeque;
use std::time::Duration;

use dfnode_tracker::BlockIndex;

use super::transfers::Transfer;
use super::{Event, World, micros};

/// Linux begins with ten segments.
const INITIAL_WINDOW_BYTES: u64 = 14_480;
/// Linux halves the window for each retransmission timeout that passes idle. That is this much plus a round trip.
const LEAST_TIMEOUT: Duration = Duration::from_millis(200);
/// TCP, TLS and the receiver's `ready`.
const LANE_HANDSHAKES: u32 = 3;
/// The source speaks plain HTTP.
const SOURCE_HANDSHAKES: u32 = 1;

/// A TCP connection, in the direction of its blocks.
#[derive(Debug, Default)]
pub(super) struct TcpLane {
    /// The congestion window in bytes, or 0 before the handshakes.
    window: u64,
    /// When the last bytes left.
    idle_since: u64,
    /// The first block is being sent, and the others wait.
    queue: VecDeque<Transfer>,
}

impl TcpLane {
    /// How long the sender of `bytes` waits for acknowledgements. `full` is the window that fills the link.
    fn stall(&mut self, now: u64, bytes: u64, round_trip: Duration, full: u64) -> Duration {
        let halvings = (now - self.idle_since) / micros(LEAST_TIMEOUT + round_trip);
        self.window = (self.window >> halvings.min(63)).max(INITIAL_WINDOW_BYTES);
        let (mut left, mut stall) = (bytes, 0);
        while left > self.window && self.window < full {
            stall += micros(round_trip) * (full - self.window) / full;
            left -= self.window;
            self.window *= 2;
        }
        Duration::from_micros(stall)
    }
}

impl World {
    /// The time that the connection loses before `bytes` flow at the link's rate.
    fn stall(&mut self, from: usize, to: usize, bytes: u64, handshakes: u32) -> Duration {
        let round_trip = self.latency(from, to) * 2;
        let full = self.scenario.host_bits_per_sec / 8 * micros(round_trip) / 1_000_000;
        let lane = self.lanes.entry((from, to)).or_default();
        let handshakes = if lane.window == 0 { handshakes } else { 0 };
        round_trip * handshakes + lane.stall(self.now, bytes, round_trip, full)
    }

    /// What TCP adds to a request of `reader` to the source.
    pub(super) fn source_stall(&mut self, reader: usize) -> Duration {
        let piece = self.layout.piece_bytes().into();
        self.stall(self.source_host, reader, piece, SOURCE_HANDSHAKES)
    }

    /// Notes that the last bytes of a block have left `from`, and begins the next block.
    pub(super) fn lane_moves_on(&mut self, from: usize, to: usize) {
        if let Some(lane) = self.lanes.get_mut(&(from, to)) {
            lane.idle_since = self.now;
            lane.queue.pop_front();
            self.begin_first(from, to);
        }
    }

    pub(super) fn enqueue(&mut self, transfer: Transfer) {
        let Transfer { from, to, .. } = transfer;
        let queue = &mut self.lanes.entry((from, to)).or_default().queue;
        queue.push_back(transfer);
        if queue.len() == 1 {
            self.begin_first(from, to);
        }
    }

    /// Drops a cancelled block that still waits. One that has begun is sent in full, because it is in the socket.
    pub(super) fn dequeue(&mut self, from: usize, to: usize, block: BlockIndex) {
        if let Some(TcpLane { queue, .. }) = self.lanes.get_mut(&(from, to))
            && let Some(behind) = queue.iter().skip(1).position(|one| one.block == block)
        {
            queue.remove(behind + 1);
        }
    }

    fn begin_first(&mut self, from: usize, to: usize) {
        let lane = self.lanes.get(&(from, to));
        if let Some(&transfer) = lane.and_then(|lane| lane.queue.front()) {
            let stall = self.stall(from, to, self.on_wire(transfer.block), LANE_HANDSHAKES);
            self.later(stall, Event::WindowOpen(Box::new(transfer)));
        }
    }

    /// The blocks that the lanes to or from `node` are sending.
    pub(super) fn on_lanes(&self, node: usize) -> Vec<Transfer> {
        let firsts = self.lanes.values().filter_map(|lane| lane.queue.front());
        let own = firsts.filter(|one| one.from == node || one.to == node);
        own.copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUND_TRIP: Duration = Duration::from_millis(40);

    #[test]
    fn a_window_grows_with_use_and_shrinks_when_idle() {
        let mut lane = TcpLane::default();
        let stalls = [0, 0, 0, 250_000, 5_000_000]
            .map(|now| lane.stall(now, 256 << 10, ROUND_TRIP, 500_000).as_millis());
        assert_eq!(stalls, [142, 21, 0, 21, 142]);
    }
}

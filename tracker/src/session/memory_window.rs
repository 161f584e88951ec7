//! The session of a node that cannot store the file, and holds only a moving *window* of its blocks in memory.
//!
//! Neighbours may fetch those blocks while they last. Nodes that stream the same part at the same time are
//! *companions*: each takes a share of the blocks from the holders, and the rest from the others.

use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

use super::cross_zone::gateway_score;
use super::neighbour::{HandshakeState, Neighbour};
use super::{SwarmSession, front_due};
use crate::context::Context;
use crate::file::block_set::BlockSet;
use crate::file::ids::BlockIndex;
use crate::file::memory_window::{PeerAvailability, Window};
use crate::file::wanted_ranges::{MAX_PARTS, Part};
use crate::output::Output;

/// How often the neighbours are told which blocks have left the window.
const HELLO_PERIOD: Duration = Duration::from_millis(250);
/// A neighbour that has gained a block within this time is expected to get the others too.
const GROWING_FOR: Duration = Duration::from_secs(2);
/// Companions divide the file into stripes of at least this length.
const STRIPE_BYTES: u32 = 512 * 1024;
/// A tick in which this node only waits for companions counts this much, and any other tick takes one off.
const IDLE_TICK_COST: u32 = 3;
/// At this count, the companion that owes the next block is not relied on for [`LAGGARD_TIME`].
const MAX_IDLE_COUNT: u32 = 6 * IDLE_TICK_COST;
const LAGGARD_TIME: Duration = Duration::from_secs(5);

impl SwarmSession {
    /// Opens an empty window. Of the held blocks, only the `stored` ones remain.
    pub(crate) fn open_window(&mut self, cx: &mut Context<'_>, stored: &BlockSet) {
        self.have = self.have.iter_matching([stored], []).collect();
        let mut window = Box::<Window>::default();
        if !stored.is_empty() {
            window.digests_stored = self.ledger.known().clone();
        }
        self.window = Some(window);
        self.apply_scope();
        self.release_all_wanted(cx);
        self.resend_hello(cx);
    }

    /// Sets the blocks to fetch, and forgets those that the driver has `dropped`.
    pub(crate) fn move_window(
        &mut self,
        cx: &mut Context<'_>,
        wanted: BlockSet,
        dropped: &BlockSet,
    ) {
        let Some(window) = &mut self.window else {
            return;
        };
        if !dropped.is_empty() {
            window.in_memory.subtract(dropped);
            window.hello_due.get_or_insert(cx.now + HELLO_PERIOD);
            self.have.subtract(dropped);
        } else if window.wanted.runs() == wanted.runs() {
            return;
        }
        let needless: Vec<BlockIndex> = self.out.minus(&wanted).collect();
        window.wanted = wanted;
        for block in needless {
            self.cancel_wanted(cx, block);
        }
        self.apply_scope();
        self.front.1 = front_due(cx);
        self.divide_window(cx);
        self.request_offers(cx);
        self.arm_tick(cx.now);
    }

    /// Forgets the window and its blocks. Returns whether there was one.
    pub(crate) fn close_window(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(window) = self.window.take() else {
            return false;
        };
        self.have.subtract(&window.in_memory);
        self.apply_scope();
        self.resend_hello(cx);
        // The store has not got the digests that arrived meanwhile.
        let new: BlockSet = self.ledger.known().minus(&window.digests_stored).collect();
        for index in self.ledger.batches_of(&new.runs()) {
            if let Some(batch) = self.ledger.batch(index).cloned() {
                let task = self.task;
                cx.out.push_back(Output::KeepBatch { task, batch });
            }
        }
        true
    }

    /// Whether there is a window, and it waits only for its callers.
    pub(crate) fn is_window_full(&self) -> bool {
        let window = self.window.as_ref();
        window.is_some_and(|window| !window.wanted.has_beyond(&self.have))
    }

    /// The held blocks on which the coordinator can count.
    pub(crate) fn stored(&self) -> BlockSet {
        let mut stored = self.have.clone();
        if let Some(window) = &self.window {
            stored.subtract(&window.in_memory);
        }
        stored
    }

    /// The parts to register for. A node with a window always names some, so that no other relies on it as a reader or
    /// as a zone's gateway.
    pub(crate) fn registered_parts(&self) -> Vec<Part> {
        let (Some(window), Some(meta)) = (&self.window, &self.meta) else {
            return self
                .scope
                .to_register(self.meta.as_ref().map(|meta| &meta.layout), &self.have);
        };
        let runs = window.wanted.runs();
        if runs.is_empty() {
            return vec![self.scope.parts().last().copied().unwrap_or((0, None))];
        }
        let ranges = runs.iter().map(|run| meta.layout.range_of_run(run));
        let parts = ranges.map(|range| (range.start, Some(range.end.saturating_sub(1))));
        parts.take(MAX_PARTS).collect()
    }

    pub(crate) fn availability(&self, now: Now, block: BlockIndex) -> PeerAvailability {
        let Some(window) = &self.window else {
            return PeerAvailability::Certain;
        };
        let supplies = |peer: &Neighbour| {
            let is_growing = peer.wants
                && !peer.have.is_empty()
                && now.saturating_since(peer.grew) < GROWING_FOR;
            peer.is_partner() && (peer.have.contains(block) || is_growing)
        };
        if self.have.contains(block) || self.peers.values().any(supplies) {
            return PeerAvailability::Near;
        }
        let has_answered = |peer: &Neighbour| peer.state == HandshakeState::Known;
        if window.unread.contains(block) && self.peers.values().all(has_answered) {
            PeerAvailability::Absent
        } else {
            PeerAvailability::Unknown
        }
    }

    /// The blocks not to ask of `peer`, because they come from a local read or from companions.
    pub(super) fn expected_elsewhere(&self, peer: &PeerId) -> &BlockSet {
        match &self.window {
            Some(window) if !window.companions.contains(peer) => &window.of_companions,
            Some(_) | None => &self.reading,
        }
    }

    /// Updates the neighbours, and stops waiting for a companion that is too slow.
    pub(super) fn tick_window(&mut self, cx: &mut Context<'_>) {
        let awaited = self.awaited_companion(cx);
        let Some(window) = &mut self.window else {
            return;
        };
        window.laggards.retain(|_, until| cx.now < *until);
        match awaited {
            Some(peer) if window.idle_count >= MAX_IDLE_COUNT => {
                window.laggards.insert(peer, cx.now + LAGGARD_TIME);
            }
            Some(_) => window.idle_count += IDLE_TICK_COST,
            None => window.idle_count = window.idle_count.saturating_sub(1),
        }
        if window.hello_due.take_if(|due| cx.now >= *due).is_some() {
            self.resend_hello(cx);
        }
        self.divide_window(cx);
    }

    /// The companion that owes the next block, if this node has nothing else to fetch.
    fn awaited_companion(&self, cx: &Context<'_>) -> Option<PeerId> {
        let window = self.window.as_ref()?;
        let next = window.wanted.minus(&self.have).next()?;
        let mut own = window
            .wanted
            .iter_matching([], [&self.have, &window.of_companions]);
        if own.next().is_some() || !self.out.is_empty() || self.free_slots(cx) == 0 {
            return None;
        }
        let stripe = BlockIndex(next.0 / self.stripe_blocks());
        let companions = window.companions.iter().copied();
        companions.max_by_key(|peer| gateway_score(stripe, peer))
    }

    fn stripe_blocks(&self) -> u32 {
        let meta = self.meta.as_ref();
        meta.map_or(1, |meta| (STRIPE_BYTES / meta.layout.block_bytes()).max(1))
    }

    /// Finds the companions, and their shares of the window.
    pub(super) fn divide_window(&mut self, cx: &Context<'_>) {
        let stripe_blocks = self.stripe_blocks();
        let Some(window) = &mut self.window else {
            return;
        };
        window.companions.clear();
        window.of_companions = BlockSet::new();
        let Some(run) = window.wanted.runs().into_iter().next() else {
            return;
        };
        let span = run.end - run.start;
        let behind = BlockSet::all(run.start.saturating_sub(span));
        let within_reach = BlockSet::all(run.end + span);
        for (id, peer) in &self.peers {
            let is_close = (behind.is_empty() || peer.have.has_beyond(&behind))
                && !peer.have.has_beyond(&within_reach);
            let is_reliable = !cx.view.is_leech(id) && !window.laggards.contains_key(id);
            if peer.is_partner() && peer.wants && !peer.far && is_close && is_reliable {
                window.companions.push(*id);
            }
        }
        for stripe in run.start / stripe_blocks..run.end.div_ceil(stripe_blocks) {
            let score = |peer: &PeerId| gateway_score(BlockIndex(stripe), peer);
            let own = score(&cx.view.me());
            if window.companions.iter().any(|peer| score(peer) > own) {
                let first = stripe * stripe_blocks;
                window
                    .of_companions
                    .insert_run(first..first + stripe_blocks);
            }
        }
    }
}

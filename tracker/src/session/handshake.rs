//! Adding and removing neighbours, and the `Hello` handshake.

use dfnode_gossip::{Now, PeerId};

use super::concurrency::BlockCountsAtHandshake;
use super::neighbour::{HandshakeState, Neighbour};
use super::upload::abort_uploads;
use super::{MAX_NEIGHBOURS, SwarmSession};
use crate::context::Context;
use crate::file::block_set::BlockSet;
use crate::file::digest_ledger::BatchIndex;
use crate::load::priority::PriorityClass;
use crate::output::Output;
use crate::protocol::block_set_encoding::Holds;
use crate::protocol::message::{Hello, Message, PeerRef};

/// Up to this many batches are pushed with a `Hello`. If there are more, the neighbour requests them.
const FEW_BATCHES: usize = 2;
/// Maximum number of peers remembered as unreachable.
const MAX_UNREACHED: usize = 4 * MAX_NEIGHBOURS;

impl SwarmSession {
    /// Adds `peers` as neighbours, dialling them if necessary.
    pub(crate) fn add_neighbours(&mut self, cx: &mut Context<'_>, peers: &[PeerRef]) {
        for named in peers {
            let known = self.peers.contains_key(&named.peer);
            if known
                || named.peer == cx.view.me()
                || cx.is_isolated(&named.peer)
                || self.peers.len() >= MAX_NEIGHBOURS
            {
                continue;
            }
            self.peers
                .insert(named.peer, Neighbour::new(cx, &named.peer));
            if cx.links.contains_key(&named.peer) {
                self.send_hello(cx, named.peer);
            } else {
                cx.out.push_back(Output::Connect {
                    peer: named.clone(),
                });
            }
        }
        self.arm_tick(cx.now);
    }

    /// Whether the last attempt to dial `peer` failed.
    pub(crate) fn is_unreachable(&self, peer: &PeerId) -> bool {
        self.unreached.contains(peer)
    }

    /// Whether the handshake with `peer` is complete.
    pub(crate) fn knows(&self, peer: &PeerId) -> bool {
        let known = self.peers.get(peer);
        known.is_some_and(|known| known.state == HandshakeState::Known)
    }

    pub(crate) fn link_up(&mut self, cx: &mut Context<'_>, peer: PeerId) {
        self.unreached.remove(&peer);
        if self
            .peers
            .get(&peer)
            .is_some_and(|known| known.state == HandshakeState::Dialling)
        {
            self.send_hello(cx, peer);
        }
    }

    /// Removes a neighbour that disconnected, left the session or was isolated.
    pub(crate) fn lose(&mut self, cx: &mut Context<'_>, peer: &PeerId) {
        self.part(cx, peer);
        self.offer(cx);
    }

    /// Removes all neighbours.
    pub(crate) fn lose_all(&mut self, cx: &mut Context<'_>) {
        while let Some(peer) = self.peers.keys().next().copied() {
            self.part(cx, &peer);
        }
    }

    fn part(&mut self, cx: &mut Context<'_>, peer: &PeerId) {
        let Some(mut lost) = self.peers.remove(peer) else {
            return;
        };
        if lost.state == HandshakeState::Dialling && self.unreached.len() < MAX_UNREACHED {
            self.unreached.insert(*peer);
        }
        self.counts.down(&lost.have);
        self.update_rates(cx.now);
        self.lost_neighbours = true;
        self.forget_asked_digests(cx.now);
        abort_uploads(cx, self.task, *peer, &mut lost);
        self.release_wanted_of(cx, peer);
    }

    pub(super) fn send_hello(&mut self, cx: &mut Context<'_>, peer: PeerId) {
        let Some(known) = self.peers.get_mut(&peer) else {
            return;
        };
        if known.state == HandshakeState::Dialling {
            known.state = HandshakeState::Greeted(cx.now);
        }
        let blocks = self.meta.as_ref().and_then(|meta| meta.layout.blocks());
        // Blocks are advertised only once their digests are signed.
        let advertised: BlockSet = self.have.iter_matching([self.ledger.known()], []).collect();
        let hello = Hello {
            task: self.task,
            meta: self.meta.clone(),
            holds: if cx.view.leech() {
                Holds::Nothing
            } else {
                Holds::pack(&advertised, blocks)
            },
            wants: self.wants,
            age_ms: u64::try_from(cx.now.saturating_since(self.began).as_millis())
                .unwrap_or(u64::MAX),
        };
        let batches: Vec<BatchIndex> = self
            .ledger
            .batches_of(&advertised.runs())
            .into_iter()
            .collect();
        cx.send(peer, Message::Hello(hello));
        if let Some(known) = self.peers.get_mut(&peer) {
            known.advertised = self.have_queue.len();
            known.have_delayed_since = None;
        }
        if !cx.view.leech() && batches.len() <= FEW_BATCHES {
            self.send_batches(cx, peer, &batches);
        }
    }

    /// Handles a `Hello`. Returns `false` if no more neighbours can be accepted.
    pub(crate) fn handle_hello(
        &mut self,
        cx: &mut Context<'_>,
        from: PeerId,
        hello: &Hello,
    ) -> bool {
        let hops = cx.priorities.take_for_hello(from, &self.task);
        if !self.peers.contains_key(&from)
            && self.peers.len() >= MAX_NEIGHBOURS
            && !self.evict_neighbour(cx, &from, hello.wants)
        {
            return false;
        }
        let now = cx.now;
        let known = self
            .peers
            .entry(from)
            .or_insert_with(|| Neighbour::new(cx, &from));
        if let HandshakeState::Greeted(at) = known.state {
            self.distance.note_greeting(now.saturating_since(at));
        }
        let greeted = known.state != HandshakeState::Dialling;
        // Ignore the neighbour's version if it has the same id as ours but a different length.
        let both = self.meta.as_ref().zip(hello.meta.as_ref());
        let is_void = both.is_some_and(|(a, b)| a.version == b.version && !a.is_same_version(b));
        let theirs = hello.meta.as_ref().filter(|_| !is_void);
        let theirs = theirs.map(|meta| meta.version);
        let changed = std::mem::replace(&mut known.version, theirs) != theirs;
        let old = std::mem::take(&mut known.have);
        let version = self.meta.as_ref().map(|meta| meta.version);
        let starts_over = !old.is_empty() && hello.holds == Holds::Nothing;
        if (changed || starts_over) && greeted && theirs == version {
            // The neighbour discarded the batches that it got earlier, so send them again.
            known.batches.clear();
        }
        self.counts.down(&old);
        if !greeted || ((changed || starts_over) && theirs == version && theirs.is_some()) {
            self.send_hello(cx, from);
        }
        let same = version.is_some() && theirs == version;
        if let (true, Some(theirs)) = (same, &hello.meta) {
            self.accept_length(cx, theirs.layout.length());
        }
        let blocks = self.blocks();
        let Some(known) = self.peers.get_mut(&from) else {
            return false;
        };
        known.state = HandshakeState::Known;
        known.same_version = same;
        known.start = known.start.filter(|_| same);
        known.wants = hello.wants;
        let classes = (known.class(), PriorityClass::at(hops));
        known.hops = hops;
        let uploads = &mut cx.slots.uploads;
        uploads.reclassify(self.task, classes, known.uploads.len());
        self.has_met_background |= known.class() == PriorityClass::Background;
        known.last_heard = now;
        known.asked = None;
        known.silent = false;
        known.declined = None;
        known.began = Now::from_micros(
            now.as_micros()
                .saturating_sub(hello.age_ms.saturating_mul(1000)),
        );
        if same && let Some(have) = hello.holds.unpack(blocks) {
            self.ask_digests(cx, from, &have);
            let start = BlockCountsAtHandshake {
                at: now,
                theirs: have.len(),
                ours: self.have.len(),
            };
            self.set_have(from, have);
            if let Some(known) = self.peers.get_mut(&from) {
                known.start.get_or_insert(start);
            }
        }
        self.arm_tick(now);
        self.raise_priority(cx);
        self.divide_window(cx);
        self.update_rates(now);
        self.request_offers(cx);
        self.offer(cx);
        true
    }

    /// Evicts a neighbour that neither wants nor offers blocks. If there is none, a gateway may evict another one for a
    /// cross-zone peer or fellow gateway. Returns whether a neighbour was evicted.
    ///
    /// An idle node never evicts for another idle node, or they would displace each other forever after a large
    /// download.
    fn evict_neighbour(&mut self, cx: &mut Context<'_>, for_whom: &PeerId, wants: bool) -> bool {
        if !wants && !self.wants {
            return false;
        }
        let idle = self
            .peers
            .iter()
            .find(|(_, peer)| !peer.wants && (!self.wants || !peer.have.has_beyond(&self.have)))
            .map(|(id, _)| *id);
        let Some(idle) = idle else {
            return self.is_at_border(cx, for_whom) && self.evict_for_gateway(cx);
        };
        cx.send(idle, Message::Bye(self.task));
        self.lose(cx, &idle);
        true
    }

    fn set_have(&mut self, from: PeerId, have: BlockSet) {
        for block in have.iter() {
            self.counts.up(block);
        }
        if let Some(known) = self.peers.get_mut(&from) {
            known.have = have;
        }
    }
}

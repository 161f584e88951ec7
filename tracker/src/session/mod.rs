//! The swarm session of one task: the neighbours, their blocks, and the scheduling of transfers.
//!
//! Each transfer starts with an upload offer. A holder makes it to the neighbour that is furthest behind, which
//! requests a block, or a [run](block_batches) of them, or declines. The sender thus chooses the peer and the receiver chooses the
//! block. Neither takes on more transfers than it can handle, and no block is sent twice.

mod advertise;
mod availability;
mod block_batches;
mod block_counts;
mod block_picker;
mod concurrency;
mod cross_zone;
mod digests;
mod download;
mod handshake;
mod memory_window;
mod neighbour;
mod neighbour_selection;
mod offer_requests;
mod priorities;
mod rate_limit_account;
mod rate_limits;
mod round_trips;
mod super_seeding;
mod transfer_timeout;
mod upload;
mod zone_supply;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

use self::block_counts::{BlockCounters, Counts};
use self::concurrency::Concurrency;
use self::cross_zone::ZoneGateway;
use self::neighbour::{HandshakeState, Neighbour};
pub(crate) use self::neighbour_selection::FEW_LINKS;
use self::rate_limit_account::RateLimitAccount;
use self::round_trips::MinRoundTrip;
pub(crate) use self::transfer_timeout::IDLE_TIMEOUT;
use crate::compact::free_unused;
use crate::context::Context;
use crate::file::block_set::BlockSet;
use crate::file::digest_ledger::Ledger;
use crate::file::ids::{BlockIndex, TaskId};
use crate::file::memory_window::Window;
use crate::file::meta::Meta;
use crate::file::wanted_ranges::{Part, WantedBytes};
use crate::load::timeout_multiplier::TimeoutMultiplier;
use crate::output::{Output, TaskEvent};
use crate::protocol::message::SignedBatch;
use crate::protocol::rate_limit::RateLimit;

/// Maximum number of neighbours, inbound and outbound combined.
pub(crate) const MAX_NEIGHBOURS: usize = 32;
/// How often transfer timeouts are checked.
const TICK: Duration = Duration::from_millis(50);
/// The longest stretched tick. A slot that another task has freed may stay unused for this long.
const MAX_TICK: Duration = Duration::from_millis(200);

/// A downloading neighbour that has been silent for this long may be dead.
const QUIET: Duration = Duration::from_secs(1);
/// How long a neighbour may take to answer.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);

/// A background download may go this long without a block before it counts as stalled.
const BACKGROUND_PATIENCE: Duration = Duration::from_secs(10);
/// After this long, the first missing block takes priority over rarer ones, because streaming callers wait for it. With
/// few holders every block is rare, so blocks would otherwise arrive in random order.
///
/// Each node adds up to 100% jitter derived from its id. Otherwise nodes that started together would all request the
/// same block from its only holder.
pub(crate) const FRONT_TIMEOUT_MS: u64 = 2000;
/// A node straggles only if a downloading neighbour has this many more blocks.
const STRAGGLING_BLOCKS: u32 = 10;

/// The swarm of one task as one node sees it.
#[derive(Debug)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "the flags are independent, not states of one machine"
)]
pub(crate) struct SwarmSession {
    task: TaskId,
    pub(crate) meta: Option<Meta>,
    pub(crate) have: BlockSet,
    pub(crate) wants: bool,
    pub(crate) scope: WantedBytes,
    /// The blocks that local callers do not want.
    pub(crate) outside: BlockSet,
    /// Present while this node cannot store the file.
    pub(crate) window: Option<Box<Window>>,
    pub(crate) ledger: Ledger,
    /// The blocks that local source reads will deliver soon.
    pub(crate) reading: BlockSet,
    /// All blocks that local source reads have yet to deliver.
    pub(crate) awaited: BlockSet,
    /// The number of active leases, as last reported by the coordinator.
    pub(crate) readers: u32,
    /// This node's rate limit for the task, if it ever had one.
    pub(crate) limit: Option<RateLimit>,
    account: RateLimitAccount,
    /// The [hops](crate::load::priority) to the nearest caller that waits, as the neighbours were last told.
    pub(crate) hops: u8,
    /// Whether any neighbour has been background. If not, offers skip the search for one.
    has_met_background: bool,
    began: Now,
    pub(crate) last_gain: Now,
    peers: BTreeMap<PeerId, Neighbour>,
    concurrency: Concurrency,
    distance: MinRoundTrip,
    /// The peers for which the last dial failed.
    unreached: BTreeSet<PeerId>,
    wanted: BTreeMap<BlockIndex, Vec<download::BlockRequest>>,
    /// The keys of `wanted`.
    out: BlockSet,
    /// How many of the requests use the slot of a later block in their run.
    sharing: usize,
    /// The first missing wanted block, and when it becomes overdue.
    front: (BlockIndex, Now),
    /// Blocks that are requested before all others, because callers get nothing without them.
    urgent: Vec<BlockIndex>,
    counts: Counts,
    /// Digests that neighbours were asked for.
    asked: digests::DigestRequests,
    /// Blocks in order of arrival, starting at the first one not yet advertised to every neighbour.
    have_queue: Vec<BlockIndex>,
    flush_at: Option<Now>,
    tick_at: Option<Now>,
    next_offer_id: u32,
    /// How often this node sent each block: rare blocks are suggested in turn.
    sent: BlockCounters,
    /// The host's stretch at the last tick. It applies to all periods and timeouts of the session.
    multiplier: TimeoutMultiplier,
    /// The stretch of waits for a block. It also grows if links are slow.
    block_multiplier: TimeoutMultiplier,
    /// How far `Have` messages and offers are gathered: their delays, their fanout, and whether offers go singly. It
    /// follows the host's rate divided by its busy files.
    gathering: TimeoutMultiplier,
    transfer_time: Duration,
    /// How long the last upload took.
    upload_time: Duration,
    /// Whether this node has signed digests of this version.
    signs: bool,
    /// Whether neighbours were lost or fell silent since there were last enough of them.
    lost_neighbours: bool,
    /// Whether the coordinator probably knows [further peers](neighbour_selection).
    has_more_peers: bool,
    gateway: ZoneGateway,
}

impl SwarmSession {
    pub(crate) fn new(task: TaskId, now: Now) -> Self {
        Self {
            task,
            meta: None,
            have: BlockSet::new(),
            wants: false,
            scope: WantedBytes::Whole,
            outside: BlockSet::new(),
            window: None,
            ledger: Ledger::default(),
            reading: BlockSet::new(),
            awaited: BlockSet::new(),
            readers: 0,
            limit: None,
            account: RateLimitAccount::default(),
            hops: 0,
            has_met_background: false,
            began: now,
            last_gain: now,
            peers: BTreeMap::new(),
            concurrency: Concurrency::new(),
            distance: MinRoundTrip::new(),
            unreached: BTreeSet::new(),
            wanted: BTreeMap::new(),
            out: BlockSet::new(),
            sharing: 0,
            front: (BlockIndex(0), now),
            urgent: Vec::new(),
            counts: Counts::default(),
            asked: digests::DigestRequests::default(),
            have_queue: Vec::new(),
            flush_at: None,
            tick_at: None,
            next_offer_id: 0,
            sent: BlockCounters::default(),
            multiplier: TimeoutMultiplier::CALM,
            block_multiplier: TimeoutMultiplier::CALM,
            gathering: TimeoutMultiplier::CALM,
            transfer_time: Duration::from_millis(100),
            upload_time: Duration::ZERO,
            signs: false,
            lost_neighbours: false,
            has_more_peers: false,
            gateway: ZoneGateway::new(now),
        }
    }

    /// Frees the memory of empty maps.
    pub(crate) fn free_unused(&mut self) {
        free_unused(&mut self.peers);
        free_unused(&mut self.wanted);
    }

    pub(crate) fn blocks(&self) -> Option<u32> {
        self.meta.as_ref().and_then(|meta| meta.layout.blocks())
    }

    pub(crate) fn is_complete(&self) -> bool {
        let window = self.window.as_ref();
        self.blocks() == Some(self.have.len())
            && window.is_none_or(|window| window.in_memory.is_empty())
    }

    /// Whether callers want only parts of the file and all their blocks are held.
    pub(crate) fn has_its_part(&self) -> bool {
        self.window.is_none()
            && !self.outside.is_empty()
            && self.blocks().is_some_and(|blocks| {
                let all = BlockSet::all(blocks);
                all.iter_matching([], [&self.have, &self.outside])
                    .next()
                    .is_none()
            })
    }

    pub(crate) fn neighbours(&self) -> impl Iterator<Item = PeerId> + '_ {
        self.peers
            .iter()
            .filter(|(_, peer)| peer.is_partner())
            .map(|(id, _)| *id)
    }

    pub(crate) fn neighbour_count(&self) -> usize {
        self.peers.len()
    }

    /// Adds a caller's part, or the whole file for `None`. The first caller resets the scope.
    pub(crate) fn want_part(&mut self, part: Option<Part>, is_first: bool) {
        if is_first {
            self.scope = WantedBytes::Parts(Vec::new());
        }
        self.scope.add(part);
        self.apply_scope();
    }

    /// Recomputes the unwanted blocks from the scope and the layout.
    fn apply_scope(&mut self) {
        let meta = self.meta.as_ref();
        self.outside = meta.map_or_else(BlockSet::new, |meta| self.scope.outside(&meta.layout));
        if let Some(window) = &self.window {
            self.outside = BlockSet::all(self.blocks().unwrap_or(0));
            self.outside.subtract(&window.wanted);
        }
        self.front.0 = self.first_missing(BlockIndex(0));
    }

    /// Removes a block. Returns whether it was held.
    pub(crate) fn lose_block(&mut self, block: BlockIndex) -> bool {
        self.front.0 = self.front.0.min(block);
        self.have.remove(block)
    }

    /// Starts downloading.
    pub(crate) fn want(&mut self, cx: &mut Context<'_>) {
        if !self.is_complete() {
            self.update_priority(cx);
            cx.slots.downloads.note_active(cx.now, self.class());
        }
        self.multiplier = cx.multiplier();
        if !self.wants {
            self.wants = true;
            self.began = cx.now;
            self.last_gain = cx.now;
            self.concurrency.partners = 0;
            self.update_rates(cx.now);
            self.unreached.clear();
            self.front.1 = front_due(cx);
            // No digests were requested for blocks advertised while this node was not downloading.
            self.ask_digests_at(cx.now);
            if !self.is_complete() {
                // Existing neighbours make no offers until they learn that this node wants blocks again.
                self.broadcast_have(cx, None);
            }
            self.request_offers(cx);
        }
    }

    /// Stops downloading. Held blocks are still served.
    pub(crate) fn unwant(&mut self, cx: &mut Context<'_>) {
        self.wants = false;
        self.account = RateLimitAccount::default();
        self.release_all_wanted(cx);
        self.broadcast_have(cx, None);
    }

    /// Adds a batch that this node signed or restored from its store.
    pub(crate) fn enter_own(&mut self, batch: SignedBatch) {
        self.signs = true;
        self.ledger.enter(batch);
    }

    /// Sets the version, or the length of the current version.
    pub(crate) fn set_meta(&mut self, cx: &mut Context<'_>, meta: Meta) {
        let known = self.meta.as_ref().map(|old| old.version);
        if known == Some(meta.version) {
            self.accept_length(cx, meta.layout.length());
            return;
        }
        self.meta = Some(meta);
        self.meta_changed(cx);
        for peer in self.peers.values_mut() {
            peer.same_version = false;
        }
        self.resend_hello(cx);
        self.arm_tick(cx.now);
    }

    /// Emits the new version or length. Callers wait for this event, whichever message brought the change.
    fn meta_changed(&mut self, cx: &mut Context<'_>) {
        self.apply_scope();
        cx.out.extend(self.meta.clone().map(|meta| Output::Task {
            task: self.task,
            event: TaskEvent::Meta(meta),
        }));
    }

    /// Resends `Hello` to all greeted neighbours, which replaces their record of this node's blocks.
    pub(crate) fn resend_hello(&mut self, cx: &mut Context<'_>) {
        for peer in self.greeted() {
            self.send_hello(cx, peer);
        }
    }

    /// The neighbours that were sent a `Hello`.
    pub(crate) fn greeted(&self) -> Vec<PeerId> {
        self.peers
            .iter()
            .filter(|(_, peer)| peer.state != HandshakeState::Dialling)
            .map(|(id, _)| *id)
            .collect()
    }

    /// Accepts a stream length from another node, unless blocks beyond it are held or signed.
    pub(crate) fn accept_length(&mut self, cx: &mut Context<'_>, length: Option<u64>) {
        if length.is_some_and(|bytes| !self.goes_beyond(bytes)) {
            self.learn_length(cx, length);
        }
    }

    /// Whether any block of a stream is held or signed beyond offset `bytes`.
    pub(crate) fn goes_beyond(&self, bytes: u64) -> bool {
        let Some(meta) = self
            .meta
            .as_ref()
            .filter(|meta| meta.layout.length().is_none())
        else {
            return false;
        };
        let ended = meta.layout.ended_at(bytes);
        if !ended.is_sound() {
            return false;
        }
        let within = BlockSet::all(ended.blocks().unwrap_or(0));
        self.have.has_beyond(&within) || self.ledger.known().has_beyond(&within)
    }

    /// Sets the length of a stream. Returns `false` if it is absent, already known or invalid for the layout.
    pub(crate) fn learn_length(&mut self, cx: &mut Context<'_>, length: Option<u64>) -> bool {
        let (Some(meta), Some(length)) = (&mut self.meta, length) else {
            return false;
        };
        if meta.layout.length().is_some() {
            return false;
        }
        let ended = meta.layout.ended_at(length);
        if !ended.is_sound() {
            return false;
        }
        meta.layout = ended;
        self.meta_changed(cx);
        self.broadcast_have(cx, Some(length));
        true
    }

    /// Discards all state of the old version after the source changed.
    pub(crate) fn restart(&mut self, cx: &mut Context<'_>) {
        self.release_all_wanted(cx);
        self.cancel_all_uploads(cx);
        self.meta = None;
        self.window = None;
        self.have = BlockSet::new();
        self.front = (BlockIndex(0), front_due(cx));
        self.reading = BlockSet::new();
        self.awaited = BlockSet::new();
        self.ledger = Ledger::default();
        self.counts = Counts::default();
        self.asked = digests::DigestRequests::default();
        self.have_queue.clear();
        self.sent = BlockCounters::default();
        self.forget_across();
        self.last_gain = cx.now;
        for peer in self.peers.values_mut() {
            peer.have = BlockSet::new();
            peer.same_version = false;
            peer.batches.clear();
            peer.advertised = 0;
            peer.have_delayed_since = None;
            peer.declined = None;
        }
    }

    /// Records that a neighbour is alive.
    pub(crate) fn heard(&mut self, now: Now, from: &PeerId) {
        if let Some(known) = self.peers.get_mut(from) {
            known.last_heard = now;
            known.asked = None;
            known.silent = false;
        }
    }

    /// This task's limit on concurrent transfers per direction.
    fn max_transfers(&self) -> usize {
        self.concurrency
            .max_transfers(self.wants, self.waits_for_source())
    }

    /// Whether this node is behind a neighbour while its messages wait in a queue.
    ///
    /// A host that reads much of the source uploads much. That fills a deep outgoing queue, where its own requests and
    /// acknowledgements then wait. It recovers by uploading few blocks at once and requesting many.
    fn straggles(&self) -> bool {
        let ahead = (self.have.len() + STRAGGLING_BLOCKS) as usize + self.concurrency.for_distance;
        let is_ahead =
            |peer: &Neighbour| peer.wants && peer.is_partner() && peer.have.len() as usize > ahead;
        self.wants
            && self.concurrency.is_queued()
            && !self.concurrency.weak
            && self.peers.values().any(is_ahead)
    }

    /// Whether several readers are active and this node has most of the blocks read so far.
    ///
    /// With a single reader the bottleneck is that reader's link, which needs many transfers to stay busy.
    fn waits_for_source(&self) -> bool {
        let known = self.ledger.known().len();
        self.readers > 1 && self.blocks() != Some(known) && self.have.len() > known / 4 * 3
    }

    fn arm_tick(&mut self, now: Now) {
        if self.tick_at.is_none() {
            self.tick_at = Some(now + self.multiplier.timeout(TICK).min(MAX_TICK));
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<Now> {
        [self.flush_at, self.tick_at].into_iter().flatten().min()
    }

    pub(crate) fn handle_timeout(&mut self, cx: &mut Context<'_>) {
        if self.flush_at.is_some_and(|at| cx.now >= at) {
            self.flush(cx);
        }
        if self.tick_at.is_some_and(|at| cx.now >= at) {
            self.tick_at = None;
            self.update_stretch(cx);
            if self.wants {
                self.update_priority(cx);
            }
            self.update_rates(cx.now);
            self.allow_for_distance(cx);
            self.tick_window(cx);
            self.end_silent_uploads(cx);
            self.end_silent_wants(cx);
            self.remind_holders(cx);
            self.scan_other_zones(cx.now);
            self.ask_digests_again(cx);
            self.check_quiet_holders(cx);
            self.offer(cx);
            let busy = self.wants
                || self
                    .peers
                    .values()
                    .any(|peer| peer.wants || !peer.uploads.is_empty());
            if busy && !self.peers.is_empty() {
                self.arm_tick(cx.now);
            } else {
                self.concurrency.partners = 0;
            }
        }
    }
}

/// The deadline for a block that has just become the first missing one.
fn front_due(cx: &Context<'_>) -> Now {
    let [low, high, ..] = *cx.view.me().as_bytes();
    let share = (FRONT_TIMEOUT_MS * u64::from(u16::from_le_bytes([low, high]))) >> 16;
    cx.now + Duration::from_millis(FRONT_TIMEOUT_MS + share) + cx.multiplier().slack()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file::ids::{BlockDigest, VersionId};
    use crate::file::layout::Layout;
    use crate::file::meta::Validators;

    #[test]
    fn a_caught_up_node_waits_for_the_source() {
        let version = VersionId::derive("etag", b"1");
        let mut session = SwarmSession::new(TaskId::from_bytes([7; 32]), Now::from_micros(0));
        session.meta = Some(Meta {
            version,
            layout: Layout::of_length(100_000_000).unwrap(),
            validators: Validators::default(),
            digest: None,
            public: true,
            ranges: true,
            single: false,
        });
        session.readers = 2;
        session.enter_own(SignedBatch {
            version,
            signer: PeerId::from_bytes([1; 32]),
            first: BlockIndex(0),
            digests: vec![BlockDigest::of(b"a"); 16],
            signature: Vec::new(),
        });
        let after = |blocks: u32, session: &mut SwarmSession| {
            session.have = BlockSet::all(blocks);
            session.waits_for_source()
        };
        assert_eq!(
            [8, 16].map(|blocks| after(blocks, &mut session)),
            [false, true]
        );
        session.readers = 1;
        assert!(!after(16, &mut session), "all wait for one reader's link");
    }
}

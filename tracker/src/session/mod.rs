//! The swarm session of one task: neighbours, what they have, and who sends which block to whom.
//!
//! One grant per block: whoever holds blocks offers the next upload to the neighbour that is most behind; the
//! receiver answers with the block it wants, or declines. So the sender chooses whom and the receiver what, neither
//! holds more transfers than it can feed or drain, and no block is sent twice.

mod border;
mod calls;
mod counts;
mod digests;
mod download;
mod handshake;
mod nearby;
mod neighbour;
mod news;
mod standing;
mod upload;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

use self::border::ZoneGateway;
use self::counts::Counts;
use self::download::front_due;
use self::neighbour::{HandshakeState, Neighbour};
use self::standing::Standing;
use crate::blocks::BlockSet;
use crate::context::Context;
use crate::ids::{BlockIndex, TaskId};
use crate::ledger::Ledger;
use crate::message::SignedBatch;
use crate::meta::Meta;
use crate::scope::{Part, Scope};
use crate::task::give_back;

pub use self::download::Arrival;

/// Neighbours at most, whoever began the acquaintance.
pub(crate) const MAX_NEIGHBOURS: usize = 32;
/// How often deadlines of transfers are looked at.
const TICK: Duration = Duration::from_millis(50);
/// Without a byte on a wanted block for this long, it is asked of somebody else.
pub(crate) const FLOW_PATIENCE: Duration = Duration::from_millis(500);

/// A neighbour that wants blocks and is not heard of for this long may be dead.
const QUIET: Duration = Duration::from_secs(1);
/// How long a neighbour may take to answer.
const PATIENCE: Duration = Duration::from_millis(500);

/// The swarm of one task as one node sees it.
#[derive(Debug)]
pub(crate) struct Session {
    task: TaskId,
    pub(crate) meta: Option<Meta>,
    pub(crate) have: BlockSet,
    pub(crate) wants: bool,
    pub(crate) scope: Scope,
    /// The blocks that local callers do not want.
    pub(crate) outside: BlockSet,
    pub(crate) ledger: Ledger,
    /// Blocks that own reads of the source will bring soon.
    pub(crate) reading: BlockSet,
    /// Blocks that own reads of the source will bring.
    pub(crate) awaited: BlockSet,
    /// Leases on the source that are out, as the coordinator last said.
    pub(crate) readers: u32,
    began: Now,
    pub(crate) last_gain: Now,
    peers: BTreeMap<PeerId, Neighbour>,
    standing: Standing,
    /// Whom the last dial did not reach.
    unreached: BTreeSet<PeerId>,
    wanted: BTreeMap<BlockIndex, Vec<download::Wanted>>,
    /// The keys of `wanted`.
    out: BlockSet,
    /// The first wanted block that is missing, and when it is late.
    front: (BlockIndex, Now),
    counts: Counts,
    /// Digests that neighbours were asked for.
    asked: digests::Asked,
    /// Held blocks in the order in which they came, from the first that some neighbour has not been told of.
    news: Vec<BlockIndex>,
    flush_at: Option<Now>,
    tick_at: Option<Now>,
    next_grant: u32,
    /// How often this node sent each block: rare blocks are suggested in turn.
    sent: BTreeMap<BlockIndex, u32>,
    service: Duration,
    /// Whether this node has signed digests of this version.
    signs: bool,
    /// Whether neighbours were lost or fell silent since there were last enough of them.
    short: bool,
    gateway: ZoneGateway,
}

impl Session {
    pub(crate) fn new(task: TaskId, now: Now) -> Self {
        Self {
            task,
            meta: None,
            have: BlockSet::new(),
            wants: false,
            scope: Scope::Whole,
            outside: BlockSet::new(),
            ledger: Ledger::default(),
            reading: BlockSet::new(),
            awaited: BlockSet::new(),
            readers: 0,
            began: now,
            last_gain: now,
            peers: BTreeMap::new(),
            standing: Standing::new(),
            unreached: BTreeSet::new(),
            wanted: BTreeMap::new(),
            out: BlockSet::new(),
            front: (BlockIndex(0), now),
            counts: Counts::default(),
            asked: digests::Asked::default(),
            news: Vec::new(),
            flush_at: None,
            tick_at: None,
            next_grant: 0,
            sent: BTreeMap::new(),
            service: Duration::from_millis(100),
            signs: false,
            short: false,
            gateway: ZoneGateway::new(now),
        }
    }

    /// Gives back the memory of maps that have become empty.
    pub(crate) fn give_back(&mut self) {
        give_back(&mut self.peers);
        give_back(&mut self.wanted);
        give_back(&mut self.sent);
    }

    pub(crate) fn blocks(&self) -> Option<u32> {
        self.meta.as_ref().and_then(|meta| meta.layout.blocks())
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.blocks() == Some(self.have.len())
    }

    /// Whether callers want a part alone, and every block that it touches is here.
    pub(crate) fn has_its_part(&self) -> bool {
        !self.outside.is_empty()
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

    /// A local caller wants a part of the task, or with `None` the whole; the first forgets what others once wanted.
    pub(crate) fn want_part(&mut self, part: Option<Part>, is_first: bool) {
        if is_first {
            self.scope = Scope::Parts(Vec::new());
        }
        self.scope.add(part);
        self.bound();
    }

    /// Finds out which blocks are outside of what callers want, as far as the length is known.
    fn bound(&mut self) {
        let meta = self.meta.as_ref();
        self.outside = meta.map_or_else(BlockSet::new, |meta| self.scope.outside(&meta.layout));
        self.front.0 = self.first_missing(BlockIndex(0));
    }

    /// A block is here no more. Whether it was.
    pub(crate) fn lose_block(&mut self, block: BlockIndex) -> bool {
        self.front.0 = self.front.0.min(block);
        self.have.remove(block)
    }

    /// A local caller wants the task from now on.
    pub(crate) fn want(&mut self, cx: &mut Context<'_>) {
        if !self.wants {
            self.wants = true;
            self.began = cx.now;
            self.last_gain = cx.now;
            self.standing.partners = 0;
            self.survey(cx.now);
            self.unreached.clear();
            self.front.1 = front_due(cx);
            // What neighbours told while nothing was wanted was not asked about.
            self.ask_digests_at(cx.now);
            if !self.is_complete() {
                // Neighbours from the time of an earlier caller offer nothing to one that wants nothing.
                self.tell_all(cx, None);
            }
            self.make_room(cx);
        }
    }

    /// Nobody here wants the task any more; what is held is still served.
    pub(crate) fn unwant(&mut self, cx: &mut Context<'_>) {
        self.wants = false;
        self.release_all_wanted(cx);
        self.tell_all(cx, None);
    }

    /// A batch that this node signed, or had signed before it was started.
    pub(crate) fn enter_own(&mut self, batch: SignedBatch) {
        self.signs = true;
        self.ledger.enter(batch);
    }

    /// The version is known now (or its length is).
    pub(crate) fn set_meta(&mut self, cx: &mut Context<'_>, meta: Meta) {
        let known = self.meta.as_ref().map(|old| old.version);
        if known == Some(meta.version) {
            self.hear_length(cx, meta.layout.length());
            return;
        }
        self.meta = Some(meta);
        self.bound();
        for peer in self.peers.values_mut() {
            peer.same_version = false;
        }
        self.greet_again(cx);
        self.arm_tick(cx.now);
    }

    /// Tells all whom this node greeted what it holds now, in place of what it said before.
    pub(crate) fn greet_again(&mut self, cx: &mut Context<'_>) {
        for peer in self.greeted() {
            self.greet(cx, peer);
        }
    }

    /// All whom this node has told who it is.
    pub(crate) fn greeted(&self) -> Vec<PeerId> {
        self.peers
            .iter()
            .filter(|(_, peer)| peer.state != HandshakeState::Dialling)
            .map(|(id, _)| *id)
            .collect()
    }

    /// Somebody tells the length of a stream: what lies here or was signed beyond it makes it none.
    pub(crate) fn hear_length(&mut self, cx: &mut Context<'_>, length: Option<u64>) {
        if length.is_some_and(|bytes| !self.goes_beyond(bytes)) {
            self.learn_length(cx, length);
        }
    }

    /// Whether anything of a stream lies here or was signed beyond so many bytes.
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

    /// A stream's end told its length: one that the cut cannot have is none.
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
        self.bound();
        self.tell_all(cx, Some(length));
        true
    }

    /// The source has another version: everything of the old one is void.
    pub(crate) fn restart(&mut self, cx: &mut Context<'_>) {
        self.release_all_wanted(cx);
        self.cancel_all_uploads(cx);
        self.meta = None;
        self.have = BlockSet::new();
        self.front = (BlockIndex(0), front_due(cx));
        self.reading = BlockSet::new();
        self.awaited = BlockSet::new();
        self.ledger = Ledger::default();
        self.counts = Counts::default();
        self.asked = digests::Asked::default();
        self.news.clear();
        self.sent.clear();
        self.forget_across();
        self.last_gain = cx.now;
        for peer in self.peers.values_mut() {
            peer.have = BlockSet::new();
            peer.same_version = false;
            peer.batches.clear();
            peer.told = 0;
            peer.untold_since = None;
            peer.declined = None;
        }
    }

    /// Anything from a neighbour shows that it lives.
    pub(crate) fn heard(&mut self, now: Now, from: &PeerId) {
        if let Some(known) = self.peers.get_mut(from) {
            known.last_heard = now;
            known.asked = None;
            known.silent = false;
        }
    }

    /// Uploads, and downloads, of this task at once.
    fn max_transfers(&self) -> usize {
        self.standing
            .max_transfers(self.wants, self.waits_for_source())
    }

    /// Whether this node has most of what it knows to have been read, and several read on.
    ///
    /// Where one reads alone, all wait for its link, which must not wait for answers.
    fn waits_for_source(&self) -> bool {
        let known = self.ledger.known().len();
        self.readers > 1 && self.blocks() != Some(known) && self.have.len() > known / 4 * 3
    }

    fn arm_tick(&mut self, now: Now) {
        if self.tick_at.is_none() {
            self.tick_at = Some(now + TICK);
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
            self.survey(cx.now);
            self.end_silent_uploads(cx);
            self.end_silent_wants(cx);
            self.look_across(cx.now);
            self.ask_digests_again(cx);
            self.ask_silent(cx);
            self.offer(cx);
            let busy = self.wants
                || self
                    .peers
                    .values()
                    .any(|peer| peer.wants || !peer.uploads.is_empty());
            if busy && !self.peers.is_empty() {
                self.arm_tick(cx.now);
            } else {
                self.standing.partners = 0;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{BlockDigest, VersionId};
    use crate::layout::Layout;
    use crate::meta::Validators;

    #[test]
    fn who_has_most_of_what_several_read_so_far_waits_for_the_source() {
        let version = VersionId::derive("etag", b"1");
        let mut session = Session::new(TaskId::from_bytes([7; 32]), Now::from_micros(0));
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
        let after = |blocks: u32, session: &mut Session| {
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

//! Chooses the block to request from a neighbour.

use std::iter;
use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

use super::block_counts::RARE;
use super::concurrency::MANY_PARTNERS;
use super::neighbour::Neighbour;
use super::{QUIET, SwarmSession, front_due};
use crate::context::Context;
use crate::file::block_set::BlockSet;
use crate::file::ids::BlockIndex;
use crate::protocol::message::DeclineReason;
use crate::tracker::PiecePull;

/// A block in flight for this multiple of the average transfer time is also requested from a second neighbour.
const HEDGE_FACTOR: u32 = 4;
/// Minimum delay before such a hedged request.
const MIN_HEDGE: Duration = Duration::from_millis(300);

/// Two nodes have a backlog if each holds more than this many blocks that the other lacks.
const BACKLOG_BLOCKS: usize = 64;

/// The limit on urgent blocks. The oldest gives way.
const MAX_URGENT_BLOCKS: usize = 24;

impl SwarmSession {
    /// Has `block` requested before all others.
    pub(crate) fn hasten(&mut self, block: BlockIndex) {
        self.urgent
            .retain(|one| *one != block && !self.have.contains(*one));
        if self.urgent.len() >= MAX_URGENT_BLOCKS {
            self.urgent.remove(0);
        }
        self.urgent.push(block);
    }

    /// The next block from the neighbour that has one, and the fewest requests. This zone comes first.
    pub(crate) fn next_pull(&mut self, cx: &mut Context<'_>) -> Option<PiecePull> {
        let meta = self.meta.as_ref().filter(|_| self.wants)?;
        let (version, layout) = (meta.version, meta.layout);
        let partners = self.peers.iter().filter(|(_, it)| it.is_partner());
        let mut ranked: Vec<_> = partners
            .map(|(peer, it)| (it.far, it.inbound, it.block_time, *peer))
            .collect();
        ranked.sort_unstable();
        ranked.into_iter().find_map(|(.., from)| {
            let block = self.choose(cx, &from, &[]).ok()?;
            Some(PiecePull {
                from,
                version,
                piece: layout.piece_of(block),
                block,
                range: layout.range_of(block),
            })
        })
    }

    /// Decides what to request from `from` with a free slot, both for its offer and for [`Self::next_pull`].
    pub(super) fn choose(
        &mut self,
        cx: &mut Context<'_>,
        from: &PeerId,
        suggested: &[BlockIndex],
    ) -> Result<BlockIndex, DeclineReason> {
        if !self.may_ask(cx, from) {
            return Err(DeclineReason::Full);
        }
        self.note_front(cx);
        let picked = self.pick(cx, from, suggested);
        let known = picked.filter(|block| self.ledger.knows(*block));
        known.ok_or(DeclineReason::Nothing)
    }

    /// Whether a free slot may go to `holder`, and is not better left to another neighbour.
    pub(super) fn may_ask(&self, cx: &Context<'_>, holder: &PeerId) -> bool {
        self.peers
            .get(holder)
            .is_some_and(Neighbour::takes_requests)
            && !self.crowds_out_faster(cx, holder)
            && !self.avoids(cx, holder)
    }

    /// Whether `holder` is an [outlier](crate::peers::outliers) that the download can do without: blocks keep arriving,
    /// and sound neighbours that are no farther away have all that it could give.
    fn avoids(&self, cx: &Context<'_>, holder: &PeerId) -> bool {
        let outlier = self.peers.get(holder);
        let Some(outlier) = outlier.filter(|_| cx.outliers.contains(cx.now, holder)) else {
            return false;
        };
        if cx.now.saturating_since(self.last_gain) >= QUIET {
            return false;
        }
        let mut elsewhere = BlockSet::new();
        for (id, other) in &self.peers {
            let is_sound =
                other.is_partner() && !other.has_stalled && !cx.outliers.contains(cx.now, id);
            if is_sound && (!other.far || outlier.far) {
                elsewhere.unite(&other.have);
            }
        }
        let mut wanted = outlier
            .have
            .iter_matching([self.ledger.known()], self.not_to_ask(holder));
        wanted.all(|block| elsewhere.contains(block))
    }

    /// The most useful block that `from` has.
    ///
    /// Urgent blocks come first, and the first missing block if it is overdue. Rare blocks come next, so that they survive the loss of
    /// their holders, unless both nodes [trade in order](Self::trades_in_order). Then comes the lowest block, so that
    /// callers can stream. If no other block is left, a slow request to another neighbour is hedged.
    fn pick(
        &self,
        cx: &mut Context<'_>,
        from: &PeerId,
        suggested: &[BlockIndex],
    ) -> Option<BlockIndex> {
        let theirs = &self.peers.get(from)?.have;
        let mut urgent = self.urgent.iter().copied();
        if let Some(block) = urgent.find(|block| theirs.contains(*block) && self.is_free(*block)) {
            return Some(block);
        }
        if self.is_far(from) {
            return self.pick_across(cx, self.peers.get(from)?, 1).pop();
        }
        let busy = self.not_to_ask(from);
        let (front, due) = self.front;
        let is_late = cx.now >= due && theirs.contains(front);
        if is_late && (self.is_free(front) || self.is_overdue(cx.now, front, from)) {
            return Some(front);
        }
        let known = self.ledger.known();
        let lowest = || theirs.iter_matching([known], busy).next();
        if self.window.is_some() {
            return lowest().or_else(|| self.pick_hedge(cx.now, theirs, from));
        }
        if self.trades_in_order(theirs)
            && let Some(block) = lowest()
        {
            return Some(block);
        }
        if let Some(block) = suggested.iter().find(|block| {
            theirs.contains(**block) && self.is_free(**block) && self.counts.of(**block) <= RARE
        }) {
            return Some(*block);
        }
        let rarest = theirs
            .iter_matching(
                [known],
                [busy[0], busy[1], busy[2], busy[3], self.counts.common()],
            )
            .map(|block| (self.counts.of(block), cx.rng.draw(), block))
            .min();
        rarest
            .map(|(_, _, block)| block)
            .or_else(lowest)
            .or_else(|| self.pick_hedge(cx.now, theirs, from))
    }

    /// The run of at most `most` blocks that begins at `first`, and goes on while `from` holds free blocks. From another
    /// zone, it has only this gateway's blocks.
    pub(super) fn run_from(
        &self,
        cx: &Context<'_>,
        first: BlockIndex,
        from: &PeerId,
        most: u32,
    ) -> Vec<BlockIndex> {
        let peer = self.peers.get(from);
        if let Some(peer) = peer.filter(|it| it.far) {
            let run = self.pick_across(cx, peer, self.downloads_across().min(most as usize));
            return if run.first() == Some(&first) {
                run
            } else {
                vec![first]
            };
        }
        let can_follow = |block: &u32| {
            let block = BlockIndex(*block);
            self.is_free(block)
                && !self.expected_elsewhere(from).contains(block)
                && peer.is_some_and(|peer| peer.have.contains(block))
        };
        let following = (first.0 + 1..first.0 + most).take_while(can_follow);
        iter::once(first).chain(following.map(BlockIndex)).collect()
    }

    /// The blocks that are held, on their way, unwanted, or expected from another than `peer`.
    pub(super) fn not_to_ask(&self, peer: &PeerId) -> [&BlockSet; 4] {
        [
            &self.have,
            &self.out,
            self.expected_elsewhere(peer),
            &self.outside,
        ]
    }

    /// Whether a block is wanted and signed, and neither held nor on its way.
    fn is_free(&self, block: BlockIndex) -> bool {
        let busy = [&self.have, &self.out, &self.reading, &self.outside];
        busy.iter().all(|set| !set.contains(block)) && self.ledger.knows(block)
    }

    /// Whether this node and a neighbour that holds `theirs` are in a small swarm and have a backlog.
    ///
    /// The source is then faster than the swarm, and rare blocks never run out. Preferring them would leave gaps at the
    /// beginning of the file for most of the download, while the backlog keeps both links busy in any order.
    fn trades_in_order(&self, theirs: &BlockSet) -> bool {
        let is_ahead = |one: &BlockSet, other| one.minus(other).nth(BACKLOG_BLOCKS).is_some();
        self.concurrency.partners < MANY_PARTNERS
            && is_ahead(theirs, &self.have)
            && is_ahead(&self.have, theirs)
    }

    /// Updates the first missing wanted block and its deadline.
    pub(super) fn note_front(&mut self, cx: &Context<'_>) {
        let (known, _) = self.front;
        let front = self.first_missing(known);
        if front != known {
            self.front = (front, front_due(cx));
        }
    }

    /// The first wanted block at or above `from` that is missing.
    pub(super) fn first_missing(&self, from: BlockIndex) -> BlockIndex {
        let mut front = from;
        loop {
            front = self.have.first_absent(front.0);
            let inside = self.outside.first_absent(front.0);
            if inside == front {
                return front;
            }
            front = inside;
        }
    }

    /// Whether `block` is overdue from exactly one neighbour other than `from`.
    fn is_overdue(&self, now: Now, block: BlockIndex, from: &PeerId) -> bool {
        // On a slow link, the first blocks are late before any transfer has shown how long they take.
        let least = self
            .multiplier
            .timeout(MIN_HEDGE)
            .max(self.block_multiplier.period(MIN_HEDGE));
        let hedge = (self.transfer_time * HEDGE_FACTOR).max(least);
        match self.wanted.get(&block).map(Vec::as_slice) {
            Some([one]) => {
                one.from != *from && !one.has_arrived && now.saturating_since(one.since) >= hedge
            }
            _ => false,
        }
    }

    /// Picks the oldest overdue block for a hedged request to `from`.
    pub(super) fn pick_hedge(
        &self,
        now: Now,
        theirs: &BlockSet,
        from: &PeerId,
    ) -> Option<BlockIndex> {
        self.wanted
            .iter()
            .filter(|(block, _)| theirs.contains(**block) && self.is_overdue(now, **block, from))
            .min_by_key(|(_, asked)| asked.first().map(|one| one.since))
            .map(|(block, _)| *block)
    }
}

//! What is held around this node: by neighbours that live, by nobody, by this node alone.

use std::iter;
use std::ops::Range;

use dfnode_gossip::Now;

use super::neighbour::Neighbour;
use super::{PATIENCE, QUIET, Session};
use crate::blocks::BlockSet;
use crate::context::Context;
use crate::ids::BlockIndex;
use crate::message::{AskDigests, Message, NEVER_SPREADS};

/// With fewer neighbours left than this, others are asked for.
const ENOUGH_NEIGHBOURS: usize = 12;

impl Session {
    /// What the neighbours hold. One that wants blocks speaks all the time: if it does not, it may be dead. One that
    /// wants none is asked.
    pub(crate) fn nearby(&self, now: Now) -> BlockSet {
        self.held_by(|peer| !peer.wants || peer.spoke_within(now, QUIET))
    }

    /// What neighbours hold that spoke a moment ago.
    pub(crate) fn nearby_for_sure(&self, now: Now) -> BlockSet {
        self.held_by(|peer| peer.spoke_within(now, PATIENCE))
    }

    /// Whether a block is here or with some neighbour.
    pub(crate) fn is_around(&self, block: BlockIndex) -> bool {
        self.have.contains(block) || self.counts.of(block) > 0
    }

    fn held_by(&self, counts: impl Fn(&Neighbour) -> bool) -> BlockSet {
        let mut held = BlockSet::new();
        let peers = self.peers.values();
        for peer in peers.filter(|peer| peer.is_partner() && counts(peer)) {
            held.unite(&peer.have);
        }
        held
    }

    /// Asks neighbours that want nothing and say nothing, and alone hold what is missing here, for a word. Without one
    /// they are not counted on.
    pub(super) fn ask_silent(&mut self, cx: &mut Context<'_>) {
        let now = cx.now;
        let is_quiet =
            |peer: &Neighbour| peer.is_partner() && !peer.wants && !peer.spoke_within(now, QUIET);
        let Some(version) = self.meta.as_ref().map(|meta| meta.version) else {
            return;
        };
        if !self.wants || !self.peers.values().any(is_quiet) {
            return;
        }
        let near = self.held_by(|peer| peer.spoke_within(now, QUIET));
        let needless = [&near, &self.have, &self.reading, &self.outside];
        for (id, peer) in self.peers.iter_mut().filter(|(_, peer)| is_quiet(peer)) {
            match peer.asked {
                Some(at) if now.saturating_since(at) >= PATIENCE => {
                    peer.silent = true;
                    self.short = true;
                }
                Some(_) => {}
                None => {
                    let Some(BlockIndex(first)) = peer.have.iter_matching([], needless).next()
                    else {
                        continue;
                    };
                    peer.asked = Some(now);
                    let ask = AskDigests {
                        task: self.task,
                        version,
                        runs: iter::once(first..first + 1).collect(),
                    };
                    cx.send(*id, Message::AskDigests(ask));
                }
            }
        }
    }

    /// Whether neighbours went and few are left, so that the coordinator should name others. Not all whom it names may live,
    /// so this holds until there are enough.
    pub(crate) fn is_short(&mut self) -> bool {
        self.short &= self.neighbours().count() < ENOUGH_NEIGHBOURS;
        self.short && self.wants
    }

    /// Blocks that neither this node nor any neighbour has, although the source's last block has been read.
    ///
    /// Fresh blocks spread in a second or two: what is missing for longer died with its only holders.
    pub(crate) fn holes(&self, now: Now) -> BlockSet {
        let Some(blocks) = self.blocks().filter(|blocks| *blocks > 0 && self.wants) else {
            return BlockSet::new();
        };
        let mut near = self.nearby(now);
        near.unite(&self.have);
        if !near.contains(BlockIndex(blocks - 1)) {
            return BlockSet::new();
        }
        BlockSet::all(blocks)
            .iter_matching([], [&near, &self.awaited, &self.outside])
            .collect()
    }

    /// Blocks that this node holds and no neighbour does; [`NEVER_SPREADS`] if its link holds back whatever it reads.
    pub(crate) fn unspread(&self) -> u32 {
        if self.standing.weak {
            return NEVER_SPREADS;
        }
        let lonely = self
            .have
            .iter()
            .filter(|block| self.counts.of(*block) == 0)
            .count();
        u32::try_from(lonely).unwrap_or(u32::MAX)
    }

    /// Up to where the blocks of a run have left this node, as far as they are here; all have if there is nobody to
    /// take them.
    pub(crate) fn spread_to(&self, run: Range<u32>) -> u32 {
        if self.neighbours().next().is_none() {
            return run.end;
        }
        let is_lonely = |index: &u32| {
            let block = BlockIndex(*index);
            self.counts.of(block) == 0 && self.have.contains(block)
        };
        let mut blocks = run.clone();
        blocks.find(is_lonely).unwrap_or(run.end)
    }
}

//! Block availability among this node and its neighbours.

use std::iter;
use std::ops::Range;
use std::time::Duration;

use dfnode_gossip::Now;

use super::neighbour::Neighbour;
use super::transfer_timeout::TransferTimeout;
use super::{QUIET, RESPONSE_TIMEOUT, SwarmSession};
use crate::context::Context;
use crate::file::block_set::BlockSet;
use crate::file::ids::BlockIndex;
use crate::protocol::message::{AskDigests, Message, NEVER_SPREADS};

/// When losses leave fewer neighbours than this, the coordinator is asked for more.
pub(super) const ENOUGH_NEIGHBOURS: usize = 12;
/// No single peer holds a node up if this many neighbours each have this many blocks for it.
const SEVERAL_NEIGHBOURS: usize = 3;
const MANY_BLOCKS: usize = 32;
/// A neighbour that has a wanted block offers it within this time, or is found to be silent.
const TURN_TIME: Duration = Duration::from_millis(1500);

impl SwarmSession {
    /// The blocks held by neighbours presumed alive. A downloading neighbour sends messages constantly, so it is
    /// excluded when quiet. The others get explicit liveness checks.
    pub(crate) fn nearby(&self, now: Now) -> BlockSet {
        self.held_by(|peer| !peer.wants || peer.spoke_within(now, self.multiplier.timeout(QUIET)))
    }

    /// The blocks held by neighbours that sent a message very recently.
    pub(crate) fn nearby_confirmed(&self, now: Now) -> BlockSet {
        self.held_by(|peer| peer.spoke_within(now, self.multiplier.timeout(RESPONSE_TIMEOUT)))
    }

    /// Whether several neighbours that download at least half as fast as this node have many blocks that it lacks. Its
    /// own link is then the limit.
    pub(crate) fn trails_its_equals(&self) -> bool {
        let is_ahead = |peer: &&Neighbour| {
            let keeps_up = peer.start.is_some_and(|start| {
                let ours = self.have.len().saturating_sub(start.ours);
                peer.have.len().saturating_sub(start.theirs) >= ours / 2
            });
            let mut lacking = peer.have.iter_matching([], [&self.have, &self.outside]);
            peer.wants && peer.is_partner() && keeps_up && lacking.nth(MANY_BLOCKS).is_some()
        };
        self.peers.values().filter(is_ahead).count() >= SEVERAL_NEIGHBOURS
    }

    /// Whether a neighbour in this zone has a block that this node wants. Those of other zones may serve only gateways.
    pub(crate) fn is_supplied(&self) -> bool {
        let needless = [&self.have, &self.outside];
        let mut partners = self.peers.values().filter(|peer| peer.is_partner());
        partners.any(|peer| !peer.far && peer.have.iter_matching([], needless).next().is_some())
    }

    /// How long this node waits for its turn with its neighbours before a stall begins. The coordinator could only name more.
    pub(crate) fn turn_time(&self) -> Duration {
        if self.is_supplied() {
            self.block_multiplier.period(TURN_TIME)
        } else {
            Duration::ZERO
        }
    }

    /// Whether no neighbour wants or is getting blocks.
    pub(crate) fn is_unused(&self) -> bool {
        let mut peers = self.peers.values();
        peers.all(|peer| !peer.wants && peer.uploads.is_empty())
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

    /// Sends a liveness check to quiet, idle neighbours that are the only holders of missing blocks. Marks them as
    /// silent if they do not respond.
    pub(super) fn check_quiet_holders(&mut self, cx: &mut Context<'_>) {
        let now = cx.now;
        let quiet = self.multiplier.timeout(QUIET);
        let is_quiet =
            |peer: &Neighbour| peer.is_partner() && !peer.wants && !peer.spoke_within(now, quiet);
        let Some(version) = self.meta.as_ref().map(|meta| meta.version) else {
            return;
        };
        if !self.wants || !self.peers.values().any(is_quiet) {
            return;
        }
        let near = self.held_by(|peer| peer.spoke_within(now, quiet));
        let needless = [&near, &self.have, &self.reading, &self.outside];
        for (id, peer) in self.peers.iter_mut().filter(|(_, peer)| is_quiet(peer)) {
            // The answer does not wait behind blocks, so slow transfers do not lengthen this timeout.
            let timeout = TransferTimeout::new().timeout(cx, id);
            match peer.asked {
                Some(at) if now.saturating_since(at) >= timeout => {
                    peer.silent = true;
                    self.lost_neighbours = true;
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

    /// Whether this node has enough neighbours, and a reader has yet to bring blocks. More would only cost messages.
    pub(crate) fn waits_in_company(&self, now: Now) -> bool {
        let is_stalled = now - self.last_gain >= RESPONSE_TIMEOUT;
        is_stalled && self.readers > 0 && self.neighbours().count() >= ENOUGH_NEIGHBOURS
    }

    /// Whether lost neighbours need replacing. Stays true until there are enough, because the coordinator may list dead
    /// peers.
    pub(crate) fn needs_neighbours(&mut self) -> bool {
        self.lost_neighbours &= self.neighbours().count() < ENOUGH_NEIGHBOURS;
        self.lost_neighbours && self.wants
    }

    /// The blocks that neither this node nor a neighbour has, although the file's last block has been read.
    ///
    /// New blocks spread within a second or two. A block that stays missing was lost with its only holders.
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

    /// The number of held blocks that no neighbour has, or [`NEVER_SPREADS`] if this node's link is weak.
    pub(crate) fn unspread(&self) -> u32 {
        if self.concurrency.weak {
            return NEVER_SPREADS;
        }
        let lonely = self
            .have
            .iter()
            .filter(|block| self.counts.of(*block) == 0)
            .count();
        u32::try_from(lonely).unwrap_or(u32::MAX)
    }

    /// The first block of `run` that only this node holds. Returns `run.end` if there is none, or if there are no
    /// neighbours.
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

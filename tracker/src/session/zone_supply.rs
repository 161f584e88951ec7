//! What a gateway knows of its zone's supply, for the [choice](crate::back_to_source::zone_routes) between other zones and the source.

use std::ops::Range;
use std::time::Duration;

use dfnode_gossip::{Now, PeerId, Zone};

use super::SwarmSession;
use crate::context::Context;
use crate::file::block_set::BlockSet;
use crate::file::layout::Layout;

impl SwarmSession {
    /// Whether this node is the first of its zone's gateways that downloads, and passes blocks on.
    pub(crate) fn leads_its_zone(&self, cx: &Context<'_>) -> bool {
        let mut gateways = (self.gateway.gateways.iter()).filter(|it| !cx.view.is_leech(it));
        let first = gateways.find(|it| **it == cx.view.me() || self.is_working_gateway(it));
        first == Some(&cx.view.me()) && !cx.view.leech()
    }

    pub(crate) const fn gateway_count(&self) -> usize {
        self.gateway.gateways.len()
    }

    pub(crate) fn fellow_gateways(&self) -> impl Iterator<Item = PeerId> {
        let gateways = self.gateway.gateways.iter().copied();
        gateways.filter(|it| self.is_working_gateway(it))
    }

    /// The neighbours in this zone.
    pub(crate) fn zone_mates(&self) -> impl Iterator<Item = PeerId> {
        let mates = self.peers.iter().filter(|(_, peer)| !peer.far);
        mates.map(|(id, _)| *id)
    }

    /// The other zones in which this node has partners.
    pub(crate) fn other_zones(&self) -> Vec<Zone> {
        let far = self.peers.values().filter(|it| it.far && it.is_partner());
        let mut zones: Vec<Zone> = far.map(|peer| peer.zone).collect();
        zones.sort_unstable();
        zones.dedup();
        zones
    }

    /// The wanted blocks that other zones have, and this one lacks.
    pub(crate) fn only_in_other_zones(&self, now: Now) -> BlockSet {
        self.lacking_in_zone(now, self.held(now, true, false))
    }

    /// Those of `blocks` that are wanted, and that this zone lacks.
    fn lacking_in_zone(&self, now: Now, mut blocks: BlockSet) -> BlockSet {
        for needless in [&self.have, &self.outside, &self.held(now, false, false)] {
            blocks.subtract(needless);
        }
        blocks
    }

    /// How many wanted blocks this zone has, and this node lacks.
    pub(crate) fn lacking_from_own_zone(&self, now: Now) -> usize {
        let near = self.held(now, false, false);
        near.iter_matching([], [&self.have, &self.outside]).count()
    }

    /// From the first block that only other zones have, to the last wanted one of the consecutive pieces that have some.
    pub(crate) fn run_of_other_zones(&self, now: Now, layout: &Layout) -> Range<u32> {
        let elsewhere = self.only_in_other_zones(now);
        let mut blocks = elsewhere.iter();
        let Some(first) = blocks.next() else {
            return 0..0;
        };
        let mut piece = layout.piece_of(first);
        for next in blocks.map(|block| layout.piece_of(block)) {
            if next.0 > piece.0 + 1 {
                break;
            }
            piece = next;
        }
        let mut wanted = BlockSet::new();
        wanted.insert_run(first.0..layout.blocks_of(piece).end);
        let last = self.lacking_in_zone(now, wanted).iter().last();
        first.0..last.unwrap_or(first).0 + 1
    }

    /// Ends `run` where this zone has so many blocks in a row that another request costs less than reading them again.
    pub(crate) fn cut_at_gap(&self, now: Now, run: Range<u32>) -> Range<u32> {
        let (mut wanted, mut end) = (BlockSet::new(), run.start);
        wanted.insert_run(run.clone());
        for block in self.lacking_in_zone(now, wanted).iter() {
            if block.0 - end > self.run_across() {
                break;
            }
            end = block.0 + 1;
        }
        run.start..end
    }

    /// Notes that a host of this zone reads the source for it.
    pub(crate) const fn note_source_notice(&mut self, now: Now) {
        self.gateway.source_notice = Some(now);
    }

    pub(crate) const fn forget_source_notice(&mut self) {
        self.gateway.source_notice = None;
    }

    pub(crate) fn source_notice_age(&self, now: Now) -> Duration {
        let notice = self.gateway.source_notice;
        notice.map_or(Duration::MAX, |at| now.saturating_since(at))
    }
}

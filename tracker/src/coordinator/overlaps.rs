//! Resolves overlapping leases: which reader continues, and which blocks must be read again.
//!
//! Leases overlap when one is partly taken over or is stalled by the source. Each reader continues with its open
//! response until it meets the other one. The reader that is behind at that point stops.

use std::cmp::Ordering;
use std::ops::Range;

use dfnode_gossip::{Now, PeerId};

use super::leases::{OpenLease, SourceReadState};
use super::table::Table;
use crate::context::Context;
use crate::file::block_set::BlockSet;
use crate::protocol::message::Outcome;

impl SourceReadState {
    /// Marks `run` as unread, except for blocks that another lease covers.
    pub(super) fn mark_unread(&mut self, run: Range<u32>) {
        let blocks = self.meta.as_ref().and_then(|meta| meta.layout.blocks());
        let mut left = BlockSet::new();
        left.insert_run(run.start..run.end.min(blocks.unwrap_or(run.end)).max(run.start));
        for (_, out) in self.reads() {
            left.remove_run(out.run.clone());
        }
        self.unread.unite(&left);
    }

    /// Truncates the leases that extend from below into `run`, which has been read completely.
    ///
    /// A run shorter than a piece is read twice instead, because another request would cost more.
    pub(super) fn cut_at(&mut self, run: &Range<u32>) {
        let piece = self
            .meta
            .as_ref()
            .map_or(0, |meta| meta.layout.blocks_per_piece());
        if run.end.saturating_sub(run.start) < piece || !self.can_share() {
            return;
        }
        let mut tails = Vec::new();
        for out in self.out.values_mut() {
            let reaches_in = out.run.start < run.start && out.run.end > run.start;
            if out.ended.is_none() && reaches_in {
                tails.push(run.end.min(out.run.end)..out.run.end);
                out.run.end = run.start;
                out.is_cut = true;
            }
        }
        for tail in tails {
            self.mark_unread(tail);
        }
    }

    /// The leases made redundant by the latest report on `id`: that lease if it reached blocks that another host has
    /// read, or the leases that it has overtaken.
    fn overtaken(&self, now: Now, id: u64) -> Vec<u64> {
        let Some((_, one)) = self.reads().find(|(known, _)| *known == id) else {
            return Vec::new();
        };
        if one.is_cut && one.reached() >= one.run.end {
            return vec![id];
        }
        let began = |out: &OpenLease| (out.run.start, out.granted);
        let others = self.reads().filter(|(other, _)| *other != id);
        let behind = others.filter_map(|(other_id, other)| {
            let (low, high) = if began(one) <= began(other) {
                ((id, one), (other_id, other))
            } else {
                ((other_id, other), (id, one))
            };
            let meet = low.1.run.end > high.1.run.start && low.1.reached() >= high.1.run.start;
            match low.1.reached().cmp(&high.1.reached()) {
                Ordering::Less if meet => Some(low.0),
                Ordering::Greater if meet && !self.is_new_help(now, high.1, low) => Some(high.0),
                Ordering::Less | Ordering::Equal | Ordering::Greater => None,
            }
        });
        behind.collect()
    }
}

impl Table {
    /// Ends leases whose blocks another host is reading or has read. Returns their holders.
    pub(super) fn end_overtaken(&mut self, cx: &mut Context<'_>, id: u64) -> Vec<PeerId> {
        let mut stopped = Vec::new();
        for lease in self.leases.overtaken(cx.now, id) {
            let is_slow = |out: &OpenLease| self.leases.is_slow(cx.now, lease, out);
            let is_slow = self.leases.out.get(&lease).is_some_and(is_slow);
            if let Some(out) = self.leases.out.remove(&lease) {
                if is_slow && let Some(known) = self.registrants.get_mut(&out.holder) {
                    known.is_slow = true;
                }
                self.leases.mark_unread(out.reached()..out.run.end);
                self.send_outcome(cx, out.holder, 0, Outcome::LeaseGone { lease });
                stopped.push(out.holder);
            }
        }
        stopped
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file::meta::{Meta, SourceHead};
    use crate::protocol::message::{Extent, Lease};

    const NOW: Now = Now::from_micros(60_000_000);

    /// Two overlapping leases, each given as its run and its reader's position.
    fn two(first: (Range<u32>, u32), second: (Range<u32>, u32)) -> SourceReadState {
        let meta = Meta::of(&SourceHead::of_file(100_000_000), [1; 32]).expect("a small file");
        let mut leases = SourceReadState::new();
        leases.adopt_meta(meta.clone());
        for (id, (run, reached)) in [(1, first), (2, second)] {
            let extent = Extent::Blocks {
                meta: meta.clone(),
                run,
            };
            let holder = PeerId::from_bytes([1; 32]);
            leases.insert_lease(NOW, holder, Lease { id, extent }, reached);
        }
        leases
    }

    #[test]
    fn the_trailing_reader_stops_when_leases_meet() {
        let apart = two((0..300, 100), (160..300, 200));
        assert_eq!(apart.overtaken(NOW, 1), []);
        assert_eq!(apart.overtaken(NOW, 2), []);
        let met = two((0..300, 160), (160..300, 200));
        assert_eq!(met.overtaken(NOW, 1), [1], "the second one has read on");
        let passed = two((0..300, 170), (160..300, 165));
        assert_eq!(passed.overtaken(NOW, 1), [2], "the second one is too slow");
        let waits = two((0..300, 160), (160..300, 160));
        assert_eq!(waits.overtaken(NOW, 1), [], "neither has the next block");
    }

    #[test]
    fn blocks_under_another_lease_stay_leased() {
        let mut leases = two((0..300, 100), (160..300, 200));
        leases.unread = BlockSet::new();
        leases.revoke(2);
        assert!(leases.unread.is_empty(), "the first one reads on");
        leases.revoke(1);
        let left = 100..300;
        assert_eq!(leases.unread.runs(), [left]);
    }

    #[test]
    fn a_lease_ends_where_another_one_is_done() {
        let mut leases = two((0..300, 100), (160..240, 240));
        leases.unread = BlockSet::new();
        leases.end(NOW, 2);
        assert_eq!(leases.out[&1].run, 0..160);
        let behind = 240..300;
        assert_eq!(leases.unread.runs(), [behind]);
    }
}

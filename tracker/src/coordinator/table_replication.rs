//! Exports lease state to other coordinators and merges theirs.

use std::ops::Range;

use dfnode_gossip::{Now, PeerId};

use super::leases::{MAX_INHERITED, OpenLease, SourceReadState};
use crate::file::block_set::BlockSet;
use crate::file::version_rule::{SourceKnowledge, validated_at};
use crate::protocol::block_set_encoding::Holds;
use crate::protocol::message::{Extent, Lease, TableCopy};

impl SourceReadState {
    pub(super) fn copy(&self, now: Now) -> TableCopy {
        TableCopy {
            meta: self.meta.clone(),
            unread: Holds::pack(&self.unread, None),
            leases: self
                .out
                .iter()
                .map(|(id, out)| (out.holder, self.own_lease(*id, out), out.read_to))
                .collect(),
            validated_ms: self.knowledge.validated_ms(now, self.version()),
        }
    }

    /// A lease without the blocks that another one covers as well.
    fn own_lease(&self, id: u64, out: &OpenLease) -> Lease {
        let mut lease = out.lease.clone();
        if let Extent::Blocks { run, .. } = &mut lease.extent {
            run.end = run.end.min(self.own_end(id, out)).max(run.start);
        }
        lease
    }

    /// Whether `copy` is newer than the local state. Ranks keep stale copies, and adopting one would cause blocks to be
    /// read twice.
    pub(super) fn is_behind(&self, now: Now, copy: &TableCopy) -> bool {
        let (Some(ours), Some(theirs)) = (&self.meta, &copy.meta) else {
            return self.meta.is_none();
        };
        if !ours.is_same_version(theirs) {
            let known = self.knowledge.newest().map(|known| known.earliest);
            return Some(validated_at(now, copy.validated_ms)) > known;
        }
        let open = |run: &Range<u32>, read_to: u32| {
            let read_to = read_to.max(run.start);
            u64::from(run.end.saturating_sub(read_to))
        };
        let out = self.out.iter().map(|(id, out)| {
            let run = out.run.start..self.own_end(*id, out);
            open(&run, out.read_to)
        });
        let left_here = u64::from(self.unread.len()) + out.sum::<u64>();
        let out = copy
            .leases
            .iter()
            .map(|(_, lease, read_to)| match &lease.extent {
                Extent::Blocks { run, .. } => open(run, *read_to),
                Extent::Probe | Extent::Validate { .. } => 0,
            });
        let unread = copy.unread.unpack(None).unwrap_or_default();
        u64::from(unread.len()) + out.sum::<u64>() < left_here
    }

    pub(super) fn adopt(&mut self, now: Now, copy: TableCopy) {
        let Some(meta) = copy.meta else {
            for (holder, lease, read_to) in copy.leases {
                let id = lease.id;
                self.insert_lease(now, holder, lease, read_to);
                self.out.entry(id).and_modify(|out| out.inherited = true);
            }
            return;
        };
        // The copy may have been on its way for long, so its age proves nothing.
        if self.version() != Some(meta.version) {
            self.knowledge = SourceKnowledge::default();
        }
        self.unread = copy.unread.unpack(None).unwrap_or_default();
        self.meta = Some(meta);
        self.out.clear();
        for (holder, lease, read_to) in copy.leases {
            self.insert_lease(now, holder, lease, read_to);
        }
        for out in self.out.values_mut() {
            out.inherited = true;
        }
    }

    /// Merges another coordinator's copy while this one is active, so that blocks read or leased there are not leased
    /// again.
    ///
    /// Skips the leases of holders for which `is_known` is true: they are registered here, and their own reports are
    /// more accurate.
    pub(super) fn merge_copy(
        &mut self,
        now: Now,
        copy: TableCopy,
        is_known: impl Fn(&PeerId) -> bool,
    ) {
        let (Some(theirs), Some(mut left)) = (&copy.meta, copy.unread.unpack(None)) else {
            return;
        };
        let Some(ours) = &self.meta else {
            let out = std::mem::take(&mut self.out);
            self.adopt(now, copy);
            self.out.extend(out);
            return;
        };
        if !ours.is_same_version(theirs) || ours.single {
            return;
        }
        for (holder, lease, read_to) in copy.leases {
            let Extent::Blocks { run, .. } = &lease.extent else {
                continue;
            };
            let is_new = !is_known(&holder) && !self.out.contains_key(&lease.id);
            if is_new && self.out.len() < MAX_INHERITED {
                let id = lease.id;
                self.insert_lease(now, holder, lease, read_to);
                self.out.entry(id).and_modify(|out| out.inherited = true);
            } else {
                left.insert_run(read_to.max(run.start)..run.end.max(run.start));
            }
        }
        let read: BlockSet = self.unread.minus(&left).collect();
        self.unread.subtract(&read);
    }

    /// Revokes the inherited leases of `holder` that are missing from `named`, its own list of open leases.
    pub(super) fn note_ended(&mut self, holder: &PeerId, named: &[Lease]) {
        let over: Vec<u64> = self
            .out
            .iter()
            .filter(|(id, out)| {
                out.inherited && out.holder == *holder && named.iter().all(|lease| lease.id != **id)
            })
            .map(|(id, _)| *id)
            .collect();
        for id in over {
            self.revoke(id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file::meta::{Meta, SourceHead};

    const NOW: Now = Now::from_micros(60_000_000);

    fn meta() -> Meta {
        let head = SourceHead::of_file(100_000_000);
        Meta::of(&head, [1; 32]).expect("a small file")
    }

    fn set(run: Range<u32>) -> BlockSet {
        let mut set = BlockSet::new();
        set.insert_run(run);
        set
    }

    fn leases(unread: Range<u32>, read: Option<Range<u32>>) -> SourceReadState {
        let mut leases = SourceReadState::new();
        leases.adopt_meta(meta());
        leases.unread = set(unread);
        if let Some(run) = read {
            let extent = Extent::Blocks {
                meta: meta(),
                run: run.clone(),
            };
            let lease = Lease { id: 1, extent };
            leases.insert_lease(NOW, PeerId::from_bytes([1; 32]), lease, run.start);
        }
        leases
    }

    #[test]
    fn a_stale_copy_is_not_adopted() {
        let late = leases(200..300, Some(150..200));
        let early = leases(50..300, None);
        assert!(early.is_behind(NOW, &late.copy(NOW)));
        assert!(!late.is_behind(NOW, &early.copy(NOW)));
        assert!(!late.is_behind(NOW, &late.copy(NOW)));
        assert!(
            SourceReadState::new().is_behind(NOW, &early.copy(NOW)),
            "anything is better than nothing"
        );
        assert!(!early.is_behind(NOW, &SourceReadState::new().copy(NOW)));
    }

    #[test]
    fn a_late_copy_prevents_duplicate_leases() {
        let mut here = leases(0..300, None);
        let elsewhere = leases(200..300, Some(150..200));
        here.merge_copy(NOW, elsewhere.copy(NOW), |_| false);
        assert_eq!(here.unread.runs(), set(200..300).runs());
        assert_eq!(here.out.len(), 1);
        here.note_ended(&PeerId::from_bytes([1; 32]), &[]);
        assert_eq!(
            here.unread.runs(),
            set(150..300).runs(),
            "its reader knows better"
        );
    }

    #[test]
    fn a_holders_report_overrides_a_copied_lease() {
        let mut here = leases(0..300, None);
        let elsewhere = leases(200..300, Some(150..200));
        here.merge_copy(NOW, elsewhere.copy(NOW), |_| true);
        assert!(here.out.is_empty());
        assert_eq!(
            here.unread.runs(),
            set(150..300).runs(),
            "it may not read on"
        );
    }
}

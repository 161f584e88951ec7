//! Remembers what a tracing node has done lately for each task, so that it can make spans of it afterwards.

use std::collections::{BTreeMap, VecDeque};

use dfnode_gossip::{Now, PeerId};
use dfnode_tracker::TaskId;

/// The limit on slices. The oldest goes first.
const MAX_SLICES: usize = 32 * 1024;
const SLICE_MICROS: u64 = 1_000_000;

/// A way on which the bytes of a task move.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ByteRoute {
    /// From the source, under this lease.
    Source(u64),
    From(PeerId),
    To(PeerId),
}

/// What has moved in one flow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FlowTotals {
    pub(super) first: Now,
    pub(super) last: Now,
    pub(super) bytes: u64,
    pub(super) failure: Option<String>,
}

/// One second of a flow.
type Slice = (TaskId, u64, ByteRoute);

#[derive(Debug, Default)]
pub(super) struct Activity {
    slices: BTreeMap<Slice, FlowTotals>,
    order: VecDeque<Slice>,
}

impl FlowTotals {
    fn add(&mut self, later: &Self) {
        self.last = later.last;
        self.bytes += later.bytes;
        if later.failure.is_some() {
            self.failure.clone_from(&later.failure);
        }
    }
}

impl Activity {
    pub(super) fn add(&mut self, task: TaskId, flow: ByteRoute, moved: FlowTotals) {
        let slice = (task, moved.first.as_micros() / SLICE_MICROS, flow);
        if let Some(known) = self.slices.get_mut(&slice) {
            return known.add(&moved);
        }
        self.slices.insert(slice, moved);
        self.order.push_back(slice);
        if self.order.len() > MAX_SLICES
            && let Some(oldest) = self.order.pop_front()
        {
            self.slices.remove(&oldest);
        }
    }

    /// Sums the slices of each flow that overlap the time from `began` to `ended`.
    pub(super) fn between(
        &self,
        task: TaskId,
        began: Now,
        ended: Now,
    ) -> BTreeMap<ByteRoute, FlowTotals> {
        let start = |second| (task, second, ByteRoute::Source(0));
        let first = began.as_micros() / SLICE_MICROS;
        let mut flows = BTreeMap::<ByteRoute, FlowTotals>::new();
        for ((_, _, flow), moved) in self.slices.range(start(first)..start(u64::MAX)) {
            if began <= moved.last && moved.first <= ended {
                let sum = flows.entry(*flow).and_modify(|sum| sum.add(moved));
                sum.or_insert_with(|| moved.clone());
            }
        }
        flows
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: u64) -> Now {
        Now::from_micros(second * SLICE_MICROS)
    }

    fn moved(first: u64, last: u64, bytes: u64) -> FlowTotals {
        FlowTotals {
            first: at(first),
            last: at(last),
            bytes,
            failure: None,
        }
    }

    #[test]
    fn recent_flows_are_summed_and_bounded() {
        let (task, other) = (TaskId::from_bytes([1; 32]), TaskId::from_bytes([2; 32]));
        let (mut activity, flow) = (Activity::default(), ByteRoute::Source(7));
        for (task, second) in [
            (task, 1),
            (task, 3),
            (task, 3),
            (other, 3),
            (task, 4),
            (task, 9),
        ] {
            activity.add(task, flow, moved(second, second, 10));
        }
        let found = activity.between(task, at(2), at(5));
        assert_eq!(found, BTreeMap::from([(flow, moved(3, 4, 30))]));
        for lease in 0..MAX_SLICES as u64 {
            activity.add(other, ByteRoute::Source(lease), moved(10, 10, 1));
        }
        assert_eq!(activity.slices.len(), MAX_SLICES);
        assert!(activity.between(task, at(0), at(10)).is_empty());
    }
}

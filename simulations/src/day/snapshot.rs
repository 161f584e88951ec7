//! Resource snapshots and the final report.

use std::time::Duration;

use super::host::Process;
use super::{Cluster, DayReport, Snapshot};
use crate::signature_cache;

impl Snapshot {
    fn count(&mut self, process: &Process) {
        let (tracker, gossip) = (&process.tracker, &process.gossip);
        let (load, memory) = (tracker.footprint(), gossip.footprint());
        self.down += memory.down;
        self.uploads += tracker.uploads();
        self.downloads += tracker.downloads();
        self.reads += process.reads.len() + process.wishes.len();
        self.tasks += load.tasks;
        self.neighbours += tracker.tasks().map(|task| task.neighbours).sum::<usize>();
        self.tables += load.tables;
        self.registrants += load.registrants;
        self.leases += load.leases;
        self.announced += load.announced;
        self.accused += load.accused + tracker.isolated().len();
        self.slots += memory.slots;
        self.gone += memory.gone;
        self.waiting += load.waiting + memory.waiting;
        self.timers += usize::from(tracker.poll_timeout().is_some());
        self.links += process.links.len() + process.dialling.len();
    }
}

impl Cluster {
    pub(super) fn snapshot(&mut self, heap: fn() -> usize) -> Snapshot {
        // Release the simulator's own spare memory, so that it does not count as a leak.
        signature_cache::forget();
        self.queue.shrink();
        let mut snapshot = Snapshot {
            living: self.living().count(),
            heap_bytes: heap(),
            ..Snapshot::default()
        };
        for process in self.hosts.iter().filter_map(|host| host.process.as_deref()) {
            snapshot.count(process);
            let is_wrong = |peer| self.hosts[self.index[peer]].process.is_none();
            let known = process.gossip.members().count() + 1;
            let wrong = process
                .gossip
                .members()
                .filter(|member| is_wrong(&member.peer));
            snapshot.wrong_members += known.abs_diff(snapshot.living) + wrong.count();
        }
        snapshot
    }

    pub(super) fn report(mut self, [start, evening, end]: [Snapshot; 3]) -> DayReport {
        self.note("end", 0, self.counters.events);
        let copies: Vec<f64> = self.copies().map(|(_, copies)| copies).collect();
        #[expect(clippy::cast_precision_loss, reason = "a few thousand tasks")]
        let tasks = copies.len().max(1) as f64;
        let seconds = |micros| Duration::from_micros(micros).as_secs_f64();
        let counters = self.counters;
        DayReport {
            start,
            evening,
            end,
            virtual_s: seconds(self.now),
            wishes: counters.wishes,
            got: counters.got,
            failed: counters.failed,
            cancelled: counters.cancelled,
            died: counters.died,
            slowest_s: seconds(counters.slowest_us),
            crashes: counters.crashes,
            farewells: counters.farewells,
            returns: counters.returns,
            newcomers: counters.newcomers,
            evictions: counters.evictions,
            copies: copies.iter().sum::<f64>() / tasks,
            most_copies: copies.iter().copied().fold(0.0, f64::max),
            longest_burst: counters.longest_burst,
            most_waiting: counters.most_waiting,
            most_slots: counters.most_slots,
            events: counters.events,
            violations: counters.violations,
            trace_hash: self.trace.finalize().to_hex()[..16].to_owned(),
        }
    }
}

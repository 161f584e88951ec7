//! Detects readers that are much slower than others, so that a second host can read the rest of their lease.
//!
//! Otherwise one host with a bad connection would delay every host that waits for its last piece.

use std::ops::Range;
use std::time::Duration;

use dfnode_gossip::Now;

use super::leases::{Leases, OpenLease};
use crate::blocks::BlockSet;
use crate::ids::BlockIndex;

/// A read counts as slow only after this long, and only if it would finish this much later than another host.
const SLOW_AFTER: Duration = Duration::from_secs(3);
/// Hosts share a source's link unevenly: only a read that needs this many times as long as the fastest one is slow.
const TIMES_SLOWER: u32 = 3;
/// Maximum number of hosts that read the same blocks.
const MAX_SLOW_READERS: usize = 3;
/// A read's rate is measured once it has delivered this many bytes.
const RATED_BYTES: u64 = 1 << 20;

/// The time to read `bytes` at a rate of `done` bytes per `took`.
fn time_for(bytes: u64, done: u64, took: Duration) -> Duration {
    let micros = took.as_micros() * u128::from(bytes) / u128::from(done.max(1));
    Duration::from_micros(u64::try_from(micros).unwrap_or(u64::MAX))
}

impl OpenLease {
    /// Bytes received since the reader first reported data.
    const fn rated_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.bytes_at_begin)
    }
}

impl Leases {
    /// Updates the fastest observed read rate.
    pub(super) fn note_rate(&mut self, now: Now, id: u64) {
        let rated = |out: &&OpenLease| out.rated_bytes() >= RATED_BYTES;
        let Some(out) = self.out.get(&id).filter(rated) else {
            return;
        };
        let took = now.saturating_since(out.began);
        let took = time_for(RATED_BYTES, out.rated_bytes(), took);
        self.fastest = Some(self.fastest.map_or(took, |fastest| fastest.min(took)));
    }

    /// How long the fastest read would take for `bytes`.
    pub(super) fn least_time(&self, bytes: u64) -> Option<Duration> {
        Some(time_for(bytes, RATED_BYTES, self.fastest?))
    }

    /// Whether others would read the rest of a lease in a fraction of the time that its reader needs.
    pub(super) fn is_slow(&self, now: Now, id: u64, out: &OpenLease) -> bool {
        let Some(meta) = &self.meta else {
            return false;
        };
        let took = out.running_time(now);
        let rest = meta
            .layout
            .range_of_run(&(out.reached()..self.own_end(id, out)));
        let rest = rest.end - rest.start;
        let Some(others_need) = self.least_time(rest) else {
            return false;
        };
        let limit = others_need
            .saturating_mul(TIMES_SLOWER)
            .saturating_add(SLOW_AFTER + self.response_time + self.stretch.slack());
        rest > 0
            && out.bytes > 0
            && took >= SLOW_AFTER + self.stretch.slack()
            && time_for(rest, out.rated_bytes(), took) >= limit
    }

    /// Whether a lease was granted so recently to help a slow reader that it may still be behind.
    pub(super) fn is_new_help(&self, now: Now, help: &OpenLease, slow: (u64, &OpenLease)) -> bool {
        now.saturating_since(help.granted + self.response_time) < SLOW_AFTER
            && self.is_slow(now, slow.0, slow.1)
    }

    /// Whether every reader of the lease's next block is slow and another reader may be added.
    pub(super) fn wants_help(&self, now: Now, id: u64, out: &OpenLease) -> bool {
        let next = out.reached();
        let same = || {
            let reads = self.reads();
            reads.filter(|(_, other)| other.run.contains(&next) && other.reached() <= next)
        };
        !out.is_quiet(now)
            && self.is_slow(now, id, out)
            && same().all(|(other_id, other)| self.is_slow(now, other_id, other))
            && same().count() < MAX_SLOW_READERS
    }

    /// The remaining blocks of a slow reader, for a host that finds none unread.
    pub(super) fn slow_run(&self, now: Now, outside: &BlockSet) -> Option<Range<u32>> {
        let slow = self
            .reads()
            .filter(|(id, out)| self.wants_help(now, *id, out));
        let wanted = slow.filter(|(_, out)| !outside.contains(BlockIndex(out.reached())));
        let (id, out) = wanted.min_by_key(|(_, out)| out.reached())?;
        Some(out.reached()..self.own_end(id, out))
    }
}

//! Detects readers that are much slower than others, so that a second host can read the rest of their lease.
//!
//! Otherwise one host with a bad connection would delay every host that waits for its last piece. A read is compared with
//! the median of the others, which is what a helper can expect. On a full link, the fastest one was only lucky or early, so
//! it counts only if much time is at stake.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use dfnode_gossip::Now;

use super::leases::{OpenLease, SourceReadState};
use crate::file::block_set::BlockSet;
use crate::file::ids::BlockIndex;

/// A read counts as slow only after this long, and only if it would finish this much later than another host.
const SLOW_AFTER: Duration = Duration::from_secs(3);
/// Compared with the fastest read alone, it must finish this much later.
const MARGIN_OF_FASTEST: Duration = Duration::from_secs(10);
/// Hosts share a source's link unevenly: only a read that needs this many times as long as the others is slow.
const TIMES_SLOWER: u32 = 3;
/// Maximum number of hosts that read the same blocks.
const MAX_SLOW_READERS: usize = 3;
/// A read's rate is measured once it has delivered this many bytes. It counts towards the median after this time too.
const RATED_BYTES: u64 = 1 << 20;
const RATED_TIME: Duration = Duration::from_secs(1);
/// The median covers this many of the latest reads.
const MAX_RATES: usize = 16;
/// A read's latest rate covers at least this time, which spans two regular reports.
const LATEST_RATE_TIME: Duration = Duration::from_millis(400);

/// The time to read `bytes` at a rate of `done` bytes per `took`.
fn time_for(bytes: u64, done: u64, took: Duration) -> Duration {
    let micros = took.as_micros() * u128::from(bytes) / u128::from(done.max(1));
    Duration::from_micros(u64::try_from(micros).unwrap_or(u64::MAX))
}

/// The bytes per second of the latest reads, by their leases.
#[derive(Debug, Default)]
pub(super) struct Rates(VecDeque<(u64, u64)>);

impl Rates {
    fn note(&mut self, id: u64, bytes: u64, took: Duration) {
        self.0.retain(|(other, _)| *other != id);
        self.0.truncate(MAX_RATES - 1);
        let rate = u128::from(bytes) * 1_000_000 / took.as_micros().max(1);
        self.0.push_front((id, rate.try_into().unwrap_or(u64::MAX)));
    }

    /// How long `bytes` take at the median rate of the reads other than `id`.
    fn time_of_others(&self, id: u64, bytes: u64) -> Option<Duration> {
        let others = self.0.iter().filter(|(other, _)| *other != id);
        let mut rates: Vec<u64> = others.map(|(_, rate)| *rate).collect();
        rates.sort_unstable();
        let median = rates.get(rates.len() / 2)?;
        Some(time_for(bytes, *median, Duration::from_secs(1)))
    }
}

/// How fast one read has been lately. That is far above its average once it has opened further connections.
#[derive(Debug, Clone, Copy)]
pub(super) struct LatestRate {
    /// The beginning of the running measurement, and the read's bytes at that time.
    since: (Now, u64),
    /// The bytes and the duration of the last one.
    measured: Option<(u64, Duration)>,
}

impl LatestRate {
    pub(super) const fn starting(now: Now, bytes: u64) -> Self {
        Self {
            since: (now, bytes),
            measured: None,
        }
    }

    fn note(&mut self, now: Now, bytes: u64) {
        let took = now.saturating_since(self.since.0);
        if took >= LATEST_RATE_TIME {
            self.measured = Some((bytes.saturating_sub(self.since.1), took));
            self.since = (now, bytes);
        }
    }

    /// How long `bytes` take at this rate.
    pub(super) fn time_for(&self, bytes: u64) -> Option<Duration> {
        let (done, took) = self.measured?;
        Some(time_for(bytes, done, took))
    }
}

impl OpenLease {
    /// Bytes received since the reader first reported data.
    const fn rated_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.bytes_at_begin)
    }
}

impl SourceReadState {
    /// Records the rate of a read that has reported.
    pub(super) fn note_rate(&mut self, now: Now, id: u64) {
        let is_flowing = |out: &&mut OpenLease| out.ended.is_none() && out.rated_bytes() > 0;
        let Some(out) = self.out.get_mut(&id).filter(is_flowing) else {
            return;
        };
        out.latest_rate.note(now, out.bytes);
        let (bytes, took) = (out.rated_bytes(), out.running_time(now));
        if bytes >= RATED_BYTES || took >= RATED_TIME {
            self.rates.note(id, bytes, took);
        }
        if bytes >= RATED_BYTES {
            let took = time_for(RATED_BYTES, bytes, took);
            self.fastest = Some(self.fastest.map_or(took, |fastest| fastest.min(took)));
        }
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
        let Some(least) = self.least_time(rest) else {
            return false;
        };
        let needs = time_for(rest, out.rated_bytes(), took);
        let exceeds = |others_need: Duration, margin: Duration| {
            let margin = margin + self.response_time + self.multiplier.slack();
            needs
                >= others_need
                    .saturating_mul(TIMES_SLOWER)
                    .saturating_add(margin)
        };
        let usual = || self.rates.time_of_others(id, rest).unwrap_or(least);
        rest > 0
            && out.bytes > 0
            && took >= SLOW_AFTER + self.multiplier.slack()
            && (exceeds(least, MARGIN_OF_FASTEST) || exceeds(usual(), SLOW_AFTER))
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coordinator::lease_size::tests::{NOW, of_layer};
    use crate::protocol::message::{Extent, Lease};

    /// Whether the first of some reads of a piece is slow, after each has brought so many KiB in so many milliseconds.
    fn is_first_slow(reads: &[(u64, u64)]) -> bool {
        let (mut table, meta, hosts) = of_layer(64 << 20, 8, false);
        let (leases, piece) = (&mut table.leases, meta.layout.blocks_per_piece());
        for ((index, host), (kib, millis)) in (0..).zip(hosts).zip(reads) {
            let (meta, run) = (meta.clone(), index * piece..(index + 1) * piece);
            let (id, extent) = (index.into(), Extent::Blocks { meta, run });
            leases.insert_lease(NOW, host, Lease { id, extent }, index * piece);
            leases.out.get_mut(&id).expect("the lease").bytes = kib << 10;
            leases.note_rate(NOW + Duration::from_millis(*millis), id);
        }
        leases.is_slow(NOW + Duration::from_millis(reads[0].1), 0, &leases.out[&0])
    }

    #[test]
    fn one_lucky_read_does_not_make_the_others_slow() {
        let (slow, fast) = ((1500, 3000), (4096, 1000));
        assert!(is_first_slow(&[slow, fast, fast, fast]));
        assert!(!is_first_slow(&[slow, fast, slow, slow]));
    }

    #[test]
    fn a_slow_majority_is_helped_if_much_time_is_at_stake() {
        let slow = (600, 6000);
        assert!(is_first_slow(&[slow, slow, slow, (4096, 4000)]));
    }
}

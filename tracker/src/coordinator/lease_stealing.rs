//! Lets a host that finds nothing unleased read the end of another host's long lease.
//!
//! The first reader is not told, and stops when its neighbours have the following blocks, or else by `LeaseGone`. Nothing
//! is lost if the second fails.
//!
//! A response that is cut wastes all that is on its way. Hosts therefore take short shares, each from the end of what
//! remains. Such shares are seldom worth splitting, so usually only the long response is cut, however many hosts come.
//! Private content is halved instead, so that all requests start while tokens are valid.
//!
//! A lease is split if four pieces remain or the rest would take long. Both hosts would read the same blocks of a lease
//! that ends within two seconds, at its average or its latest rate, so such a lease stays whole. Nothing is taken over
//! until some read has run for a second, and in its own first second a read counts as being as fast as the fastest.

use std::ops::Range;
use std::time::Duration;

use dfnode_gossip::Now;

use super::leases::{OpenLease, SourceReadState};
use super::registrants::Registrant;
use super::table::Table;
use crate::file::ids::BlockIndex;
use crate::file::meta::Meta;

/// A host takes an equal share of a lease's rest divided by this, so that it is done before the first reader arrives.
const SHARE_DIVISOR: u32 = 2;
/// A lease is split if more than this many pieces remain.
const SPLIT_PIECES: u32 = 4;
/// A lease with more than one piece left is also split if its reader would need this long to finish.
const SPLIT_TIME: Duration = Duration::from_secs(10);
/// No lease is split that its reader will finish within this time. Such a reader has megabytes of its end in
/// its socket before it learns of the other's blocks, and both would read them.
const MIN_SPLIT_TIME: Duration = Duration::from_secs(2);
/// How long a read must run before its rate is used to estimate the remaining time.
const MIN_RATE_WINDOW: Duration = Duration::from_secs(1);

/// The pieces that are too few to be split again, if they are read at half the rate of `out` or faster.
fn safe_pieces(now: Now, meta: &Meta, out: &OpenLease) -> u32 {
    let done = out.reached().saturating_sub(out.run.start).max(1);
    let piece_time = out.running_time(now) * meta.layout.blocks_per_piece() / done;
    let is_safe = |pieces: &u32| piece_time * *pieces <= SPLIT_TIME / 2;
    (1..=SPLIT_PIECES).rfind(is_safe).unwrap_or(1)
}

impl Table {
    /// Picks blocks from the longest remainder of a lease for `known`, which is one of so many `readers`.
    ///
    /// If its callers want all of that, as a file or as ranges, it takes the end. Otherwise it takes their first part.
    pub(super) fn split_run(
        &self,
        now: Now,
        meta: &Meta,
        known: &Registrant,
        readers: usize,
    ) -> Option<Range<u32>> {
        let (leases, outside) = (&self.leases, known.outside(meta));
        let worth = leases
            .reads()
            .filter(|(id, out)| leases.is_worth_splitting(now, meta, *id, out));
        let rests = worth.map(|(id, out)| (id, out, out.reached()..leases.own_end(id, out)));
        let (id, out, rest) = rests.max_by_key(|(_, _, rest)| rest.len())?;
        let is_outside = |index: &u32| outside.contains(BlockIndex(*index));
        let is_wanted =
            |index: &u32| !is_outside(index) && !known.holds().contains(BlockIndex(*index));
        let (mut start, mut end) = (
            rest.start + leases.least_distance(now, meta, id, out),
            rest.end,
        );
        if !rest.clone().any(|index| is_outside(&index)) {
            // After a handover, a lease covers again what others have read of it.
            end = (start..end).rfind(is_wanted)? + 1;
            start = self.start_of_share(
                meta,
                &(rest.start..end),
                readers,
                safe_pieces(now, meta, out),
            );
        }
        let first = (start..end).find(is_wanted)?;
        Some(first..(first..end).find(is_outside).unwrap_or(end))
    }

    /// Where one host's share of `rest` begins. It is at most the second half, rounded to a piece.
    fn start_of_share(
        &self,
        meta: &Meta,
        rest: &Range<u32>,
        readers: usize,
        least_pieces: u32,
    ) -> u32 {
        let length = rest.end - rest.start;
        let readers = u32::try_from(readers).unwrap_or(u32::MAX).max(2);
        let least = self.leases.pieces_worth_a_request().max(least_pieces);
        let usual = (length / SHARE_DIVISOR / readers)
            .max(least.saturating_mul(meta.layout.blocks_per_piece()));
        let needs_token = meta.is_content(&self.task) && !meta.public;
        let share = if needs_token { length } else { usual };
        let start = rest.end - share.min(length.div_ceil(2));
        let aligned = meta
            .layout
            .blocks_of(meta.layout.piece_of(BlockIndex(start)))
            .start;
        if aligned > rest.start { aligned } else { start }
    }
}

impl SourceReadState {
    /// Whether the rest of a lease is worth another request.
    pub(super) fn is_worth_splitting(
        &self,
        now: Now,
        meta: &Meta,
        id: u64,
        out: &OpenLease,
    ) -> bool {
        let rest = self.own_end(id, out).saturating_sub(out.reached());
        !out.is_quiet(now)
            && rest > self.least_distance(now, meta, id, out)
            && !self.may_end_soon(now, meta, out, rest)
    }

    /// Whether the `rest` of a lease may take less than [`MIN_SPLIT_TIME`] beyond the response time of another request.
    ///
    /// While all reads are new, their rates show only how long a response takes to begin. Later, a new read may yet
    /// become the fastest.
    fn may_end_soon(&self, now: Now, meta: &Meta, out: &OpenLease, rest: u32) -> bool {
        let age = |out: &OpenLease| now.saturating_since(out.granted + self.response_time);
        let is_new = |out: &OpenLease| age(out) < MIN_RATE_WINDOW;
        if self.reads().all(|(_, other)| is_new(other)) {
            return true;
        }
        let done = out.reached().saturating_sub(out.run.start).max(1);
        // A reader with several connections has received bytes beyond its next piece.
        let received = u32::try_from(out.bytes / u64::from(meta.layout.block_bytes()));
        let ahead = received.unwrap_or(u32::MAX).saturating_sub(done);
        let ahead = ahead
            .saturating_sub(meta.layout.blocks_per_piece())
            .min(rest);
        let (done, rest) = (done.saturating_add(ahead), rest - ahead);
        let rest_bytes = u64::from(rest) * u64::from(meta.layout.block_bytes());
        let at_average_rate = Some(age(out) * rest / done);
        let at_latest_rate = out.latest_rate.time_for(rest_bytes);
        let at_best_rate = self.least_time(rest_bytes).filter(|_| is_new(out));
        let times = [at_average_rate, at_latest_rate, at_best_rate];
        let is_soon = |time| time < MIN_SPLIT_TIME + self.response_time;
        times.into_iter().flatten().any(is_soon)
    }

    /// How many blocks ahead of a lease's reader another host must start when it takes over.
    fn least_distance(&self, now: Now, meta: &Meta, id: u64, out: &OpenLease) -> u32 {
        let piece = meta.layout.blocks_per_piece();
        let rest = self.own_end(id, out).saturating_sub(out.reached());
        let done = out.reached().saturating_sub(out.run.start);
        let took = out.running_time(now);
        // The remaining time is `took * rest / done`. Early estimates are skewed by the response latency.
        let is_slow = done > 0 && took >= MIN_RATE_WINDOW && took * rest >= SPLIT_TIME * done;
        if is_slow { piece } else { piece * SPLIT_PIECES }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coordinator::lease_size::tests::{LIMITS, NOW, of_layer};
    use crate::file::block_set::BlockSet;
    use crate::file::wanted_ranges::WantedBytes;
    use crate::protocol::message::{Extent, Lease};

    #[test]
    fn parts_that_have_arrived_are_not_taken_over() {
        let (mut table, meta, hosts) = of_layer(64 << 20, 2, true);
        let extent = Extent::Blocks {
            meta: meta.clone(),
            run: 0..meta.layout.blocks().expect("a length"),
        };
        let (lease, now) = (Lease { id: 1, extent }, NOW + Duration::from_secs(2));
        table.leases.insert_lease(NOW, hosts[0], lease, 1);
        table.leases.touch_all(now);
        assert!(table.next_run(now, LIMITS, &meta, &hosts[1]).is_some());
        table.leases.out.get_mut(&1).expect("the lease").bytes = 48 << 20;
        assert_eq!(table.next_run(now, LIMITS, &meta, &hosts[1]), None);
    }

    /// Whether a lease of 64 MiB is split after its reader has reported these MiB, one figure for each second.
    fn is_split_after(reports: &[u64]) -> bool {
        let (mut table, meta, hosts) = of_layer(64 << 20, 2, true);
        let extent = Extent::Blocks {
            meta: meta.clone(),
            run: 0..meta.layout.blocks().expect("a length"),
        };
        let (leases, mut now) = (&mut table.leases, NOW);
        leases.insert_lease(NOW, hosts[0], Lease { id: 1, extent }, 0);
        for mib in reports {
            now = now + Duration::from_secs(1);
            let out = leases.out.get_mut(&1).expect("the lease");
            out.bytes = mib << 20;
            out.done_to = meta.layout.block_at(out.bytes).expect("a block").0;
            leases.note_rate(now, 1);
        }
        leases.touch_all(now);
        table.next_run(now, LIMITS, &meta, &hosts[1]).is_some()
    }

    #[test]
    fn a_reader_that_has_sped_up_keeps_its_lease() {
        assert!(is_split_after(&[8, 16, 24, 32, 40]));
        assert!(!is_split_after(&[4, 8, 12, 26, 40]));
    }

    /// The eighth of a 64 MiB file at which another host takes over, if it does.
    ///
    /// Each lease is given as its age in milliseconds, its eighths, and how many of them it has read.
    fn split_of(leases: &[(u64, Range<u32>, u32)], fastest: Option<Duration>) -> Option<u32> {
        let (mut table, meta, hosts) = of_layer(64 << 20, 3, true);
        let eighth = 2 * meta.layout.blocks_per_piece();
        let now = NOW + Duration::from_secs(10);
        for ((id, host), (age, eighths, done)) in (1..).zip(&hosts).zip(leases) {
            let run = eighths.start * eighth..eighths.end * eighth;
            let read_to = run.start + done * eighth;
            let meta = meta.clone();
            let extent = Extent::Blocks { meta, run };
            let granted = NOW + Duration::from_millis(10_000 - age);
            let lease = Lease { id, extent };
            table.leases.insert_lease(granted, *host, lease, read_to);
        }
        table.leases.touch_all(now);
        table.leases.fastest = fastest;
        let run = table.next_run(now, LIMITS, &meta, &hosts[2])?;
        Some(run.start / eighth)
    }

    #[test]
    fn a_lease_that_ends_soon_is_not_split() {
        assert_eq!(split_of(&[(1500, 0..8, 4)], None), None);
        assert_eq!(split_of(&[(2500, 0..8, 4)], None), Some(6));
    }

    #[test]
    fn a_new_lease_is_split_only_beside_an_older_slow_one() {
        let [fast, slow] = [5, 500].map(|millis| Some(Duration::from_millis(millis)));
        for fastest in [None, fast, slow] {
            assert_eq!(split_of(&[(900, 0..8, 0)], fastest), None);
            assert_eq!(split_of(&[(1000, 0..8, 0)], fastest), Some(4));
        }
        let both = [(1000, 0..2, 1), (100, 2..8, 0)];
        assert_eq!(split_of(&both, slow), Some(5));
        assert_eq!(split_of(&both, fast), None, "it may catch up");
    }

    /// The pieces that three late hosts take, one after the other, from the first host's lease of 100 pieces.
    fn late_shares(is_public: bool, held_from: u32) -> Vec<Range<u32>> {
        let (mut table, mut meta, hosts) = of_layer(400 << 20, 4, true);
        meta.public = is_public;
        let (piece, now) = (meta.layout.blocks_per_piece(), NOW + Duration::from_secs(2));
        let grant = |table: &mut Table, at, index: usize, run: Range<u32>| {
            let (start, meta) = (run.start, meta.clone());
            let (id, extent) = (index as u64, Extent::Blocks { meta, run });
            table
                .leases
                .insert_lease(at, hosts[index], Lease { id, extent }, start);
            table.leases.touch_all(now);
        };
        grant(&mut table, NOW, 0, 0..100 * piece);
        let shares = (1..4).map(|index| {
            let mut held = BlockSet::new();
            held.insert_run(held_from * piece..100 * piece);
            table.registrants.note_holds(&hosts[index], held);
            let run = table
                .next_run(now, LIMITS, &meta, &hosts[index])
                .expect("a run");
            grant(&mut table, now, index, run.clone());
            run.start / piece..run.end / piece
        });
        shares.collect()
    }

    #[test]
    fn late_hosts_take_short_shares_from_the_end() {
        assert_eq!(late_shares(true, 100), [87..100, 76..87, 66..76]);
        assert_eq!(late_shares(true, 80)[0], 70..80, "it has the rest");
    }

    /// The pieces that a host takes from a lease of 40 pieces, if its callers want only those of `parts`.
    fn share_of_parts(parts: &[(u64, u64)]) -> Range<u32> {
        let (mut table, mut meta, hosts) = of_layer(200 << 20, 2, true);
        meta.public = true;
        let (piece, now) = (meta.layout.blocks_per_piece(), NOW + Duration::from_secs(2));
        let extent = Extent::Blocks {
            meta: meta.clone(),
            run: 0..40 * piece,
        };
        let lease = Lease { id: 1, extent };
        table.leases.insert_lease(NOW, hosts[0], lease, 0);
        table.leases.touch_all(now);
        let bytes = |(first, end): &(u64, u64)| (first << 22, Some((end << 22) - 1));
        let scope = WantedBytes::of(parts.iter().map(bytes).collect());
        table.registrants.note(&hosts[1], Default::default(), scope);
        let run = table.next_run(now, LIMITS, &meta, &hosts[1]);
        run.map(|run| run.start / piece..run.end / piece)
            .expect("a run")
    }

    #[test]
    fn consecutive_ranges_are_shared_like_a_file() {
        assert_eq!(share_of_parts(&[(0, 20), (20, 40)]), 30..40);
        assert_eq!(share_of_parts(&[(15, 20), (30, 40)]), 15..20);
    }

    #[test]
    fn private_content_is_halved() {
        assert_eq!(late_shares(false, 100)[0], 50..100);
    }
}

//! Decides how much of the source a lease covers.
//!
//! Each lease is one request. Sources count requests, check credentials when a request starts, and may be slow to
//! respond. A lease is therefore as long as possible without delaying other hosts: a single reader gets everything,
//! several readers get shares that shrink towards the end, and a host that finds no unread blocks takes over part of a
//! long lease.
//!
//! - A single reader gets the whole remainder after half of the first piece or one second, when simultaneous callers
//!   have registered.
//! - Several readers each get a quarter of an equal share of the unread part, at least one piece, lowest offset first.
//!   During the first piece, for at most a second, each gets one piece.
//! - In a small crowd, the probe's reader gets all of a short file from a distant source. Its connection has left TCP's slow
//!   start, in which others would spend most of their time.
//! - For each second that the source took to answer the probe, a lease may have eight pieces, up to an equal share.
//! - Large content that is named by digest is read in order like any file, so that hashing and unpacking keep up, but in
//!   leases that are worth several connections. If it needs a login, the probe must first show that the read will be
//!   quick. Otherwise it is divided after at most a second, so that all requests start while tokens are valid.
//!
//! A host that finds nothing unleased [takes over](super::lease_stealing) the end of a long lease.

use std::ops::Range;
use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

use super::lease_assignment::{FEW_READERS, PROBE_HEAD_START};
use super::leases::{OpenLease, SourceLimits, SourceReadState};
use super::registrants::Registrant;
use super::table::Table;
use crate::file::block_set::BlockSet;
use crate::file::ids::{BlockIndex, PieceIndex};
use crate::file::meta::Meta;

/// With several readers, a lease is an equal share of the unread pieces divided by this, so that all readers finish
/// together.
const SHARE_DIVISOR: u32 = 4;
/// Private content is divided up front if an equal share has at least this many pieces, because a registry
/// token is valid for only about a minute.
const LARGE_SHARE: u32 = 16;
/// Private content is read in order if the probe's connection alone would bring it within this time.
const TOKEN_TIME: Duration = Duration::from_secs(20);
/// For each second that the source needs to respond, a lease may have this many pieces, up to an equal share. Short
/// leases would pay that time again and again.
const PIECES_PER_RESPONSE_SECOND: u64 = 8;
/// A file from a distant source is left to one reader up to this many pieces.
const MAX_DISTANT_PIECES: u32 = 16;

impl Table {
    /// The blocks that a registrant should read next.
    pub(super) fn next_run(
        &self,
        now: Now,
        limits: SourceLimits,
        meta: &Meta,
        to: &PeerId,
    ) -> Option<Range<u32>> {
        let known = self.registrants.get(to)?;
        let outside = known.outside(meta);
        let first = self.leases.unread.minus(&outside).next();
        if !meta.ranges {
            // Without ranges, one response carries the whole file.
            return Some(first?.0..meta.layout.blocks()?);
        }
        if self.leases.held_by(to) == 0
            && let Some(run) = self.leases.silent_run(now, &outside)
        {
            return Some(run);
        }
        let Some(first) = first else {
            let shared = self.split_run(now, meta, known, self.readers_with(to, limits).count());
            let is_free = self.leases.held_by(to) == 0;
            return shared.or_else(|| self.leases.slow_run(now, &outside).filter(|_| is_free));
        };
        let pieces = self.share(now, limits, meta, to, known)?;
        let piece = meta.layout.piece_of(first).0;
        let last = PieceIndex(piece.saturating_add(pieces - 1));
        let limit = meta.layout.blocks_of(last).end;
        let end = self.leases.unread.first_absent(first.0).0.min(limit);
        let is_outside = |index: &u32| outside.contains(BlockIndex(*index));
        Some(first.0..(first.0..end).find(is_outside).unwrap_or(end))
    }

    /// `to` and the other registrants that share the reading.
    fn readers_with(&self, to: &PeerId, limits: SourceLimits) -> impl Iterator<Item = &PeerId> {
        let reads = move |(peer, other): &(&PeerId, &Registrant)| {
            *peer == to || other.may_read() && other.wants_all() && self.is_reader(peer)
        };
        let readers = self.registrants.iter().filter(reads).take(limits.readers);
        readers.map(|(peer, _)| peer)
    }

    /// The host that is reading or has just read the first piece from a distant source. Zones share the reading anyway, so
    /// that they share the sending.
    fn warm_reader(&self, now: Now) -> Option<&PeerId> {
        let probe = self.leases.out.values().find(|out| out.is_probe)?;
        let is_new = now.saturating_since(probe.granted) < 2 * PROBE_HEAD_START;
        let known = self.registrants.get(&probe.holder)?;
        let is_fit = known.wants_all() && !known.is_weak() && !known.fails && !known.is_background;
        (self.leases.is_distant && is_new && is_fit && !self.zones.are_several())
            .then_some(&probe.holder)
    }

    /// The maximum number of pieces in a registrant's next lease, or `None` while the probe is awaited.
    fn share(
        &self,
        now: Now,
        limits: SourceLimits,
        meta: &Meta,
        to: &PeerId,
        known: &Registrant,
    ) -> Option<u32> {
        let readers: Vec<&PeerId> = self.readers_with(to, limits).collect();
        let count = |peers: usize| u32::try_from(peers).unwrap_or(u32::MAX).max(1);
        if readers.len() <= 1 {
            return Some(u32::MAX);
        }
        if known.is_weak() {
            return Some(1);
        }
        let unread = self.leases.unread.len();
        let unread = unread.div_ceil(meta.layout.blocks_per_piece());
        let all = (unread + self.leases.pieces_out(meta)) / count(readers.len());
        let worth_a_request = self.leases.pieces_worth_a_request();
        let is_content = meta.is_content(&self.task);
        let pieces = meta.layout.blocks().unwrap_or(0) / meta.layout.blocks_per_piece();
        let is_quick = |piece_time: Duration| piece_time <= TOKEN_TIME / pieces.max(1);
        let probe = self.leases.reads().find(|(_, out)| out.is_probe);
        let probe_age = probe.map(|(_, out)| now.saturating_since(out.granted));
        let may_outlast_tokens = is_content
            && !meta.public
            && all >= LARGE_SHARE
            && !self.leases.first_piece_time.is_some_and(is_quick);
        if may_outlast_tokens && probe_age.is_some_and(is_quick) {
            return None;
        }
        let is_short = pieces <= MAX_DISTANT_PIECES && readers.len() < FEW_READERS;
        if is_short && let Some(first) = self.warm_reader(now).filter(|it| readers.contains(it)) {
            return (first == to).then_some(u32::MAX);
        }
        if all < worth_a_request || may_outlast_tokens {
            let waiting = readers.iter().filter(|peer| !self.leases.has_share(peer));
            return Some(unread.div_ceil(count(waiting.count())));
        }
        let usual = (unread / (SHARE_DIVISOR * count(readers.len()))).max(worth_a_request);
        if is_content && pieces / count(readers.len()) >= LARGE_SHARE {
            return Some(usual.max(all.clamp(1, LARGE_SHARE / 2)));
        }
        if probe_age.is_some_and(|age| age < PROBE_HEAD_START) {
            // Hosts that started together are still registering, so a share among the first few would be too large.
            return Some(1);
        }
        Some(usual.max(1))
    }
}

impl SourceReadState {
    /// The pieces that make up for the source's response time.
    pub(super) fn pieces_worth_a_request(&self) -> u32 {
        let pieces = self.response_time.as_secs() * PIECES_PER_RESPONSE_SECOND;
        u32::try_from(pieces).unwrap_or(u32::MAX)
    }

    /// The leases that are reading blocks. Empty unless several hosts can share the reading.
    pub(super) fn reads(&self) -> impl Iterator<Item = (u64, &OpenLease)> {
        let can_share = self.can_share();
        let out = self.out.iter().map(|(id, out)| (*id, out));
        out.filter(move |(_, out)| can_share && out.ended.is_none() && !out.run.is_empty())
    }

    /// Whether one host can resume where another stopped.
    pub(super) fn can_share(&self) -> bool {
        let meta = self.meta.as_ref();
        meta.is_some_and(|meta| meta.ranges && !meta.single)
    }

    /// Whether lease `id` overlaps another active lease.
    pub(super) fn is_shared(&self, id: u64) -> bool {
        let Some(own) = self.out.get(&id) else {
            return false;
        };
        self.reads().any(|(other, out)| {
            other != id && out.run.start < own.run.end && own.run.start < out.run.end
        })
    }

    /// The number of pieces that remain in all leases.
    fn pieces_out(&self, meta: &Meta) -> u32 {
        let rests = self
            .reads()
            .map(|(id, out)| self.own_end(id, out).saturating_sub(out.reached()));
        rests.sum::<u32>() / meta.layout.blocks_per_piece()
    }

    /// Whether a registrant reads more than the probe's first piece.
    fn has_share(&self, peer: &PeerId) -> bool {
        let out = self.out.values();
        let mut held = out.filter(|out| out.holder == *peer && out.ended.is_none());
        held.any(|out| !out.is_probe)
    }

    /// The end of the blocks that only this lease covers. Another lease may have taken over its tail.
    pub(super) fn own_end(&self, id: u64, out: &OpenLease) -> u32 {
        let others = self.reads().filter(|(other, _)| *other != id);
        let starts = others.map(|(_, other)| other.run.start);
        let next = starts.filter(|start| *start > out.reached()).min();
        next.unwrap_or(u32::MAX).min(out.run.end)
    }

    /// Whether any lease has more than a piece left, so that missing blocks may still arrive from it.
    pub(super) fn has_long_lease(&self) -> bool {
        let piece = self
            .meta
            .as_ref()
            .map_or(0, |meta| meta.layout.blocks_per_piece());
        self.reads()
            .any(|(id, out)| self.own_end(id, out).saturating_sub(out.reached()) > piece)
    }

    /// Whether blocks that a lease covers could be given to another host as well.
    pub(super) fn has_shareable(&self, now: Now) -> bool {
        let Some(meta) = &self.meta else {
            return self.probe_is_silent(now);
        };
        self.reads().any(|(id, out)| {
            self.is_silent(now, out)
                || self.is_worth_splitting(now, meta, id, out)
                || self.wants_help(now, id, out)
        })
    }

    /// Whether the probes have stalled, so that another host should ask too.
    pub(super) fn probe_is_silent(&self, now: Now) -> bool {
        self.are_silent(now, self.out.values().filter(|out| out.ended.is_none()))
    }

    /// Whether all reads of the lease's next block have stalled, so that another host should ask too.
    fn is_silent(&self, now: Now, out: &OpenLease) -> bool {
        let next = out.reached();
        let reads = self.reads().map(|(_, out)| out);
        let waiting = reads.filter(|other| other.run.contains(&next) && other.reached() <= next);
        next < out.run.end && self.are_silent(now, waiting)
    }

    /// The remaining blocks of the earliest stalled lease.
    fn silent_run(&self, now: Now, outside: &BlockSet) -> Option<Range<u32>> {
        let silent = self.reads().filter(|(_, out)| self.is_silent(now, out));
        let wanted = silent.filter(|(_, out)| !outside.contains(BlockIndex(out.reached())));
        let (id, out) = wanted.min_by_key(|(_, out)| out.reached())?;
        Some(out.reached()..self.own_end(id, out))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::file::ids::{Digest, TaskId};
    use crate::file::meta::SourceHead;
    use crate::protocol::message::{Extent, Lease};

    pub(crate) const NOW: Now = Now::from_micros(60_000_000);
    pub(crate) const LIMITS: SourceLimits = SourceLimits { readers: 16 };

    /// A table for a layer of size `bytes` that all hosts want. The first host has read the first piece.
    pub(crate) fn of_layer(bytes: u64, hosts: u8, is_named: bool) -> (Table, Meta, Vec<PeerId>) {
        let digest = Digest::Sha256([1; 32]);
        let task = if is_named {
            TaskId::of_digest(&digest)
        } else {
            TaskId::from_bytes([2; 32])
        };
        let head = SourceHead {
            digest: Some(digest),
            public: false,
            ..SourceHead::of_file(bytes)
        };
        let meta = Meta::of(&head, [1; 32]).expect("a sane length");
        let mut table = Table::new(task, NOW);
        table.leases.adopt_meta(meta.clone());
        let hosts: Vec<PeerId> = (0..hosts)
            .map(|host| PeerId::from_bytes([host; 32]))
            .collect();
        for host in &hosts {
            let known = table.registrants.enter(NOW, *host);
            (known.wants, known.can_read) = (true, true);
        }
        (table, meta, hosts)
    }

    /// Gives each host its first lease and returns the lengths in pieces.
    fn first_leases(bytes: u64, hosts: u8, is_named: bool) -> Vec<u32> {
        let (mut table, meta, hosts) = of_layer(bytes, hosts, is_named);
        let lengths = (1..).zip(hosts).map(|(id, host)| {
            let run = table.next_run(NOW, LIMITS, &meta, &host).expect("a run");
            let extent = Extent::Blocks {
                meta: meta.clone(),
                run: run.clone(),
            };
            let lease = Lease { id, extent };
            table.leases.insert_lease(NOW, host, lease, run.start);
            (run.end - run.start).div_ceil(meta.layout.blocks_per_piece())
        });
        lengths.collect()
    }

    #[test]
    fn a_large_layer_is_divided_at_once() {
        let bytes = 160_000_000;
        let pieces = 39;
        let shares = first_leases(bytes, 2, true);
        assert_eq!(shares.iter().sum::<u32>(), pieces);
        assert!(shares[0].abs_diff(shares[1]) <= 1, "{shares:?}");
        let of_file = first_leases(bytes, 2, false);
        assert_eq!(of_file[0], pieces / 8, "a file is read in order");
    }

    #[test]
    fn a_public_layer_is_read_in_order() {
        let (table, mut meta, hosts) = of_layer(1_000_000_000, 4, true);
        meta.public = true;
        let run = table.next_run(NOW, LIMITS, &meta, &hosts[0]);
        assert_eq!(run, Some(0..8 * meta.layout.blocks_per_piece()));
    }

    #[test]
    fn a_quick_private_layer_is_read_in_order() {
        let layout = of_layer(1_000_000_000, 4, true).1.layout;
        let all = layout
            .blocks()
            .expect("a length")
            .div_ceil(layout.blocks_per_piece());
        let quarter = Some((all - 1).div_ceil(4));
        for (millis, is_done, pieces) in [
            (100, false, None),
            (100, true, Some(8)),
            (900, false, quarter),
            (900, true, quarter),
        ] {
            let (mut table, meta, hosts) = of_layer(1_000_000_000, 4, true);
            let (piece, now) = (
                meta.layout.blocks_per_piece(),
                NOW + Duration::from_millis(millis),
            );
            let extent = Extent::Probe;
            table
                .leases
                .insert_lease(NOW, hosts[0], Lease { id: 1, extent }, 0);
            table.leases.unread.remove_run(0..piece);
            let probe = table.leases.out.get_mut(&1).expect("the probe");
            probe.run = 0..piece;
            if is_done {
                probe.read_to = piece;
                table.leases.end(now, 1);
            }
            let run = table.next_run(now, LIMITS, &meta, &hosts[1]);
            assert_eq!(
                run.map(|run| (run.end - run.start) / piece),
                pieces,
                "{millis}"
            );
        }
    }

    #[test]
    fn a_short_file_from_afar_is_left_to_its_first_reader() {
        for (megabytes, is_distant, millis, is_left) in [
            (30, true, 500, true),
            (30, false, 500, false),
            (300, true, 500, false),
            (30, true, 2000, false),
        ] {
            let (mut table, meta, hosts) = of_layer(megabytes * 1_000_000, 3, false);
            let (piece, extent) = (meta.layout.blocks_per_piece(), Extent::Probe);
            let leases = &mut table.leases;
            leases.insert_lease(NOW, hosts[0], Lease { id: 1, extent }, 0);
            leases.unread.remove_run(0..piece);
            leases.is_distant = is_distant;
            let now = NOW + Duration::from_millis(millis);
            let [first, other] = [0, 1].map(|it| table.next_run(now, LIMITS, &meta, &hosts[it]));
            assert_eq!(first.map(|it| it.end) == meta.layout.blocks(), is_left);
            assert_eq!(other.is_none(), is_left);
        }
    }

    #[test]
    fn leases_are_short_while_a_crowd_registers() {
        let (mut table, meta, hosts) = of_layer(100_000_000, 2, false);
        let piece = meta.layout.blocks_per_piece();
        let probe = Lease {
            id: 1,
            extent: Extent::Probe,
        };
        table.leases.insert_lease(NOW, hosts[0], probe, 0);
        table.leases.out.get_mut(&1).expect("the probe").run = 0..piece;
        table.leases.unread.remove_run(0..piece);
        let next = |table: &Table| table.next_run(NOW, LIMITS, &meta, &hosts[1]);
        assert_eq!(next(&table), Some(piece..2 * piece));
        let later = table.next_run(NOW + PROBE_HEAD_START, LIMITS, &meta, &hosts[1]);
        assert_eq!(later, Some(piece..3 * piece));
        table.leases.end(NOW, 1);
        assert_eq!(next(&table), Some(piece..3 * piece));
    }

    #[test]
    fn a_crowd_gets_one_piece_each() {
        assert_eq!(first_leases(100_000_000, 8, false), [1; 8]);
        assert_eq!(first_leases(100_000_000, 8, true), [1; 8]);
    }
}

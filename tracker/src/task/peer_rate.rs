//! Measures how fast a download's peers are, and decides when a [race](crate::back_to_source::races) is worth asking for.

use std::collections::VecDeque;
use std::time::Duration;

use dfnode_gossip::Now;

use super::Task;
use super::plain_data::DownloadPace;
use crate::back_to_source::budget::BackToSourceReason;
use crate::back_to_source::races::{RATED_SECONDS, RaceMessageBody, bytes_in};
use crate::context::Context;
use crate::file::block_set::BlockSet;
use crate::file::ids::BlockIndex;
use crate::file::layout::Layout;

/// The time between two measurements.
const SAMPLE_PERIOD: Duration = Duration::from_secs(1);
/// A host that will have waited less than this in all leaves the source alone.
const TOLERATED_WAIT: Duration = Duration::from_secs(10);
/// So does a download that will end within this time, unless the source has just proven faster.
const LEAST_REST: Duration = Duration::from_secs(3);
/// So does one that will end within this time by deltas. They take processor time, so a near source often beats them, but
/// only by sending all that they save.
const LEAST_REST_BY_DELTAS: Duration = Duration::from_mins(1);
/// A download goes by deltas if they have saved more than this percentage of its bytes.
const DELTA_SAVING_PERCENT: u64 = 80;
/// A race without ranges repeats the reader's bytes. With fewer blocks than this, that would cost over 2 %.
const LEAST_BLOCKS_BESIDE_READER: u32 = 50;
/// A swarm of this many neighbours never fills its links with a file of fewer than so many blocks, or while its answers are
/// slow. The source would then beat even equal peers, so a host races only once it has really waited, and against this many
/// times its best rate.
const CROWD_NEIGHBOURS: usize = 4;
const SHORT_BLOCKS: u32 = 200;
const CROWD_HANDICAP: u64 = 3;
/// For this long, such a host also leaves out a rest of up to so many bytes that would end within [`TOLERATED_WAIT`] at that
/// rate. A link's burst wins the first reads, so each host's trial would cost much of such a file.
const CROWD_PATIENCE: Duration = Duration::from_mins(1);
const SHORT_REST_BYTES: u64 = 2 << 20;

impl Task {
    /// Measures the rate once a second, and asks for the turn to race if that is worth it.
    pub(super) fn watch_pace(&mut self, cx: &mut Context<'_>) {
        let now = cx.now;
        if !self.waits() || self.session.blocks().is_none() {
            self.stop_race(cx);
            self.pace = None;
            return;
        }
        cx.races.note_waiting(now);
        if self.session.neighbour_count() >= CROWD_NEIGHBOURS {
            cx.races.note_crowd(now);
        }
        let is_due = now >= self.begin_pace(now).sampled + SAMPLE_PERIOD;
        self.watch_zone(cx);
        if !is_due {
            return;
        }
        let has_sample = self.sample_rate(now);
        if let Some(race) = self.race() {
            if !self.races_for_zone() && (!race.is_proven || race.responded.is_none()) {
                self.send_race_step(cx, RaceMessageBody::Ask { rate: race.rate });
            }
        } else if has_sample && let Some(rate) = self.rate_to_beat(cx) {
            self.send_race_step(cx, RaceMessageBody::Ask { rate });
        }
    }

    pub(super) fn begin_pace(&mut self, now: Now) -> &DownloadPace {
        self.pace.get_or_insert_with(|| {
            Box::new(DownloadPace {
                began: now,
                sampled: now,
                bytes: 0,
                total_bytes: 0,
                delta_saving: 0,
                rates: VecDeque::new(),
                not_before: now,
                race: None,
                for_zone: None,
                behind: None,
            })
        })
    }

    /// Counts a block from a peer, or from a read that is not a race.
    pub(super) fn note_pace(&mut self, cx: &mut Context<'_>, block: BlockIndex) {
        let bytes = self.session.bytes_of(block);
        cx.races.note_block(cx.now, bytes);
        cx.back_to_source.note_block(cx.now);
        cx.admission.end(&self.id);
        if let Some(pace) = &mut self.pace {
            pace.bytes += bytes;
            pace.total_bytes += bytes;
        }
    }

    /// Counts the bytes of an accepted block that a delta kept off the wire.
    pub(crate) fn note_delta(&mut self, saved: u64) {
        if let Some(pace) = &mut self.pace {
            pace.delta_saving += saved;
        }
    }

    /// Whether short deltas set the pace. While no neighbour has some of the file's `blocks`, a slow reader may set it.
    fn goes_by_deltas(&self, now: Now, pace: &DownloadPace, blocks: u32) -> bool {
        if pace.delta_saving <= pace.total_bytes / 100 * DELTA_SAVING_PERCENT {
            return false;
        }
        let mut covered = self.needless_blocks();
        covered.unite(&self.session.nearby(now));
        covered.first_absent(0).0 >= blocks
    }

    /// Ends a measurement. Returns `false` if no live neighbour had anything to send, which says nothing of its speed.
    fn sample_rate(&mut self, now: Now) -> bool {
        let needless = self.needless_blocks();
        let Some(pace) = &mut self.pace else {
            return false;
        };
        let took = now.saturating_since(std::mem::replace(&mut pace.sampled, now));
        let bytes = std::mem::take(&mut pace.bytes);
        if bytes == 0 && !self.session.nearby(now).has_beyond(&needless) {
            return false;
        }
        let rate = u128::from(bytes) * 1_000_000 / took.as_micros().max(1);
        pace.rates.truncate(RATED_SECONDS - 1);
        pace.rates.push_front(u64::try_from(rate).unwrap_or(0));
        true
    }

    /// The blocks that are held, or that no caller wants.
    pub(super) fn needless_blocks(&self) -> BlockSet {
        let mut needless = self.session.have.clone();
        needless.unite(&self.session.outside);
        needless
    }

    /// Whether the callers wait for blocks, and this node could read them.
    pub(super) fn can_race(&self, cx: &Context<'_>) -> bool {
        self.waits()
            && self.current
            && self.session.wants
            && !self.session.is_complete()
            && self.reads.is_empty()
            && self.may_read()
            && self.is_authorized()
            && !cx.slots.downloads.yields(cx.now, self.session.class())
    }

    /// The bytes per second that the source has to beat, or `None` if no race should begin.
    pub(super) fn rate_to_beat(&self, cx: &Context<'_>) -> Option<u64> {
        let (now, session) = (cx.now, &self.session);
        let (pace, meta) = (self.pace.as_ref()?, session.meta.as_ref()?);
        let blocks = meta.layout.blocks()?;
        let is_too_short =
            session.readers > 0 && !meta.is_resumable() && blocks < LEAST_BLOCKS_BESIDE_READER;
        if !self.can_race(cx) || now < pace.not_before || is_too_short || meta.has_no_source() {
            return None;
        }
        // A response of unknown length is made for each request.
        if meta.layout.length().and_then(Layout::of_length) != Some(meta.layout) {
            return None;
        }
        let is_in_slow_crowd =
            cx.races.is_in_crowd(now) && (blocks < SHORT_BLOCKS || !cx.multiplier().is_calm());
        let mut least_rest = if cx.races.is_proven(now) {
            SAMPLE_PERIOD
        } else if pace.rates.len() < RATED_SECONDS
            || cx.races.backs_off(now)
            || is_in_slow_crowd && cx.races.waited(now) < cx.multiplier().timeout(TOLERATED_WAIT)
        {
            return None;
        } else {
            LEAST_REST.max(TOLERATED_WAIT.saturating_sub(cx.races.waited(now)))
        };
        if self.goes_by_deltas(now, pace, blocks) {
            least_rest = LEAST_REST_BY_DELTAS;
        }
        let own_rate = *pace.rates.iter().max()?;
        let block_bytes = u64::from(meta.layout.block_bytes());
        let missing = u64::from(blocks.saturating_sub(self.needless_blocks().len()));
        if missing * block_bytes <= bytes_in(least_rest, own_rate) {
            return None;
        }
        // The blocks in flight may have arrived almost completely without being counted.
        let in_flight = cx.slots.downloads.pool(session.class()).of(&self.id).max(1);
        let unseen_for = now.saturating_since(session.last_gain).as_secs();
        let block_rate = block_bytes / unseen_for.max(RATED_SECONDS as u64);
        let unseen_rate = in_flight as u64 * block_bytes / unseen_for.max(RATED_SECONDS as u64);
        let rate = cx.races.rate(now).max(own_rate).max(unseen_rate);
        let limit = self.lowest_limit().map_or(u64::MAX, |it| it.bytes_per_sec);
        // Even a host that uses its limit may wait for a peer's turn, which takes as long as a further block.
        let is_limited = rate.max(unseen_rate + block_rate) > limit / 2;
        let trial = BackToSourceReason::Trial { rate };
        let may_help = cx.back_to_source.may_help(now, cx.multiplier(), trial)
            && !self.has_tried_source(cx, trial);
        if is_limited || !may_help || session.trails_its_equals() {
            return None;
        }
        let rate = if is_in_slow_crowd {
            rate.max(cx.races.best_rate) * CROWD_HANDICAP
        } else {
            rate
        };
        let is_patient =
            is_in_slow_crowd && !cx.races.is_proven(now) && cx.races.waited(now) < CROWD_PATIENCE;
        if is_patient
            && missing * block_bytes <= bytes_in(TOLERATED_WAIT, rate).min(SHORT_REST_BYTES)
        {
            return None;
        }
        if meta.is_resumable() {
            Some(rate)
        } else {
            // The source has to send the whole file in the time that the peers need for the rest.
            Some(rate.saturating_mul(u64::from(blocks)) / missing)
        }
    }
}

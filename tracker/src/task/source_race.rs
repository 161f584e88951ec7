//! Runs a task's [race](crate::back_to_source::races): chooses each read, and judges whether it was faster than the peers.
//!
//! Reads work from the end of the file towards its beginning. Peers and leased readers prefer low blocks, so few blocks
//! arrive twice, and a slow reader stops where it meets the race.
//!
//! A single response cannot be completed from another one. Its race is a probe whose blocks are only timed and compared.
//! If that wins, all hosts start over with a new version.

use std::ops::Range;
use std::time::Duration;

use dfnode_gossip::PeerId;

use super::Task;
use super::plain_data::Race;
use crate::back_to_source::budget::BackToSourceReason;
use crate::back_to_source::races::{
    PROOF_TIME, RaceMessage, RaceMessageBody, SLOW_RESPONSE, bytes_in,
};
use crate::context::Context;
use crate::file::ids::{BlockDigest, BlockIndex};
use crate::file::meta::{Meta, SourceFailure};
use crate::output::{Output, ReadPlan, Verdict};
use crate::protocol::message::{Extent, Lease};
use crate::source_read::{ReadPurpose, UnsignedDigests};

/// The first read has the file's blocks divided by this, but at least one.
const TRIAL_DIVISOR: u32 = 200;
/// A read wins at this percentage of the host's other traffic. On a full link it cannot exceed 100.
const WINNING_PERCENT: u64 = 150;
/// The next read has this many times the bytes that have won so far, before and after the proof.
const UNPROVEN_GROWTH: u64 = 1;
const PROVEN_GROWTH: u64 = 8;
/// About this many growing reads follow the first.
const GROWING_READS: u32 = 4;
/// For this many response times, a read may be slow only because of TCP's slow start. A first read that ends sooner is
/// repeated once, on the connection that it has warmed up.
const SLOW_START_RESPONSES: u32 = 4;
const MAX_SLOW_START: Duration = Duration::from_millis(300);
/// The source has sent about this much more of a response that is stopped.
const IN_FLIGHT_BYTES: u64 = 256 * 1024;
/// The least pause after a passing failure of the source.
const FAILURE_BACKOFF: Duration = Duration::from_secs(5);
/// The pause after an answer that another race would get too.
const REFUSAL_BACKOFF: Duration = Duration::from_hours(1);

impl Task {
    /// The race that is under way.
    pub(super) fn race(&self) -> Option<Race> {
        let race = self.pace.as_ref()?.race?;
        self.reads.contains_key(&race.lease).then_some(race)
    }

    pub(crate) fn is_race(&self, lease: u64) -> bool {
        let read = self.reads.get(&lease);
        read.is_some_and(|read| read.purpose == ReadPurpose::Race)
    }

    pub(super) fn send_race_step(&self, cx: &mut Context<'_>, step: RaceMessageBody) {
        if let (Some(to), Some(version)) = (self.registration.coordinator(), self.version()) {
            let task = self.id;
            cx.races.send(
                to,
                RaceMessage {
                    task,
                    version,
                    step,
                },
            );
        }
    }

    /// Uses the turn that `from` has granted, if a race is still worth it.
    pub(crate) fn begin_race(&mut self, cx: &mut Context<'_>, from: PeerId, grant: &RaceMessage) {
        if self.registration.coordinator() != Some(from) || self.version() != Some(grant.version) {
            return;
        }
        let Some(rate) = self.rate_to_beat(cx) else {
            return;
        };
        if !cx.races.is_proven(cx.now) {
            let trial = BackToSourceReason::Trial {
                rate: cx.races.rate(cx.now),
            };
            if !cx.allow_back_to_source(trial) {
                return;
            }
            cx.races.note_trial(cx.now);
        }
        let takes_all = grant.step
            == RaceMessageBody::Granted {
                responds_slowly: true,
            };
        self.race_on(cx, rate, 0, takes_all);
    }

    /// Starts the next read of a race that has read `spent` bytes so far.
    fn race_on(&mut self, cx: &mut Context<'_>, rate: u64, spent: u64, takes_all: bool) {
        let (true, Some(meta)) = (self.can_race(cx), self.session.meta.clone()) else {
            return;
        };
        let blocks = meta.layout.blocks().unwrap_or(0);
        let blocks_of = |bytes: u64| {
            let count = u32::try_from(bytes / u64::from(meta.layout.block_bytes()));
            count
                .unwrap_or(blocks)
                .min(blocks)
                .max(blocks / TRIAL_DIVISOR)
                .max(1)
        };
        let is_proven = cx.races.is_proven(cx.now);
        let won = cx.races.won_bytes;
        let proof = bytes_in(PROOF_TIME, rate);
        let run = if meta.single {
            0..blocks_of(proof)
        } else if !meta.ranges {
            0..blocks
        } else if takes_all {
            self.last_missing_run(&meta, blocks)
        } else {
            let growth = if is_proven {
                PROVEN_GROWTH
            } else {
                UNPROVEN_GROWTH
            };
            self.last_missing_run(&meta, blocks_of(won.saturating_mul(growth)))
        };
        let judged_from = run.start + blocks_of(won.min(proof));
        self.begin_race_read(cx, meta, run, rate);
        if let Some(race) = self.pace.as_mut().and_then(|pace| pace.race.as_mut()) {
            (race.spent, race.is_proven, race.judged_from) = (spent, is_proven, judged_from);
        }
    }

    /// Starts a read of `run` that has to beat `rate`.
    pub(super) fn begin_race_read(
        &mut self,
        cx: &mut Context<'_>,
        meta: Meta,
        run: Range<u32>,
        rate: u64,
    ) {
        let id = cx.rng.draw() | 1;
        let Some(pace) = &mut self.pace else { return };
        pace.for_zone = None;
        pace.race = Some(Race {
            lease: id,
            rate,
            spent: 0,
            is_proven: false,
            judged_from: run.start,
            responded: None,
        });
        let extent = if meta.single {
            Extent::Probe
        } else {
            Extent::Blocks {
                meta: meta.clone(),
                run: run.clone(),
            }
        };
        self.begin_read(cx, &Lease { id, extent }, ReadPurpose::Race);
        if let Some(read) = self.reads.get_mut(&id) {
            read.meta = Some(meta);
            read.run = run;
        }
    }

    /// At most `most` blocks that end with the last missing one. Up to half a piece of needless blocks in a row is read
    /// too, because that is cheaper than another request.
    fn last_missing_run(&self, meta: &Meta, most: u32) -> Range<u32> {
        let needless = self.needless_blocks();
        let all = 0..meta.layout.blocks().unwrap_or(0);
        let mut missing = all.rev().filter(|it| !needless.contains(BlockIndex(*it)));
        let Some(last) = missing.next() else {
            return 0..0;
        };
        let mut first = last;
        for block in missing {
            if last - block >= most || first - block - 1 > meta.layout.blocks_per_piece() / 2 {
                break;
            }
            first = block;
        }
        first..last + 1
    }

    /// Starts the clock at the head of the response. `found` is the version that the head describes.
    pub(super) fn handle_race_head(
        &mut self,
        cx: &mut Context<'_>,
        found: Option<Meta>,
    ) -> Option<ReadPlan> {
        let race = self.pace.as_mut()?.race.as_mut()?;
        race.responded = Some((cx.now, cx.races.raced_bytes));
        let read = self.reads.get(&race.lease)?;
        let (meta, run) = (read.meta.clone()?, read.run.clone());
        match found {
            _ if !meta.single => Some(ReadPlan { meta, run }),
            Some(found) if found.layout == meta.layout => Some(ReadPlan { meta: found, run }),
            Some(_) | None => {
                self.race_failed(cx, &SourceFailure::Changed);
                None
            }
        }
    }

    /// Handles a block of any read. It counts either for the race or for the rate to beat.
    pub(crate) fn handle_source_block(
        &mut self,
        cx: &mut Context<'_>,
        lease: u64,
        block: BlockIndex,
        digest: BlockDigest,
    ) -> (Verdict, Option<UnsignedDigests>) {
        if !self.is_race(lease) {
            self.note_pace(cx, block);
            return self.take_source_block(cx, lease, block, digest);
        }
        let taken = if self.is_single() {
            // The block belongs to another response, and thus to another version.
            (Verdict::Useless, None)
        } else {
            self.take_source_block(cx, lease, block, digest)
        };
        self.judge_race(cx, block, digest);
        taken
    }

    /// Judges the race after one of its blocks.
    fn judge_race(&mut self, cx: &mut Context<'_>, block: BlockIndex, digest: BlockDigest) {
        let Some(race) = self.race() else { return };
        cx.races.raced_bytes += self.session.bytes_of(block);
        let signed = self.session.ledger.digest(block);
        if signed.is_some_and(|signed| signed != digest) {
            // The source has other bytes by now, with which a streaming caller could not go on.
            return self.race_failed(cx, &SourceFailure::Changed);
        }
        if self.races_for_zone() {
            return self.note_zone_block(cx, race.lease, block);
        }
        let (Some(read), Some((responded, raced_before))) =
            (self.reads.get_mut(&race.lease), race.responded)
        else {
            return;
        };
        read.note_done(cx.now, block);
        let is_done = read.done_to >= read.run.end;
        let is_long_enough = read.done_to >= race.judged_from;
        let (bytes, latency) = (read.bytes, responded.saturating_since(read.asked));
        let mut spent = race.spent + bytes;
        let took = cx.now.saturating_since(responded) + cx.back_to_source.lateness();
        // The peers may have become faster. Races of other tasks share the link, so their bytes count as well.
        let to_beat = race.rate.max(cx.races.rate(cx.now));
        let needed = bytes_in(took, to_beat).saturating_mul(WINNING_PERCENT) / 100;
        let wins = cx.races.raced_bytes - raced_before >= needed;
        let is_starting = took < (latency * SLOW_START_RESPONSES).min(MAX_SLOW_START);
        if !is_done && (wins || !is_long_enough || is_starting) {
            return;
        }
        if is_done && !self.is_single() {
            // The response ends by itself, which keeps its connection open for the next read.
            self.end_read(cx, race.lease, None);
        } else {
            self.stop_race(cx);
            spent += IN_FLIGHT_BYTES;
        }
        let was_warming_up =
            race.spent == 0 && is_starting && self.session.blocks() >= Some(TRIAL_DIVISOR);
        let is_unclear = if race.is_proven {
            !is_long_enough
        } else {
            was_warming_up
        };
        if wins && self.is_single() {
            self.send_race_step(cx, RaceMessageBody::StartOver);
        } else if wins {
            cx.races.note_win(cx.now, bytes, to_beat);
            // Several growing reads would follow, and each would wait for its response.
            self.race_on(cx, to_beat, spent, latency * GROWING_READS >= SLOW_RESPONSE);
        } else if is_unclear && is_done && !self.is_single() {
            self.race_on(cx, to_beat, spent, false);
        } else {
            cx.races.note_loss(cx.now);
            // The bytes of a proven race were not wasted.
            let bytes = if race.is_proven { 0 } else { spent };
            self.send_race_step(
                cx,
                RaceMessageBody::Lost {
                    rate: to_beat,
                    bytes,
                },
            );
        }
        self.finish_if_done(cx);
    }

    /// Ends the race, and leaves the download to the peers for a while.
    pub(super) fn race_failed(&mut self, cx: &mut Context<'_>, failure: &SourceFailure) {
        self.fail_zone_race(cx, failure);
        self.stop_race(cx);
        cx.races.note_loss(cx.now);
        let pause = match failure {
            SourceFailure::Transient { .. } => FAILURE_BACKOFF,
            SourceFailure::Busy { retry_after_ms, .. } => {
                Duration::from_millis(*retry_after_ms).clamp(FAILURE_BACKOFF, REFUSAL_BACKOFF)
            }
            SourceFailure::Changed
            | SourceFailure::NotFound
            | SourceFailure::Refused { .. }
            | SourceFailure::Final { .. } => REFUSAL_BACKOFF,
        };
        if let Some(pace) = &mut self.pace {
            pace.not_before = cx.now + pause;
        }
    }

    pub(super) fn stop_race(&mut self, cx: &mut Context<'_>) {
        if let Some(Race { lease, .. }) = self.race() {
            let task = self.id;
            cx.out.push_back(Output::StopSource { task, lease });
            self.end_read(cx, lease, None);
        }
    }
}

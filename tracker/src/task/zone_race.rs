//! Races the source against other zones, and reads it for the whole zone while it [wins](crate::back_to_source::zone_routes).
//!
//! Only one host of a zone does that for a file: the first gateway that downloads and uploads, or the host that brings in a
//! small file. It reads only pieces that a reader in another zone has begun, so it never repeats a lease of its own zone.
//!
//! 1. The host measures what it receives while its zone is behind others. If the backlog would take over a second, it reads
//!    the end of that as a *trial*. While the source is the bottleneck, no zone is behind.
//! 2. The trial wins as soon as it doubles what the host receives, which a full link does not allow. It loses when its rate
//!    stops growing.
//! 3. After a win, the host reads what other zones would have sent, and the other gateways leave that to it. They go on
//!    if it fails, is silent for a second, or brings hardly more than the zones did.
//!
//! A pack is silent until it is whole. The gateways wait for it, also in a trial, or they would fetch the same blocks.

use std::ops::Range;
use std::time::Duration;

use dfnode_gossip::{Now, PeerId, Zone};

use super::Task;
use super::zone_judge::{RaceStage, Sample, TIMES_FASTER, ZoneRace, rate_of};
use crate::back_to_source::budget::BackToSourceReason;
use crate::back_to_source::races::{RaceMessage, RaceMessageBody, bytes_in};
use crate::back_to_source::zone_routes::RouteVerdict;
use crate::context::Context;
use crate::file::ids::BlockIndex;
use crate::file::meta::{Meta, SourceFailure};

/// The zones' rate is measured for at least this long, and until so many blocks have come or the longer time is over.
const RATING_TIME: Duration = Duration::from_secs(1);
const RATING_BLOCKS: u64 = 8;
const MAX_RATING_TIME: Duration = Duration::from_secs(10);
/// A rest that takes less than this is not worth a trial. A trial has what the zones bring in this time.
const LEAST_REST: Duration = Duration::from_secs(1);
/// Nor is one that takes less than this at the download's average rate, because the last blocks often come in a burst.
const LEAST_REST_ON_AVERAGE: Duration = Duration::from_secs(2);
/// While the source is still being read, only a backlog of this long shows that it is not the bottleneck.
const LONG_BACKLOG: Duration = Duration::from_secs(3);
/// A host that lacks so many blocks of its own zone is held up by its own link.
const TRAILING_BLOCKS: usize = 16;
/// A trial has at least so many bytes, to get through TCP's slow start. A loser with less to go is not stopped, which would
/// waste what is on its way.
const SHORT_READ_BYTES: u64 = 1 << 20;
/// A source loses if it takes this long to respond, beyond the time that the zones would need for the whole read.
const PATIENCE: Duration = Duration::from_secs(1);
/// How often a reader tells the other gateways that it reads for them.
const NOTICE_PERIOD: Duration = Duration::from_millis(400);

impl Sample {
    const fn of(cx: &Context<'_>, task_bytes: u64) -> Self {
        Self {
            at: cx.now,
            other_bytes: cx.races.other_bytes,
            raced_bytes: cx.races.raced_bytes,
            task_bytes,
        }
    }
}

/// What a host receives while its zone is behind, in bytes per second.
#[derive(Clone, Copy)]
struct InflowRates {
    of_host: u64,
    of_file: u64,
}

impl Task {
    /// Judges the running race for the zone, or begins one if that is due.
    pub(super) fn watch_zone(&mut self, cx: &mut Context<'_>) {
        if self.races_for_zone() {
            return self.judge_zone_race(cx, false);
        }
        if !self.session.leads_its_zone(cx) {
            return;
        }
        let Some(meta) = self.raceable_version(cx) else {
            return;
        };
        let zones = self.session.other_zones();
        if let Some(rate) = cx.races.routes.beaten_rate(cx.now, self.source, &zones) {
            if self.could_beat(rate) {
                self.leave_crossing_to_source(cx);
                let run = self.session.run_of_other_zones(cx.now, &meta.layout);
                let run = self.session.cut_at_gap(cx.now, run);
                self.begin_zone_race(cx, meta, run, ZoneRace::new(zones, rate, RaceStage::Won));
            }
        } else if let Some(inflow) = self.measure_inflow(cx, &meta) {
            self.try_source(cx, meta, inflow, zones);
        }
    }

    /// Reads a small file instead of asking a `supplier` in another zone, if the source has beaten that zone. Returns
    /// whether the file is being read.
    pub(super) fn read_for_zone(&mut self, cx: &mut Context<'_>, supplier: &PeerId) -> bool {
        let zones = vec![cx.view.zone_of(supplier)];
        let beaten_rate = cx.races.routes.beaten_rate(cx.now, self.source, &zones);
        if let Some(rate) = beaten_rate.filter(|it| self.could_beat(*it)) {
            self.begin_pace(cx.now);
            if let Some(meta) = self.raceable_version(cx) {
                let run = 0..meta.layout.blocks().unwrap_or(0);
                self.begin_zone_race(cx, meta, run, ZoneRace::new(zones, rate, RaceStage::Won));
            }
        }
        self.races_for_zone()
    }

    pub(super) fn races_for_zone(&self) -> bool {
        self.race().is_some() && self.pace.as_ref().is_some_and(|it| it.for_zone.is_some())
    }

    /// Whether a race has shown that the source would not beat this task's peers. It says nothing if they send nothing.
    pub(crate) fn has_tried_source(
        &self,
        cx: &Context<'_>,
        back_to_source: BackToSourceReason,
    ) -> bool {
        let is_flowing = match back_to_source {
            BackToSourceReason::Trial { .. } => true,
            BackToSourceReason::Stall { patience, .. } => {
                !back_to_source.is_overdue() && cx.now - self.session.last_gain < patience
            }
        };
        is_flowing
            && cx
                .races
                .routes
                .is_no_faster(cx.now, self.source, cx.races.rate(cx.now))
    }

    /// Whether this host's limits and its disk allow a win against `rate`.
    fn could_beat(&self, rate: u64) -> bool {
        (self.lowest_limit()).is_none_or(|it| it.bytes_per_sec / TIMES_FASTER >= rate)
    }

    /// The version, if this host could read any part of it now.
    fn raceable_version(&self, cx: &Context<'_>) -> Option<Meta> {
        let may_begin = self.can_race(cx) && cx.now >= self.pace.as_ref()?.not_before;
        let meta = self.session.meta.as_ref().filter(|_| may_begin)?;
        let has_parts = meta.is_resumable() && meta.layout.length().is_some();
        (has_parts && !meta.has_no_source()).then(|| meta.clone())
    }

    /// Measures what the host receives while its zone is behind others. Returns the result when a measurement ends.
    fn measure_inflow(&mut self, cx: &Context<'_>, meta: &Meta) -> Option<InflowRates> {
        let is_behind = !self.session.only_in_other_zones(cx.now).is_empty();
        let pace = self.pace.as_mut()?;
        if !is_behind {
            pace.behind = None;
            return None;
        }
        let now = Sample::of(cx, pace.total_bytes);
        let since = pace.behind.get_or_insert(now);
        let (took, bytes) = (now.at - since.at, now.other_bytes - since.other_bytes);
        let block_bytes = u64::from(meta.layout.block_bytes());
        if took < RATING_TIME || bytes < RATING_BLOCKS * block_bytes && took < MAX_RATING_TIME {
            return None;
        }
        let own = now.task_bytes - std::mem::replace(since, now).task_bytes;
        // Each gateway may have most of a further block.
        let unseen = self.session.gateway_count() as u64 * block_bytes / 2;
        Some(InflowRates {
            of_host: rate_of(bytes + unseen, took),
            of_file: rate_of(own + unseen, took),
        })
    }

    /// Whether other zones hold this file up with a `backlog` of so many bytes.
    fn is_worth_a_trial(&self, now: Now, backlog: u64, inflow: InflowRates) -> bool {
        let Some(pace) = &self.pace else { return false };
        let mut known = self.session.nearby(now);
        known.unite(&self.needless_blocks());
        let is_read = Some(known.first_absent(0).0) >= self.session.blocks();
        let is_long = is_read && backlog > bytes_in(LEAST_REST, inflow.of_file)
            || backlog > bytes_in(LONG_BACKLOG, inflow.of_host);
        let average = rate_of(pace.total_bytes, now - pace.began);
        is_long
            && self.session.lacking_from_own_zone(now) < TRAILING_BLOCKS
            && backlog > bytes_in(LEAST_REST_ON_AVERAGE, average)
            && self.could_beat(inflow.of_host)
    }

    fn try_source(
        &mut self,
        cx: &mut Context<'_>,
        meta: Meta,
        inflow: InflowRates,
        zones: Vec<Zone>,
    ) {
        let (rate, block_bytes) = (inflow.of_host, u64::from(meta.layout.block_bytes()));
        let elsewhere = self.session.only_in_other_zones(cx.now);
        let backlog = u64::from(elsewhere.len()) * block_bytes;
        if !self.is_worth_a_trial(cx.now, backlog, inflow) {
            return;
        }
        // The gateways take the first half meanwhile.
        let blocks = bytes_in(LEAST_REST, rate)
            .max(SHORT_READ_BYTES)
            .div_ceil(block_bytes);
        let blocks = u32::try_from(blocks)
            .unwrap_or(u32::MAX)
            .min(elsewhere.len().div_ceil(2));
        let run = self.session.run_of_other_zones(cx.now, &meta.layout);
        let run = run.start.max(run.end.saturating_sub(blocks))..run.end;
        let bytes = run.len() as u64 * block_bytes;
        let is_due = cx.races.routes.may_try(cx.now, self.source, &zones, bytes);
        if !is_due || !cx.allow_back_to_source(BackToSourceReason::Trial { rate }) {
            return;
        }
        cx.races.routes.note_trial(cx.now);
        self.tell(cx, self.session.zone_mates(), RaceMessageBody::ZoneTrial);
        self.begin_zone_race(cx, meta, run, ZoneRace::new(zones, rate, RaceStage::Trial));
    }

    fn begin_zone_race(
        &mut self,
        cx: &mut Context<'_>,
        meta: Meta,
        run: Range<u32>,
        mut race: ZoneRace,
    ) {
        if !run.is_empty() {
            race.length = run.len() as u64 * u64::from(meta.layout.block_bytes());
            self.begin_race_read(cx, meta, run, race.rate);
            if let Some(pace) = &mut self.pace {
                (pace.for_zone, pace.behind) = (Some(race), None);
            }
        }
    }

    /// Keeps this zone's gateways from fetching what the source brings.
    fn leave_crossing_to_source(&mut self, cx: &mut Context<'_>) {
        if self.session.source_notice_age(cx.now) >= NOTICE_PERIOD {
            self.session.note_source_notice(cx.now);
            self.tell(
                cx,
                self.session.fellow_gateways(),
                RaceMessageBody::ReadsForZone,
            );
        }
    }

    /// Judges the race after one of its blocks.
    pub(super) fn note_zone_block(&mut self, cx: &mut Context<'_>, lease: u64, block: BlockIndex) {
        let bytes = self.session.bytes_of(block);
        let race = self.pace.as_mut().and_then(|pace| pace.for_zone.as_mut());
        let (Some(race), Some(read)) = (race, self.reads.get_mut(&lease)) else {
            return;
        };
        race.done_bytes += bytes;
        read.note_done(cx.now, block);
        let is_done = read.done_to >= read.run.end;
        self.judge_zone_race(cx, is_done);
        if is_done && self.races_for_zone() {
            // The response ends by itself, which keeps its connection open for the next read.
            self.end_read(cx, lease, None);
            self.watch_zone(cx);
        }
        self.finish_if_done(cx);
    }

    /// Ends a step of the race if that is due, or if it is a trial that `is_done`.
    fn judge_zone_race(&mut self, cx: &mut Context<'_>, is_done: bool) {
        let Some((read, responded)) = self
            .race()
            .and_then(|race| Some((self.reads.get(&race.lease)?, race.responded)))
        else {
            return;
        };
        let (asked, read_bytes) = (read.asked, read.bytes);
        let race = self.pace.as_mut().and_then(|pace| pace.for_zone.as_mut());
        let Some(race) = race.filter(|race| race.stage != RaceStage::Lost) else {
            return;
        };
        let rest = race.length.saturating_sub(race.done_bytes);
        let Some((responded, _)) = responded else {
            // A pack responds only when it is whole, so its silence is no reason for the gateways to go on.
            let is_pack = self.session.meta.as_ref().is_some_and(Meta::may_be_pack);
            let zones_need = Duration::from_millis(rest.saturating_mul(1000) / race.rate.max(1));
            if cx.now - asked >= cx.multiplier().timeout(PATIENCE) + zones_need {
                self.lose_zone_race(cx, true);
            } else if is_pack {
                self.leave_crossing_to_source(cx);
            }
            return;
        };
        let now = Sample::of(cx, read_bytes.max(race.done_bytes));
        match (race.stage, race.judge(now, asked, responded, is_done)) {
            (_, RaceStage::Lost) => self.lose_zone_race(cx, rest > SHORT_READ_BYTES),
            (_, RaceStage::Trial) => {}
            (RaceStage::Won, RaceStage::Won) => self.leave_crossing_to_source(cx),
            (_, RaceStage::Won) => {
                race.stage = RaceStage::Won;
                self.spread_verdict(cx);
            }
        }
    }

    /// Ends a race against other zones that has failed. A refusal or a change says nothing of the source's other files.
    pub(super) fn fail_zone_race(&mut self, cx: &mut Context<'_>, failure: &SourceFailure) {
        if matches!(
            failure,
            SourceFailure::Transient { .. } | SourceFailure::Busy { .. }
        ) {
            self.lose_zone_race(cx, true);
        } else {
            self.return_to_zones(cx, true);
        }
    }

    fn lose_zone_race(&mut self, cx: &mut Context<'_>, stops: bool) {
        if self.return_to_zones(cx, stops) {
            self.spread_verdict(cx);
        }
    }

    /// Returns `false` if no race against other zones was running. It `stops` the read, or lets it end.
    fn return_to_zones(&mut self, cx: &mut Context<'_>, stops: bool) -> bool {
        let race = self.pace.as_mut().and_then(|pace| pace.for_zone.as_mut());
        let Some(race) = race.filter(|race| race.stage != RaceStage::Lost) else {
            return false;
        };
        race.stage = RaceStage::Lost;
        self.session.forget_source_notice();
        let is_small = self
            .session
            .meta
            .as_ref()
            .is_some_and(|it| it.layout.is_small());
        if stops || is_small {
            self.stop_race(cx);
        }
        if is_small {
            // The answer names the supplier again.
            self.registration.register_now(cx.now);
        }
        true
    }

    fn spread_verdict(&self, cx: &mut Context<'_>) {
        let Some(race) = self.pace.as_ref().and_then(|pace| pace.for_zone.as_ref()) else {
            return;
        };
        for &zone in &race.zones {
            let verdict = RouteVerdict {
                zone,
                rate: race.rate,
                bytes: race.length,
                source_won: race.stage == RaceStage::Won,
            };
            cx.races.routes.note(cx.now, self.source, verdict);
            self.tell(
                cx,
                self.session.zone_mates(),
                RaceMessageBody::Verdict(verdict),
            );
        }
    }

    fn tell(
        &self,
        cx: &mut Context<'_>,
        peers: impl Iterator<Item = PeerId>,
        step: RaceMessageBody,
    ) {
        if let Some(version) = self.version() {
            let task = self.id;
            for peer in peers {
                cx.races.send(
                    peer,
                    RaceMessage {
                        task,
                        version,
                        step,
                    },
                );
            }
        }
    }

    /// Handles what the racing host of this zone tells its neighbours.
    pub(crate) fn handle_zone_step(
        &mut self,
        cx: &mut Context<'_>,
        from: &PeerId,
        step: RaceMessageBody,
    ) {
        if !self.session.zone_mates().any(|mate| mate == *from) {
            return;
        }
        match step {
            RaceMessageBody::ZoneTrial => cx.races.routes.note_trial(cx.now),
            RaceMessageBody::ReadsForZone => self.session.note_source_notice(cx.now),
            RaceMessageBody::Verdict(verdict) => {
                cx.races.routes.note(cx.now, self.source, verdict);
                if !verdict.source_won {
                    self.session.forget_source_notice();
                }
            }
            RaceMessageBody::Ask { .. }
            | RaceMessageBody::Granted { .. }
            | RaceMessageBody::Lost { .. }
            | RaceMessageBody::StartOver => {}
        }
    }
}

//! Lets one registrant at a time begin a [race](crate::back_to_source::races), and bounds what lost races cost the source.

use std::time::Duration;

use dfnode_gossip::PeerId;

use super::leases::SourceLimits;
use super::race_history::LostRaces;
use super::registrants::Registrant;
use super::table::{Role, Table};
use crate::back_to_source::races::{RaceMessage, RaceMessageBody, SLOW_RESPONSE};
use crate::context::Context;

/// A turn lasts this long after the last request for it. By then a winner's blocks show in the others' rates.
const TURN_TIME: Duration = Duration::from_secs(4);
/// Once lost races have cost the file's length divided by this, only a host with half the losers' rate gets a turn.
const WASTE_DIVISOR: u64 = 160;
/// Lost races count for this long.
const LOSS_TTL: Duration = Duration::from_mins(5);
/// A table drops at most one single response in this time.
const START_OVER_PERIOD: Duration = Duration::from_mins(5);
/// Downloads that begin within this time belong to one crowd.
const CROWD_TIME: Duration = Duration::from_secs(10);

impl Table {
    pub(super) fn handle_race(
        &mut self,
        cx: &mut Context<'_>,
        limits: SourceLimits,
        from: PeerId,
        message: &RaceMessage,
    ) {
        if self.role != Role::Active || self.leases.version() != Some(message.version) {
            return;
        }
        let now = cx.now;
        self.turns.current.take_if(|(_, until)| now >= *until);
        self.turns.losses.take_if(|losses| now >= losses.until);
        let has_turn = self.turns.current.is_some_and(|(peer, _)| peer == from);
        let is_free = has_turn || self.turns.current.is_none();
        match message.step {
            RaceMessageBody::Ask { rate } if is_free && self.may_race(cx, &from, rate) => {
                self.turns.current = Some((from, now + TURN_TIME));
                let responds_slowly = self.leases.response_time >= SLOW_RESPONSE;
                let step = RaceMessageBody::Granted { responds_slowly };
                cx.races.send(from, RaceMessage { step, ..*message });
            }
            RaceMessageBody::Lost { rate, bytes } if has_turn => {
                self.turns.current = None;
                let losses = self.turns.losses.get_or_insert(LostRaces {
                    bytes: 0,
                    lowest_rate: rate,
                    until: now + LOSS_TTL,
                });
                losses.bytes = losses.bytes.saturating_add(bytes);
                losses.lowest_rate = losses.lowest_rate.min(rate);
            }
            RaceMessageBody::StartOver if has_turn && self.leases.is_single() => {
                self.start_over(cx, limits, from);
            }
            RaceMessageBody::Ask { .. }
            | RaceMessageBody::Granted { .. }
            | RaceMessageBody::Lost { .. }
            | RaceMessageBody::StartOver
            | RaceMessageBody::ZoneTrial
            | RaceMessageBody::Verdict(_)
            | RaceMessageBody::ReadsForZone => {}
        }
    }

    fn may_race(&self, cx: &Context<'_>, peer: &PeerId, rate: u64) -> bool {
        let (Some(known), Some(meta)) = (self.registrants.get(peer), &self.leases.meta) else {
            return false;
        };
        let allowance = meta.layout.length().unwrap_or(0) / WASTE_DIVISOR;
        let is_settled = |lost: LostRaces| lost.bytes >= allowance && rate >= lost.lowest_rate / 2;
        // While blocks are unread, leases keep the source as busy as it should be.
        known.can_read
            && (!meta.single || cx.now >= self.turns.next_start_over)
            && !self.turns.losses.is_some_and(is_settled)
            && !self.leases.has_unread_for(known)
            && !self.is_in_crowd_of_zones(cx, peer, known)
    }

    /// Whether several hosts of other zones began to download together with `peer`. They all wait for the line between
    /// the zones, and races would cost a copy for each zone.
    fn is_in_crowd_of_zones(&self, cx: &Context<'_>, peer: &PeerId, known: &Registrant) -> bool {
        let (true, Some(began)) = (self.zones.are_several(), known.began) else {
            return false;
        };
        let mut others = self.registrants.iter().filter(|(id, other)| {
            other.began.is_some_and(|at| began < at + CROWD_TIME)
                && !self.zones.are_together(cx, id, peer)
        });
        others.nth(1).is_some()
    }

    /// Drops a single response, so that `winner` reads a new version for all.
    fn start_over(&mut self, cx: &mut Context<'_>, limits: SourceLimits, winner: PeerId) {
        let readers: Vec<PeerId> = self.leases.out.values().map(|out| out.holder).collect();
        self.drop_version(cx);
        self.turns.next_start_over = cx.now + START_OVER_PERIOD;
        // The race has just delivered blocks, so the slow reader is not needed for the new version.
        self.leases.last_block_at = Some(cx.now);
        for reader in readers {
            if let Some(known) = self.registrants.get_mut(&reader) {
                known.is_slow = true;
            }
        }
        let probe = self.next_lease(cx, limits, winner);
        self.welcome(cx, winner, 0, probe, &[]);
        self.changed(cx.now);
    }
}

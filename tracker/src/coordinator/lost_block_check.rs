//! Detects lost blocks by asking the registrants which blocks they hold.
//!
//! The coordinator does not track blocks. It takes a census when a registrant stalls, or misses a block for two
//! `CHECK_PERIOD`s although all was read. It drops the registrants that stay silent, and leases the missing blocks
//! again.

use std::time::Duration;

use dfnode_gossip::PeerId;

use super::leases::SourceLimits;
use super::registrants::Registrant;
use super::table::Table;
use crate::context::Context;
use crate::file::block_set::BlockSet;
use crate::peers::failure_detector::CHECK_TIME;
use crate::protocol::message::Outcome;

/// How long a registrant has to respond to a liveness check, unless it is only [slow](crate::peers::failure_detector).
pub(super) const REPORT_TIMEOUT: Duration = Duration::from_millis(500);
/// A registrant that reported its blocks within this time is not asked again, unless it has read more.
pub(super) const RECENT_REPORT: Duration = Duration::from_millis(300);
/// Maximum number of registrants polled in one census.
const MAX_ASKED: usize = 256;

impl Table {
    /// Starts a census if the registrant `waiting` may be stalled on blocks that no node holds any more.
    pub(super) fn begin_census(&mut self, cx: &mut Context<'_>, waiting: &PeerId) {
        let recently = cx.multiplier().timeout(RECENT_REPORT);
        let recent = self
            .census_ended
            .is_some_and(|at| cx.now.saturating_since(at) < recently);
        // While some of its blocks are unread, the registrant is only waiting for the source.
        let may_be_lost = self.leases.meta.is_some()
            && self
                .registrants
                .get(waiting)
                .is_none_or(|known| !self.leases.has_unread_for(known) && !self.is_supplied(known))
            && !self.leases.has_long_lease();
        if self.census_until.is_some() || recent || !may_be_lost {
            return;
        }
        self.census_began = cx.now;
        self.census_until = Some(
            cx.now
                + cx.multiplier()
                    .period(REPORT_TIMEOUT.saturating_sub(CHECK_TIME)),
        );
        self.leases.fresh = BlockSet::new();
        let mut stale: Vec<(u64, PeerId)> = self
            .registrants
            .iter()
            .filter(|(_, known)| cx.now - known.reported_at > recently || known.has_read)
            .map(|(peer, _)| (cx.rng.draw(), *peer))
            .collect();
        stale.sort_unstable();
        for (_, peer) in stale.into_iter().take(MAX_ASKED) {
            if let Some(known) = self.registrants.get_mut(&peer) {
                known.asked = Some(cx.now);
            }
            self.send_outcome(cx, peer, 0, Outcome::Report);
        }
    }

    /// Whether every block is with `known`, its neighbours or a reader. It is then only slow, and no census can help.
    fn is_supplied(&self, known: &Registrant) -> bool {
        let mut around = known.around();
        let meta = self.leases.meta.as_ref();
        meta.and_then(|meta| meta.layout.blocks())
            .is_some_and(|blocks| {
                for out in self.leases.out.values() {
                    around.insert_run(out.run.start..out.run.end.min(blocks));
                }
                around.first_absent(0).0 >= blocks
            })
    }

    /// Ends the census early if every registrant has responded.
    pub(super) fn end_census_if_complete(&mut self, cx: &mut Context<'_>, limits: SourceLimits) {
        let open = self.census_until.is_some();
        if open && self.registrants.values().all(|known| known.asked.is_none()) {
            self.end_census(cx, limits);
        }
    }

    /// Ends the census unless a registrant may still respond. A paused one may be the only holder of some blocks.
    pub(super) fn handle_census_timeout(&mut self, cx: &mut Context<'_>, limits: SourceLimits) {
        let (now, began) = (cx.now, self.census_began);
        let silent = self.registrants.iter();
        let waits = silent
            .filter(|(_, known)| known.is_silent())
            .filter_map(|(peer, _)| cx.keep_waiting(*peer, began, began, began + REPORT_TIMEOUT));
        let least = Some(began + REPORT_TIMEOUT).filter(|least| now < *least);
        self.census_until = waits.chain(least).min();
        if self.census_until.is_none() {
            self.end_census(cx, limits);
        } else if least.is_some() && self.registrants.values().any(Registrant::is_silent) {
            self.search_holders(cx, limits);
        }
    }

    /// Marks all blocks as unread when the last registrant has removed them, so that the next registrant does not have
    /// to stall before they are leased again.
    pub(super) fn lose_all(&mut self, cx: &mut Context<'_>, limits: SourceLimits) {
        // Nothing was read, and a search would delay the next probe.
        if self.leases.meta.is_none() {
            return;
        }
        self.leases.fresh = BlockSet::new();
        self.leases.return_lost(&BlockSet::new());
        self.search_holders(cx, limits);
    }

    /// Drops the registrants that were silent, and marks blocks that no node holds as unread.
    fn end_census(&mut self, cx: &mut Context<'_>, limits: SourceLimits) {
        self.census_until = None;
        self.census_ended = Some(cx.now);
        let unanswered: Vec<PeerId> = self
            .registrants
            .iter()
            .filter(|(_, known)| known.asked.is_some())
            .map(|(peer, _)| *peer)
            .collect();
        for peer in &unanswered {
            if let Some(known) = self.registrants.get_mut(peer)
                && !known.is_silent()
            {
                known.asked = None;
                continue;
            }
            self.registrants.remove(peer);
            self.leave_zone(cx, peer);
            self.leases.revoke_of(peer);
        }
        let unread = self.leases.unread.len();
        self.leases.return_lost(&self.registrants.held());
        if self.leases.unread.len() > unread || self.leases.meta.is_none() {
            self.search_holders(cx, limits);
        }
        self.changed(cx.now);
        for peer in self.registrants.wanting() {
            let lease = self.next_lease(cx, limits, peer);
            self.welcome(cx, peer, 0, lease, &[]);
        }
        self.fail_if_no_reader(cx);
    }
}

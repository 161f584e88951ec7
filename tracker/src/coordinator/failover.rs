//! Coordinator failover: when this node becomes active for a task, and how it hands over.
//!
//! 1. If the coordinator has paused, is gone or is `Busy`, the registrant asks the next rank. Isolated peers have none.
//! 2. That rank confirms that rank 1 is gone, waits `RECOVERY_TIME` for registrants, or longer if rank 1 has paused,
//!    and assigns leases. It ends a lease known only from a copied table if the holder registers without it.
//! 3. It probes the better ranks every second, and keeps accepting rank 1's copies. When one responds, however late, it
//!    sends its table and redirects registrants there for a second without probing.
//! 4. If all ranks are gone, nodes coordinate for themselves at random, as a [back-to-source read](crate::back_to_source::budget): about three in the first
//!    second, doubling each second. They try rank 1 every second, and bring their reads along. Before one fails at the
//!    source, it asks the ranks once more.
//!
//! A new or inactive coordinator answers an unknown lease with `Report` instead of `LeaseGone`.
//!
//! A backup redirects only briefly, because the target may have died. A rank that cannot coordinate does not respond.

use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

use super::leases::SourceLimits;
use super::table::{Role, Table};
use super::zone_gateways::Zones;
use crate::context::Context;
use crate::file::ids::TaskId;
use crate::peers::failure_detector::NoAnswerReason;
use crate::protocol::message::{CoordinatorProbe, CoordinatorState, Message, Outcome, TableCopy};

/// How long to wait for the other ranks before the first grant.
const RANKS_TIMEOUT: Duration = Duration::from_millis(150);
/// A calm host waits no longer for a lower rank that is behind, which would otherwise hold up every new file.
const MAX_BACKUP_WAIT: Duration = Duration::from_millis(500);
/// How long a lower rank that received a registration waits for the better ranks to respond.
const FIRST_RANK_TIMEOUT: Duration = Duration::from_millis(300);
/// How long to wait for holders to report the version before probing the source.
const HOLDERS_TIMEOUT: Duration = Duration::from_millis(300);
/// The number of holders that are asked for the version.
pub(super) const ASKED_HOLDERS: usize = 3;
/// How long a successor waits for registrants before it grants, unless a better rank has only paused.
const RECOVERY_TIME: Duration = Duration::from_secs(1);
/// How often a stand-in coordinator probes the better ranks. Two active coordinators would lease everything twice.
const RANK_PROBE_PERIOD: Duration = Duration::from_secs(1);
/// How long registrants are redirected to a better rank before it is probed again.
const HANDOVER_TTL: Duration = Duration::from_secs(1);

impl Table {
    /// The state that a successor needs, or `None` if this node has none.
    pub(super) fn copy(&self, now: Now) -> Option<TableCopy> {
        let told = matches!(
            self.role,
            Role::Active | Role::Recovering { .. } | Role::Backup | Role::HandedOver { .. }
        );
        told.then(|| self.leases.copy(now))
    }

    pub(super) fn adopt(&mut self, now: Now, copy: TableCopy) {
        self.last_used = now;
        self.leases.adopt(now, copy);
    }

    /// Handles another rank's response to a probe.
    pub(super) fn rank_answered(
        &mut self,
        cx: &mut Context<'_>,
        limits: SourceLimits,
        from: PeerId,
        state: CoordinatorState,
    ) {
        if self.asked != state.request {
            return;
        }
        if is_better(cx, &self.task, &from) {
            if self.acts() {
                self.yield_to(cx, from);
            }
            return;
        }
        if !self.waiting.remove(&from) {
            return;
        }
        match self.role {
            Role::Asking { as_first: true, .. } => {
                if let Some(copy) = state.table
                    && self.leases.is_behind(cx.now, &copy)
                {
                    self.adopt(cx.now, copy);
                    // Account for the blocks of nodes that registered in the meantime.
                    self.keep_held();
                }
                self.begin_if_informed(cx, limits);
            }
            Role::Active => {
                if let Some(copy) = state.table {
                    self.merge_copy(cx.now, copy);
                }
            }
            Role::Asking { .. }
            | Role::Recovering { .. }
            | Role::Idle
            | Role::Backup
            | Role::HandedOver { .. } => {}
        }
    }

    /// Merges another rank's copy while this node is active, so that no block is leased twice.
    fn merge_copy(&mut self, now: Now, copy: TableCopy) {
        let registrants = &self.registrants;
        self.leases
            .merge_copy(now, copy, |holder| registrants.contains(holder));
        self.keep_held();
    }

    /// Sends the table to a better rank and redirects the registrants to it.
    pub(super) fn yield_to(&mut self, cx: &mut Context<'_>, to: PeerId) {
        let state = CoordinatorState {
            task: self.task,
            request: 0,
            table: self.copy(cx.now),
        };
        cx.send(to, Message::CoordinatorState(state));
        self.hand_over(cx, to);
    }

    /// Starts to determine whether this node should coordinate the task, unless it already does.
    ///
    /// `holders` are asked for the version first, because probing the source reads all of a small file.
    pub(super) fn take_over(&mut self, cx: &mut Context<'_>, holders: &[PeerId]) {
        if !matches!(self.role, Role::Idle | Role::Backup) {
            return;
        }
        let better = better_ranks(cx, &self.task);
        let as_first = better.is_empty();
        let (asked, timeout) = if as_first {
            let others = cx.coordinators(&self.task).into_iter().skip(1);
            (others.collect(), RANKS_TIMEOUT)
        } else {
            // Any live better rank takes precedence, or knows the active coordinator.
            (better, FIRST_RANK_TIMEOUT)
        };
        if cx
            .churn
            .has_lost_rank(cx.now, &self.task, &cx.coordinators(&self.task))
        {
            self.search.request();
        }
        self.ask_holders(cx, holders);
        let timeout = if self.reporting.is_empty() {
            timeout
        } else {
            timeout.max(HOLDERS_TIMEOUT)
        };
        if asked.is_empty() && self.reporting.is_empty() {
            self.role = Role::Active;
            return;
        }
        self.asked = cx.rng.draw() | 1;
        self.ask(cx, asked);
        self.role = Role::Asking {
            until: cx.now + cx.multiplier().period(timeout),
            as_first,
        };
    }

    /// Asks a few holders to register, if the table has no version.
    pub(super) fn ask_holders(&mut self, cx: &mut Context<'_>, holders: &[PeerId]) {
        self.reporting.clear();
        if self.leases.meta.is_some() {
            return;
        }
        let trusted = holders.iter().filter(|holder| !cx.is_isolated(holder));
        self.reporting.extend(trusted.take(ASKED_HOLDERS));
        for holder in &self.reporting {
            self.send_outcome(cx, *holder, 0, Outcome::Report);
        }
    }

    /// Records that a holder responded or left.
    pub(super) fn holder_answered(
        &mut self,
        cx: &mut Context<'_>,
        limits: SourceLimits,
        from: &PeerId,
    ) {
        self.search.note_answer(from);
        self.advance_search(cx, limits);
        if self.reporting.remove(from) {
            self.begin_if_informed(cx, limits);
        }
    }

    /// Activates rank 1 once the other ranks and the holders have responded.
    fn begin_if_informed(&mut self, cx: &mut Context<'_>, limits: SourceLimits) {
        let knows_version = self.leases.meta.is_some() || self.reporting.is_empty();
        let as_first = matches!(self.role, Role::Asking { as_first: true, .. });
        if as_first && self.waiting.is_empty() && knows_version {
            self.become_active(cx, limits);
        }
    }

    /// Activates the table because no rank responds to this node.
    pub(super) fn act_alone(&mut self) {
        if !self.acts() {
            self.role = Role::Active;
            self.search.request();
            // The registration probes the ranks itself.
            self.next_rank_probe = None;
        }
    }

    /// Asks `ranks` for their tables. One response from each is accepted.
    fn ask(&mut self, cx: &mut Context<'_>, ranks: Vec<PeerId>) {
        self.waiting.clear();
        self.probed = cx.now;
        for rank in ranks {
            cx.send(
                rank,
                Message::CoordinatorProbe(CoordinatorProbe {
                    task: self.task,
                    request: self.asked,
                }),
            );
            self.waiting.insert(rank);
        }
    }

    /// Handles the timeouts of the current role.
    pub(super) fn handle_role_timeout(&mut self, cx: &mut Context<'_>, limits: SourceLimits) {
        match self.role {
            Role::Asking {
                until, as_first, ..
            } if cx.now >= until => {
                if self.awaits_slow_answer(cx) {
                    let until = cx.detector.next_look(cx.now);
                    self.role = Role::Asking { until, as_first };
                    return;
                }
                self.search_holders(cx, limits);
                if as_first {
                    self.become_active(cx, limits);
                } else {
                    self.recover(cx, limits, self.probed + FIRST_RANK_TIMEOUT);
                }
            }
            Role::Recovering { since, until } if cx.now >= until => self.recover(cx, limits, since),
            Role::Active => {
                if self.next_rank_probe.is_some_and(|at| cx.now >= at) {
                    self.probe_better_ranks(cx);
                }
                self.expire_leases(cx, limits);
            }
            Role::Asking { .. }
            | Role::Recovering { .. }
            | Role::Idle
            | Role::Backup
            | Role::HandedOver { .. } => {}
        }
    }

    /// Whether a rank or a holder that was asked is only behind.
    fn awaits_slow_answer(&self, cx: &mut Context<'_>) -> bool {
        let holders = self.reporting.iter().filter(|_| self.leases.meta.is_none());
        let is_late = cx.now - self.probed >= cx.multiplier().timeout(MAX_BACKUP_WAIT);
        let better = better_ranks(cx, &self.task);
        let ranks = self
            .waiting
            .iter()
            .filter(|it| !is_late || better.contains(it));
        let silent = ranks.chain(holders);
        // All are looked at, so that their checks run side by side.
        silent
            .filter(|peer| cx.status(**peer, self.probed) == NoAnswerReason::Behind)
            .count()
            > 0
    }

    /// Waits for registrants, and for a better rank that has only paused. Then becomes active.
    fn recover(&mut self, cx: &mut Context<'_>, limits: SourceLimits, since: Now) {
        let (now, ranks) = (cx.now, self.waiting.iter());
        let least = since + RECOVERY_TIME + cx.multiplier().slack() * 2;
        let waits = ranks.filter_map(|id| cx.keep_waiting(*id, since, self.probed, least));
        // Two coordinators do no harm if nothing is left to read.
        match waits.min().filter(|_| now < least || !self.is_held_whole()) {
            Some(until) => self.role = Role::Recovering { since, until },
            None => self.become_active(cx, limits),
        }
    }

    /// Probes the better ranks, if there are any.
    fn probe_better_ranks(&mut self, cx: &mut Context<'_>) {
        let better = better_ranks(cx, &self.task);
        self.next_rank_probe = None;
        if !better.is_empty() {
            self.next_rank_probe = Some(cx.now + cx.multiplier().period(RANK_PROBE_PERIOD));
            // Reuse the request id, so that a response to an earlier probe also counts.
            self.ask(cx, better);
        }
    }

    /// Whether this node is the active coordinator or about to become it.
    pub(super) const fn acts(&self) -> bool {
        matches!(
            self.role,
            Role::Asking { .. } | Role::Recovering { .. } | Role::Active
        )
    }

    /// Falls back to `Backup` once the handover expires or its target no longer outranks this node. The target may have
    /// died, leaving only the copy stored here.
    pub(super) fn expire_handover(&mut self, cx: &Context<'_>) {
        if let Role::HandedOver { to, until } = self.role
            && (cx.now >= until || !is_better(cx, &self.task, &to))
        {
            self.role = Role::Backup;
        }
    }

    /// Stores or merges a copy from rank 1, from a rank that yields to this node, or from the target of a handover.
    pub(super) fn keep_copy(&mut self, cx: &Context<'_>, from: &PeerId, copy: TableCopy) {
        let from_successor =
            |role: &Role| matches!(role, Role::HandedOver { to, .. } if to == from);
        if self.role == Role::Active {
            self.merge_copy(cx.now, copy);
        } else if matches!(self.role, Role::Idle | Role::Backup) || from_successor(&self.role) {
            if self.role == Role::Idle {
                self.role = Role::Backup;
            }
            self.adopt(cx.now, copy);
        }
    }

    /// Sends every registrant to a better rank.
    pub(super) fn hand_over(&mut self, cx: &mut Context<'_>, to: PeerId) {
        let until = cx.now + cx.multiplier().period(HANDOVER_TTL);
        if matches!(self.role, Role::HandedOver { to: before, .. } if before == to) {
            self.role = Role::HandedOver { to, until };
            return;
        }
        self.role = Role::HandedOver { to, until };
        self.zones = Zones::default();
        for peer in self.registrants.take() {
            self.send_outcome(cx, peer, 0, Outcome::Redirect { coordinator: to });
        }
        self.copy_at = None;
        self.census_until = None;
    }

    pub(super) fn become_active(&mut self, cx: &mut Context<'_>, limits: SourceLimits) {
        self.role = Role::Active;
        self.probe_better_ranks(cx);
        self.leases.touch_all(cx.now);
        self.welcome_waiting(cx, limits, None);
        self.open_borders(cx);
        self.changed(cx.now);
    }

    pub(super) fn copy_to_second(&self, cx: &mut Context<'_>) {
        let ranks = cx.coordinators(&self.task);
        let me = cx.view.me();
        if self.role != Role::Active || ranks.first() != Some(&me) {
            return;
        }
        if let Some(second) = ranks.get(1) {
            let table = Some(self.leases.copy(cx.now));
            cx.send(
                *second,
                Message::CoordinatorState(CoordinatorState {
                    task: self.task,
                    request: 0,
                    table,
                }),
            );
        }
    }
}

/// The coordinators that outrank this node; all of them if this node has no rank.
fn better_ranks(cx: &Context<'_>, task: &TaskId) -> Vec<PeerId> {
    let me = cx.view.me();
    let ranks = cx.coordinators(task).into_iter();
    ranks.take_while(|rank| *rank != me).collect()
}

/// Whether `other` outranks this node for `task`.
pub(super) fn is_better(cx: &Context<'_>, task: &TaskId, other: &PeerId) -> bool {
    better_ranks(cx, task).contains(other)
}

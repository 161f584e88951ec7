//! How a table finds out whether this node is to grant, and passes the office on.

use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

use super::lease_assignment::SourceRules;
use super::table::{Role, Table};
use super::zones::Zones;
use crate::context::Context;
use crate::ids::TaskId;
use crate::message::{CoordinatorProbe, CoordinatorState, Message, Outcome, TableCopy};

/// How long the other ranks have to answer before the first grant.
const RANKS_PATIENCE: Duration = Duration::from_millis(150);
/// How long rank 1 has to answer a lower rank that was asked in its place.
const FIRST_RANK_PATIENCE: Duration = Duration::from_millis(300);
/// How long holders have to tell the version, before the source is asked for it.
const HOLDERS_PATIENCE: Duration = Duration::from_millis(300);
/// Holders that are asked for it.
const ASKED_HOLDERS: usize = 3;
/// How long a successor waits for registrants before it grants.
const SUCCESSION: Duration = Duration::from_secs(1);
/// Who grants in a better rank's place asks so often whether that one answers again: two coordinators grant all twice.
const LOOK_UP_PERIOD: Duration = Duration::from_secs(1);
/// For so long registrants are shown to a better rank that spoke, before it is asked again.
const HANDED_OVER: Duration = Duration::from_secs(1);

impl Table {
    /// What a successor needs to go on. `None` if this node has nothing to tell.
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

    /// This node learnt from another rank what that one holds.
    pub(super) fn rank_answered(
        &mut self,
        cx: &mut Context<'_>,
        rules: SourceRules,
        from: PeerId,
        state: CoordinatorState,
    ) {
        if self.asked != state.request {
            return;
        }
        if is_better(cx, &self.task, &from) {
            if self.acts() {
                self.give_way(cx, from);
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
                    // Who registered meanwhile said what it holds.
                    self.keep_held();
                }
                self.begin_if_informed(cx, rules);
            }
            Role::Active => {
                if let Some(copy) = state.table {
                    self.hear(cx.now, copy);
                }
            }
            Role::Asking { .. }
            | Role::Recovering { .. }
            | Role::Idle
            | Role::Backup
            | Role::HandedOver { .. } => {}
        }
    }

    /// Another rank's word that comes while leases are granted here: what was leased there would be leased a second time.
    fn hear(&mut self, now: Now, copy: TableCopy) {
        let registrants = &self.registrants;
        self.leases
            .hear(now, copy, |holder| registrants.contains(holder));
        self.keep_held();
    }

    /// A better rank lives: it is told what was granted here, and whoever came here is shown the way.
    pub(super) fn give_way(&mut self, cx: &mut Context<'_>, to: PeerId) {
        let state = CoordinatorState {
            task: self.task,
            request: 0,
            table: self.copy(cx.now),
        };
        cx.send(to, Message::CoordinatorState(state));
        self.hand_over(cx, to);
    }

    /// Finds out whether this node is to act for the task, if it does not do so already.
    ///
    /// A small file is read whole by whoever asks the source for its version, so `holders` are asked first.
    pub(super) fn take_over(&mut self, cx: &mut Context<'_>, holders: &[PeerId]) {
        if !matches!(self.role, Role::Idle | Role::Backup) {
            return;
        }
        let better = better_ranks(cx, &self.task);
        let as_first = better.is_empty();
        let (asked, patience) = if as_first {
            let others = cx.coordinators(&self.task).into_iter().skip(1);
            (others.collect(), RANKS_PATIENCE)
        } else {
            // Any better rank that lives acts before this one, or knows who does.
            (better, FIRST_RANK_PATIENCE)
        };
        self.ask_holders(cx, holders);
        let patience = if self.reporting.is_empty() {
            patience
        } else {
            patience.max(HOLDERS_PATIENCE)
        };
        if asked.is_empty() && self.reporting.is_empty() {
            self.role = Role::Active;
            return;
        }
        self.asked = cx.rng.next() | 1;
        self.ask(cx, asked);
        self.role = Role::Asking {
            until: cx.now + patience,
            as_first,
        };
    }

    fn ask_holders(&mut self, cx: &mut Context<'_>, holders: &[PeerId]) {
        self.reporting.clear();
        if self.leases.meta.is_some() {
            return;
        }
        let trusted = holders.iter().filter(|holder| !cx.is_isolated(holder));
        self.reporting.extend(trusted.take(ASKED_HOLDERS));
        for holder in &self.reporting {
            self.tell(cx, *holder, 0, Outcome::Report);
        }
    }

    /// Somebody told what it holds, or that it holds nothing.
    pub(super) fn holder_answered(
        &mut self,
        cx: &mut Context<'_>,
        rules: SourceRules,
        from: &PeerId,
    ) {
        if self.reporting.remove(from) {
            self.begin_if_informed(cx, rules);
        }
    }

    /// The first rank grants once it has heard all that others could tell it.
    fn begin_if_informed(&mut self, cx: &mut Context<'_>, rules: SourceRules) {
        let knows_version = self.leases.meta.is_some() || self.reporting.is_empty();
        let as_first = matches!(self.role, Role::Asking { as_first: true, .. });
        if as_first && self.waiting.is_empty() && knows_version {
            self.become_active(cx, rules);
        }
    }

    /// No rank answers this node: it grants to itself.
    pub(super) fn act_alone(&mut self) {
        if !self.acts() {
            self.role = Role::Active;
            // The registration looks up the ranks by itself.
            self.look_up = None;
        }
    }

    /// Asks other ranks what they hold; each may answer once.
    fn ask(&mut self, cx: &mut Context<'_>, ranks: Vec<PeerId>) {
        self.waiting.clear();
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

    /// What is due in the office that this node holds.
    pub(super) fn handle_role_timeout(&mut self, cx: &mut Context<'_>, rules: SourceRules) {
        match self.role {
            Role::Asking {
                until, as_first, ..
            } if cx.now >= until => {
                if as_first {
                    self.become_active(cx, rules);
                } else {
                    self.role = Role::Recovering {
                        until: cx.now + SUCCESSION,
                    };
                }
            }
            Role::Recovering { until } if cx.now >= until => self.become_active(cx, rules),
            Role::Active => {
                if self.look_up.is_some_and(|at| cx.now >= at) {
                    self.look_up_better(cx);
                }
                self.expire_leases(cx, rules);
            }
            Role::Asking { .. }
            | Role::Recovering { .. }
            | Role::Idle
            | Role::Backup
            | Role::HandedOver { .. } => {}
        }
    }

    /// Asks the better ranks, if there are any, whether they live.
    fn look_up_better(&mut self, cx: &mut Context<'_>) {
        let better = better_ranks(cx, &self.task);
        self.look_up = None;
        if !better.is_empty() {
            self.look_up = Some(cx.now + LOOK_UP_PERIOD);
            // Under the number of before: an answer to an earlier question is as good.
            self.ask(cx, better);
        }
    }

    /// Whether this node is about to grant, or grants.
    pub(super) const fn acts(&self) -> bool {
        matches!(
            self.role,
            Role::Asking { .. } | Role::Recovering { .. } | Role::Active
        )
    }

    /// A better rank that took over may have died since, or is none any more: what it copied here is what is left.
    pub(super) fn doubt_successor(&mut self, cx: &Context<'_>) {
        if let Role::HandedOver { to, until } = self.role
            && (cx.now >= until || !is_better(cx, &self.task, &to))
        {
            self.role = Role::Backup;
        }
    }

    /// Rank 1's copy, or that of a rank that gives way to this one. It also shows that whom this node handed over to goes
    /// on without it.
    pub(super) fn keep_copy(&mut self, cx: &Context<'_>, from: &PeerId, copy: TableCopy) {
        let from_successor =
            |role: &Role| matches!(role, Role::HandedOver { to, .. } if to == from);
        if self.role == Role::Active {
            self.hear(cx.now, copy);
        } else if matches!(self.role, Role::Idle | Role::Backup) || from_successor(&self.role) {
            if self.role == Role::Idle {
                self.role = Role::Backup;
            }
            self.adopt(cx.now, copy);
        }
    }

    /// Sends every registrant to a better rank.
    pub(super) fn hand_over(&mut self, cx: &mut Context<'_>, to: PeerId) {
        let until = cx.now + HANDED_OVER;
        if matches!(self.role, Role::HandedOver { to: before, .. } if before == to) {
            self.role = Role::HandedOver { to, until };
            return;
        }
        self.role = Role::HandedOver { to, until };
        self.zones = Zones::default();
        for peer in self.registrants.take() {
            self.tell(cx, peer, 0, Outcome::Redirect { coordinator: to });
        }
        self.copy_at = None;
        self.census_until = None;
    }

    pub(super) fn become_active(&mut self, cx: &mut Context<'_>, rules: SourceRules) {
        self.role = Role::Active;
        self.look_up_better(cx);
        self.leases.touch_all(cx.now);
        for peer in self.registrants.wanting() {
            let lease = self.next_lease(cx, rules, peer);
            self.welcome(cx, peer, 0, lease, &[]);
        }
        self.tell_borders(cx);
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

/// The coordinators of a task that are better than this node: all of them, if it is none.
fn better_ranks(cx: &Context<'_>, task: &TaskId) -> Vec<PeerId> {
    let me = cx.view.me();
    let ranks = cx.coordinators(task).into_iter();
    ranks.take_while(|rank| *rank != me).collect()
}

/// Whether another is a better coordinator for a task than this node.
pub(super) fn is_better(cx: &Context<'_>, task: &TaskId, other: &PeerId) -> bool {
    better_ranks(cx, task).contains(other)
}

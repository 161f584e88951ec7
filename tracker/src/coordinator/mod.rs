//! The coordinator of a task tracks the interested nodes and assigns parts of the source to readers.
//!
//! Any node can coordinate any task. The state is not persisted; a successor rebuilds it from registrations. Only rank
//! 1 grants leases. Before its first grant it asks the other ranks for their state, and a successor first gives
//! registrants a second to report their blocks and leases.

mod census;
mod copies;
mod extents;
mod failures;
mod holder_search;
mod lease_assignment;
mod leases;
mod overlaps;
mod rate_limits;
mod registrants;
mod slow_readers;
mod succession;
mod table;
mod tables;
mod validations;
mod zones;

use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

pub(crate) use self::lease_assignment::SourceLimits;
use self::succession::is_better;
use self::table::{Role, Table};
use self::tables::Tables;
use crate::confirmation::Confirmation;
use crate::context::Context;
use crate::holds::Holds;
use crate::ids::{TaskId, VersionId};
use crate::message::{
    CoordinatorProbe, CoordinatorState, LeaseReport, Message, Outcome, ReadDetail, Register,
    Registered,
};
use crate::rate_limit::RateLimit;

/// Maximum number of tasks that one node coordinates.
const MAX_TABLES: usize = 4096;
/// Memory limit for the block sets of all tables. A few bytes from a peer can expand to the bitmap of a terabyte file.
/// Above the limit, no table is created and registrants' blocks are not recorded: registrants are still served, but not
/// listed as holders.
pub(crate) const MAX_TABLE_BYTES: usize = 256 << 20;
/// How many tables a full node examines to find an idle one. This bounds the cost of a registration.
const EVICTION_CANDIDATES: usize = 64;
/// A table expires after this long without a message. Holders register every five minutes.
const TABLE_TTL: Duration = Duration::from_mins(15);

/// All tables of one node.
#[derive(Debug)]
pub(crate) struct Coordinators {
    tables: Tables,
    limits: SourceLimits,
}

impl Coordinators {
    pub(crate) fn new(limits: SourceLimits) -> Self {
        Self {
            tables: Tables::default(),
            limits,
        }
    }

    /// Handles a registration. `holders` are peers known from gossip or inventories to hold the whole file.
    pub(crate) fn handle_register(
        &mut self,
        cx: &mut Context<'_>,
        from: PeerId,
        mut register: Register,
        holders: &[PeerId],
    ) {
        let answer = |outcome| {
            Message::Registered(Registered {
                task: register.task,
                request: register.request,
                outcome,
            })
        };
        if !cx.ready {
            cx.send(from, answer(Outcome::NotYet));
            return;
        }
        if !self.tables.contains(&register.task) && !self.ensure_capacity(cx.now, register.wants) {
            cx.send(from, answer(Outcome::Busy));
            return;
        }
        if self.bytes() >= MAX_TABLE_BYTES {
            (register.holds, register.nearby) = (Holds::Nothing, Holds::Nothing);
            register.parts = Vec::new();
            // A new version would allocate a set of unread blocks.
            let known = self.tables.get(&register.task);
            register.meta = register
                .meta
                .filter(|_| known.is_some_and(|table| table.leases.meta.is_some()));
        }
        let limits = self.limits;
        // Holders need to be asked only if the registrant does not know the version.
        let asked = if register.wants && register.meta.is_none() {
            holders
        } else {
            &[]
        };
        self.tables
            .change_or_create(cx.now, register.task, |table| {
                table.expire_handover(cx);
                table.search.note_listed(holders);
                table.take_over(cx, asked);
                table.register(cx, limits, from, register, holders);
            });
    }

    /// Makes this node its own coordinator, because no rank responds.
    pub(crate) fn act_alone(&mut self, cx: &mut Context<'_>, task: TaskId) {
        if self.tables.contains(&task) || self.ensure_capacity(cx.now, true) {
            self.tables.change_or_create(cx.now, task, Table::act_alone);
        }
    }

    /// Stops acting alone because a rank responds again, and redirects registrants to rank 1.
    pub(crate) fn stop_acting_alone(&mut self, cx: &mut Context<'_>, task: &TaskId) {
        let first = cx.coordinators(task).first().copied();
        if let Some(first) = first.filter(|first| *first != cx.view.me()) {
            self.tables.change(task, |table| {
                if table.acts() {
                    table.yield_to(cx, first);
                }
            });
        }
    }

    pub(crate) fn handle_report(
        &mut self,
        cx: &mut Context<'_>,
        from: PeerId,
        report: LeaseReport,
    ) {
        let task = report.task;
        if report.meta.is_some() && self.bytes() >= MAX_TABLE_BYTES {
            // There is no memory for the unread set, so the readers must continue without this coordinator.
            self.tables.remove(&task);
        }
        let limits = self.limits;
        let known = self.tables.change(&task, |table| {
            table.expire_handover(cx);
            table.report(cx, limits, from, report);
        });
        if known.is_none() {
            // This node restarted or dropped the table. The reader registers its leases again and continues.
            cx.send(
                from,
                Message::Registered(Registered {
                    task,
                    request: 0,
                    outcome: Outcome::Report,
                }),
            );
        }
    }

    /// The evidence to send before a `Welcome` that names `version`, unless `to` has no use for it.
    pub(crate) fn confirmation(
        &self,
        now: Now,
        task: &TaskId,
        to: &PeerId,
        version: VersionId,
    ) -> Option<Confirmation> {
        self.tables.get(task)?.confirmation(now, to, version)
    }

    pub(crate) fn handle_read_detail(&mut self, from: PeerId, detail: &ReadDetail) {
        self.tables.change(&detail.task, |table| {
            table.leases.note_detail(&from, detail);
        });
    }

    pub(crate) fn handle_limit(&mut self, cx: &mut Context<'_>, from: PeerId, limit: &RateLimit) {
        let limits = self.limits;
        self.tables.change(&limit.task, |table| {
            table.note_limit(cx, limits, from, limit);
        });
    }

    pub(crate) fn handle_leave(&mut self, cx: &mut Context<'_>, from: PeerId, task: &TaskId) {
        let limits = self.limits;
        self.tables.change(task, |table| {
            let was_known = table.registrants.contains(&from);
            table.drop_registrant(cx, limits, &from);
            if was_known && table.registrants.len() == 0 {
                table.lose_all(cx, limits);
            }
        });
    }

    /// Handles another rank's request for this node's table. A node that cannot coordinate the task does not respond:
    /// the other rank would yield to it, and no node would grant leases.
    pub(crate) fn handle_probe(
        &mut self,
        cx: &mut Context<'_>,
        from: PeerId,
        probe: &CoordinatorProbe,
    ) {
        if !cx.ready || !self.tables.contains(&probe.task) && !self.has_capacity(cx.now) {
            return;
        }
        let copy = self
            .tables
            .get(&probe.task)
            .and_then(|table| table.copy(cx.now));
        let state = CoordinatorState {
            task: probe.task,
            request: probe.request,
            table: copy,
        };
        cx.send(from, Message::CoordinatorState(state));
        // Hand over to a better rank. A probe from a worse rank changes nothing.
        if is_better(cx, &probe.task, &from) {
            self.tables.change(&probe.task, |table| {
                if table.acts() {
                    table.hand_over(cx, from);
                }
            });
        }
    }

    /// Handles a response to a probe, or a backup copy from rank 1.
    pub(crate) fn handle_state(
        &mut self,
        cx: &mut Context<'_>,
        from: PeerId,
        state: CoordinatorState,
    ) {
        let limits = self.limits;
        if state.request != 0 {
            let task = state.task;
            self.tables
                .change(&task, |table| table.rank_answered(cx, limits, from, state));
            return;
        }
        let is_coordinator = cx.coordinators(&state.task).contains(&cx.view.me());
        let known = self.tables.contains(&state.task);
        let has_room = self.bytes() < MAX_TABLE_BYTES;
        if is_coordinator && has_room && (known || self.ensure_capacity(cx.now, false)) {
            self.tables.change_or_create(cx.now, state.task, |table| {
                if let Some(copy) = state.table {
                    table.keep_copy(cx, &from, copy);
                }
            });
        }
    }

    /// Removes a departed member from all tables and reassigns its leases.
    pub(crate) fn handle_down(&mut self, cx: &mut Context<'_>, peer: &PeerId) {
        let limits = self.limits;
        self.tables
            .change_all(|table| table.drop_registrant(cx, limits, peer));
    }

    /// Hands over the tables for which the new member is rank 1.
    pub(crate) fn handle_new(&mut self, cx: &mut Context<'_>, peer: &PeerId) {
        self.tables.change_all(|table| {
            if table.acts() && cx.coordinators(&table.task).first() == Some(peer) {
                table.yield_to(cx, *peer);
            }
        });
    }

    /// Whether this node has a table for `task`, in any role.
    pub(crate) fn has_table(&self, task: &TaskId) -> bool {
        self.tables.contains(task)
    }

    /// Forgets a task (removed by its users).
    pub(crate) fn forget(&mut self, task: &TaskId) {
        self.tables.remove(task);
    }

    pub(crate) fn poll_timeout(&self) -> Option<Now> {
        let unused = self.tables.least_recent().map(|(used, _)| used + TABLE_TTL);
        let due = self.tables.next_deadline();
        due.into_iter().chain(unused).min()
    }

    pub(crate) fn handle_timeout(&mut self, cx: &mut Context<'_>) {
        let limits = self.limits;
        for task in self.tables.due(cx.now) {
            self.tables
                .change(&task, |table| table.handle_timeout(cx, limits));
        }
        self.forget_unused(cx.now);
    }

    /// Drops expired tables. This is safe because readers report regularly, and registrants contact their coordinator
    /// at least every five minutes.
    fn forget_unused(&mut self, now: Now) {
        while let Some((used, task)) = self.tables.least_recent()
            && now >= used + TABLE_TTL
        {
            self.tables.remove(&task);
        }
    }

    /// The memory used by the block sets of all tables, in bytes.
    pub(crate) const fn bytes(&self) -> usize {
        self.tables.bytes()
    }

    fn is_full(&self) -> bool {
        self.tables.len() >= MAX_TABLES || self.bytes() >= MAX_TABLE_BYTES
    }

    /// Finds a table that may make way for a new one, among the least recently used.
    pub(crate) fn evictable(&self, now: Now) -> Option<TaskId> {
        let mut oldest = self.tables.by_use().take(EVICTION_CANDIDATES);
        oldest
            .find(|table| table.is_idle(now))
            .map(|table| table.task)
    }

    /// Whether another table fits, if necessary by evicting an idle one.
    fn has_capacity(&self, now: Now) -> bool {
        !self.is_full() || self.evictable(now).is_some()
    }

    /// Returns whether another table fits. If the registrant `wants` blocks, evicts an idle table when necessary; its
    /// holders will register again.
    fn ensure_capacity(&mut self, now: Now, wants: bool) -> bool {
        self.forget_unused(now);
        if wants
            && self.is_full()
            && let Some(idle) = self.evictable(now)
        {
            self.tables.remove(&idle);
        }
        !self.is_full()
    }

    /// The number of tables, in any role.
    pub(crate) fn len(&self) -> usize {
        self.tables.len()
    }

    /// The number of leases in all tables.
    pub(crate) fn leases(&self) -> usize {
        self.sum(|table| table.leases.out.len())
    }

    /// The number of registrants in all tables.
    pub(crate) fn registrants(&self) -> usize {
        self.sum(|table| table.registrants.len())
    }

    /// The number of tables for which this node is the active coordinator.
    pub(crate) fn acting(&self) -> usize {
        self.sum(|table| usize::from(table.role == Role::Active))
    }

    /// Sums over all tables. Takes linear time, so use it only for statistics.
    fn sum(&self, count: impl Fn(&Table) -> usize) -> usize {
        self.tables.by_use().map(count).sum()
    }
}

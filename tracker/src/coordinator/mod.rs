//! The coordinator of a task tracks the interested nodes and assigns parts of the source to readers.
//!
//! Any node can coordinate any task. The state is not persisted; a successor rebuilds it from registrations. Only rank
//! 1 grants leases. Before its first grant it asks the other ranks for their state, and a successor first gives
//! registrants a second to report their blocks and leases.

mod capacity;
mod failover;
mod failures;
mod held_blocks;
mod holder_search;
mod lease_assignment;
mod lease_size;
mod lease_stealing;
mod leases;
mod lost_block_check;
mod overlaps;
mod peer_selection;
mod race_admission;
mod race_history;
mod rate_limited_readers;
mod registrants;
mod relay_tree;
mod slow_readers;
mod source_failure_streak;
mod table;
mod table_replication;
mod tables;
mod validations;
mod zone_gateways;

use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

pub(crate) use self::capacity::MAX_TABLE_BYTES;
use self::failover::is_better;
pub(crate) use self::leases::SourceLimits;
use self::table::{Role, Table};
use self::tables::Tables;
use crate::back_to_source::races::RaceMessage;
use crate::context::Context;
use crate::file::ids::{TaskId, VersionId};
use crate::protocol::block_set_encoding::Holds;
use crate::protocol::confirmation::Confirmation;
use crate::protocol::message::{
    CoordinatorProbe, CoordinatorState, LeaseReport, Message, Outcome, ReadDetail, Register,
    Registered,
};
use crate::protocol::rate_limit::RateLimit;

/// A table expires after this long without a message. Holders register every five minutes.
const TABLE_TTL: Duration = Duration::from_mins(15);

/// All tables of one node.
#[derive(Debug)]
pub(crate) struct CoordinatorTables {
    tables: Tables,
    limits: SourceLimits,
    /// Nodes with blocks of a task whose table was evicted or did not fit. They wait to be indexed.
    displaced: Vec<(TaskId, Vec<PeerId>)>,
    /// How often the tables were found full.
    times_full: u64,
}

impl CoordinatorTables {
    pub(crate) fn new(limits: SourceLimits) -> Self {
        Self {
            tables: Tables::default(),
            limits,
            displaced: Vec::new(),
            times_full: 0,
        }
    }

    /// Handles a registration. `holders` are peers known from gossip or the index to hold the file. With `may_miss`,
    /// the index has dropped entries for lack of room.
    pub(crate) fn handle_register(
        &mut self,
        cx: &mut Context<'_>,
        from: PeerId,
        mut register: Register,
        holders: &[PeerId],
        may_miss: bool,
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
        let is_known = self.tables.contains(&register.task);
        // No table is evicted for a mere holder. Thousands of holders would evict each other's tables before any of
        // them is welcomed.
        if !self.make_room(cx.now, &register.task, register.wants || is_known) {
            let outcome = self.answer_without_table(from, &register);
            cx.send(from, answer(outcome));
            return;
        }
        let needs_search = if holders.is_empty() {
            may_miss && register.wants && !register.can_read
        } else {
            // The evicted table knew who has the blocks that this registrant lacks. A new one would lease them.
            self.times_full > 0 && register.meta.is_some() && register.holds != Holds::All
        };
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
                table.leases.multiplier = cx.multiplier();
                table.expire_handover(cx);
                table.search.note_listed(holders);
                if needs_search && !is_known {
                    table.search.request();
                }
                table.take_over(cx, asked);
                table.register(cx, limits, from, register, holders);
            });
    }

    /// Makes this node its own coordinator, because no rank responds.
    pub(crate) fn act_alone(&mut self, cx: &mut Context<'_>, task: TaskId) {
        if self.make_room(cx.now, &task, true) {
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
        if self.tables.contains(&task) {
            self.make_room(cx.now, &task, true);
        }
        if report.meta.is_some() && self.bytes() >= MAX_TABLE_BYTES {
            // There is no memory for the unread set, so the readers must continue without this coordinator.
            self.tables.remove(&task);
        }
        let limits = self.limits;
        let known = self.tables.change(&task, |table| {
            table.leases.multiplier = cx.multiplier();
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

    pub(crate) fn handle_race(
        &mut self,
        cx: &mut Context<'_>,
        from: PeerId,
        message: &RaceMessage,
    ) {
        let limits = self.limits;
        self.tables.change(&message.task, |table| {
            table.handle_race(cx, limits, from, message);
        });
    }

    pub(crate) fn handle_leave(&mut self, cx: &mut Context<'_>, from: PeerId, task: &TaskId) {
        let limits = self.limits;
        self.tables.change(task, |table| {
            let was_known = table.registrants.contains(&from);
            // Its next caller may have other credentials.
            table.leases.refused.remove(&from);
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
        if !cx.ready || !self.has_room_for(cx.now, &probe.task) {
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
        // A small file is read with one request, so its copy is worth less than another file's table.
        let meta = state.table.as_ref().and_then(|copy| copy.meta.as_ref());
        let may_evict = meta.is_some_and(|meta| !meta.layout.is_small());
        if is_coordinator
            && self.make_room(cx.now, &state.task, may_evict)
            && self.bytes() < MAX_TABLE_BYTES
        {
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

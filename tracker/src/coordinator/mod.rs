//! The coordinator of a task: who is interested, and who reads which part of the source.
//!
//! Any node can be a coordinator for any task; nothing here outlives the process, and a successor rebuilds it from what
//! registrants say. Rank 1 alone grants: before its first grant it asks the other ranks what they hold, and a
//! successor first gives registrants a second to come back with their holds and leases.

mod census;
mod copies;
mod extents;
mod failures;
mod lease_assignment;
mod leases;
mod overlaps;
mod registrants;
mod slow_readers;
mod succession;
mod table;
mod tables;
mod validations;
mod zones;

use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

pub(crate) use self::lease_assignment::SourceRules;
use self::succession::is_better;
use self::table::{Role, Table};
use self::tables::Tables;
use crate::context::Context;
use crate::holds::Holds;
use crate::ids::TaskId;
use crate::message::{
    CoordinatorProbe, CoordinatorState, LeaseReport, Message, Outcome, ReadDetail, Register,
    Registered,
};

/// Tasks that one node is coordinator to at most.
const MAX_TABLES: usize = 4096;
/// What all tables' sets of blocks may take. A few bytes from a peer can stand for all blocks of a file of terabytes.
/// Beyond, no table is begun, and what registrants hold is not noted: they are served and not named as holders.
pub(crate) const MAX_TABLE_BYTES: usize = 256 << 20;
/// A table of which nobody spoke for this long is forgotten; holders register every five minutes.
const TABLE_TTL: Duration = Duration::from_mins(15);

/// All tables of one node.
#[derive(Debug)]
pub(crate) struct Coordinators {
    tables: Tables,
    rules: SourceRules,
}

impl Coordinators {
    pub(crate) fn new(rules: SourceRules) -> Self {
        Self {
            tables: Tables::default(),
            rules,
        }
    }

    /// A node wants or holds a task; `holders` are peers that have said elsewhere that they hold all of it.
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
        if !self.tables.contains(&register.task) && !self.make_place(cx.now, register.wants) {
            cx.send(from, answer(Outcome::Busy));
            return;
        }
        if self.bytes() >= MAX_TABLE_BYTES {
            (register.holds, register.nearby) = (Holds::Nothing, Holds::Nothing);
            register.parts = Vec::new();
            // A version that is news here would bring the set of what is unread of it.
            let known = self.tables.get(&register.task);
            register.meta = register
                .meta
                .filter(|_| known.is_some_and(|table| table.leases.meta.is_some()));
        }
        let rules = self.rules;
        // Who knows the version says so itself.
        let asked = if register.wants && register.meta.is_none() {
            holders
        } else {
            &[]
        };
        self.tables.change_or_begin(cx.now, register.task, |table| {
            table.doubt_successor(cx);
            table.take_over(cx, asked);
            table.register(cx, rules, from, register, holders);
        });
    }

    /// No coordinator answers: this node acts as one for itself.
    pub(crate) fn act_alone(&mut self, cx: &mut Context<'_>, task: TaskId) {
        if self.tables.contains(&task) || self.make_place(cx.now, true) {
            self.tables.change_or_begin(cx.now, task, Table::act_alone);
        }
    }

    /// This node did without the ranks, and one of them answers now: whoever asks here is shown there.
    pub(crate) fn stop_acting_alone(&mut self, cx: &mut Context<'_>, task: &TaskId) {
        let first = cx.coordinators(task).first().copied();
        if let Some(first) = first.filter(|first| *first != cx.view.me()) {
            self.tables.change(task, |table| {
                if table.acts() {
                    table.give_way(cx, first);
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
            // The set of what is unread has no room here: its readers do without this coordinator.
            self.tables.remove(&task);
        }
        let rules = self.rules;
        let known = self.tables.change(&task, |table| {
            table.doubt_successor(cx);
            table.report(cx, rules, from, report);
        });
        if known.is_none() {
            // This node has begun anew, or forgot: the reader says what it reads, and reads on.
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

    pub(crate) fn handle_read_detail(&mut self, now: Now, from: PeerId, detail: &ReadDetail) {
        self.tables.change(&detail.task, |table| {
            table.leases.note_detail(now, &from, detail);
        });
    }

    pub(crate) fn handle_leave(&mut self, cx: &mut Context<'_>, from: PeerId, task: &TaskId) {
        let rules = self.rules;
        self.tables
            .change(task, |table| table.drop_registrant(cx, rules, &from));
    }

    /// Another rank asks what this node holds of a task. One that could not be a coordinator for it now keeps silent: the other
    /// would give way, and nobody grant.
    pub(crate) fn handle_probe(
        &mut self,
        cx: &mut Context<'_>,
        from: PeerId,
        probe: &CoordinatorProbe,
    ) {
        if !cx.ready || !self.tables.contains(&probe.task) && !self.has_place() {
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
        // A better rank takes over: registrants are shown the way. Asked by a worse one, this node goes on.
        if is_better(cx, &probe.task, &from) {
            self.tables.change(&probe.task, |table| {
                if table.acts() {
                    table.hand_over(cx, from);
                }
            });
        }
    }

    /// Another rank's answer, or rank 1's copy.
    pub(crate) fn handle_state(
        &mut self,
        cx: &mut Context<'_>,
        from: PeerId,
        state: CoordinatorState,
    ) {
        let rules = self.rules;
        if state.request != 0 {
            let task = state.task;
            self.tables
                .change(&task, |table| table.rank_answered(cx, rules, from, state));
            return;
        }
        let is_coordinator = cx.coordinators(&state.task).contains(&cx.view.me());
        let known = self.tables.contains(&state.task);
        let has_room = self.bytes() < MAX_TABLE_BYTES;
        if is_coordinator && has_room && (known || self.make_place(cx.now, false)) {
            self.tables.change_or_begin(cx.now, state.task, |table| {
                if let Some(copy) = state.table {
                    table.keep_copy(cx, &from, copy);
                }
            });
        }
    }

    /// A member is gone: its leases go to others, and this node may have become a coordinator.
    pub(crate) fn handle_down(&mut self, cx: &mut Context<'_>, peer: &PeerId) {
        let rules = self.rules;
        self.tables
            .change_all(|table| table.drop_registrant(cx, rules, peer));
    }

    /// A member came: tables that it is now the first coordinator of go to it.
    pub(crate) fn handle_new(&mut self, cx: &mut Context<'_>, peer: &PeerId) {
        self.tables.change_all(|table| {
            if table.acts() && cx.coordinators(&table.task).first() == Some(peer) {
                table.give_way(cx, *peer);
            }
        });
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
        let rules = self.rules;
        for task in self.tables.due(cx.now) {
            self.tables
                .change(&task, |table| table.handle_timeout(cx, rules));
        }
        self.forget_unused(cx.now);
    }

    /// Who wants or holds a task speaks to its coordinator at least every five minutes, and readers report: a table that hears of
    /// none of them costs nothing to forget.
    fn forget_unused(&mut self, now: Now) {
        while let Some((used, task)) = self.tables.least_recent()
            && now >= used + TABLE_TTL
        {
            self.tables.remove(&task);
        }
    }

    /// What all tables' sets of blocks take.
    pub(crate) const fn bytes(&self) -> usize {
        self.tables.bytes()
    }

    fn is_full(&self) -> bool {
        self.tables.len() >= MAX_TABLES || self.bytes() >= MAX_TABLE_BYTES
    }

    /// Whether there would be place for one more table, if somebody wanted blocks.
    fn has_place(&self) -> bool {
        !self.is_full() || self.tables.by_use().any(Table::is_idle)
    }

    /// Whether there is place for one more table. For one who wants blocks, a table that nobody waits at makes way:
    /// holders come again.
    fn make_place(&mut self, now: Now, wants: bool) -> bool {
        self.forget_unused(now);
        if wants && self.is_full() {
            let idle = self.tables.by_use().find(|table| table.is_idle());
            if let Some(idle) = idle.map(|table| table.task) {
                self.tables.remove(&idle);
            }
        }
        !self.is_full()
    }

    /// All tables, whatever this node is to them.
    pub(crate) fn len(&self) -> usize {
        self.tables.len()
    }

    /// Leases that tables know of.
    pub(crate) fn leases(&self) -> usize {
        self.sum(|table| table.leases.out.len())
    }

    /// Registrants, over all tables.
    pub(crate) fn registrants(&self) -> usize {
        self.sum(|table| table.registrants.len())
    }

    /// Tables that this node acts on as a coordinator.
    pub(crate) fn acting(&self) -> usize {
        self.sum(|table| usize::from(table.role == Role::Active))
    }

    /// Looks at each table: for figures that somebody asks for, not for work.
    fn sum(&self, count: impl Fn(&Table) -> usize) -> usize {
        self.tables.by_use().map(count).sum()
    }
}

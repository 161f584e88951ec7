//! The event loop that drives the state machines.
//!
//! The loop never waits for a disk, a source or a peer: such work runs in background tasks, which report over one
//! bounded channel. Blocks are hashed where they arrive, so the loop only moves handles to them.
//!
//! Each part owns its state, and uses only the parts that stand above it here:
//!
//! | part | owns |
//! |---|---|
//! | [`Access`] | who may read what; a pure state machine |
//! | `mesh` | gossip, links, joining and addresses |
//! | `tasks` | each task's version, file and completion |
//! | `exchange` | blocks to and from peers |
//! | `source_reads` | requests to the source |
//! | `callers` | local downloads, cached or direct |

mod callers;
mod commands;
mod context;
mod eviction;
mod exchange;
mod idle_timer;
mod legacy_host_local;
mod memory_windows;
mod mesh;
mod outputs;
mod source_reads;
mod stats;
mod tasks;
mod views;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use dfnode_api::access::Access;
use dfnode_base::ambient::Clock;
use dfnode_gossip::{Gossip, Now};
use dfnode_store::{StoreEvent, StoredTasks};
use dfnode_tracker::LocalTracker;
use dfnode_transport::discovery::{Discovery, Search};
use dfnode_transport::{Arrival, Incoming};
use tokio::select;
use tokio::sync::mpsc;
use tokio::task::coop::consume_budget;
use tokio::time::sleep_until;

use self::callers::Callers;
pub(crate) use self::callers::{DownloadJob, has_host};
pub(crate) use self::commands::Command;
use self::context::{Context, StateMachines};
pub(crate) use self::context::{Limits, NodeInfo, SharedHandles};
use self::exchange::Exchange;
pub(crate) use self::idle_timer::Activity;
pub(crate) use self::mesh::Joining;
use self::mesh::Mesh;
pub(crate) use self::mesh::generation::{GENERATION_FILE, next as next_generation};
use self::source_reads::SourceReads;
pub(crate) use self::stats::Stats;
use self::tasks::Tasks;
pub(crate) use self::tasks::previous_id;

/// Capacity of the channel for callers' commands.
pub(crate) const COMMANDS_AHEAD: usize = 256;
/// Capacity of the channel for reports from background tasks.
const REPORTS_AHEAD: usize = 1024;
/// Interval of periodic cleanup, such as closing idle links.
const HOUSEKEEPING: Duration = Duration::from_secs(5);
/// Minimum sleep of the loop when no input arrives.
const MIN_SLEEP: Duration = Duration::from_millis(1);
/// Maximum number of inputs handled between two timer checks.
const BATCH: usize = 64;

/// The loop's input channels.
pub(crate) struct Inputs {
    pub(crate) commands: mpsc::Receiver<Command>,
    pub(crate) incoming: Incoming,
    pub(crate) discovery: Discovery,
    pub(crate) stored: mpsc::UnboundedReceiver<StoreEvent>,
}

/// The loop's state.
pub(crate) struct Driver {
    context: Arc<SharedHandles>,
    inputs: Inputs,
    reports: mpsc::Receiver<Report>,
    machines: StateMachines,
    mesh: Mesh,
    tasks: Tasks,
    exchange: Exchange,
    reads: SourceReads,
    callers: Callers,
    next_housekeeping: Now,
    /// How often the metrics say that each of the tracker's tables was full.
    times_full: [u64; 3],
}

/// An event or result from a background task, for the part that started it.
enum Report {
    Mesh(mesh::Report),
    Tasks(tasks::Report),
    Exchange(exchange::Report),
    Reads(source_reads::Report),
    Callers(callers::CallerReport),
}

/// One input to the loop.
enum Input {
    Command(Command),
    Arrival(Arrival),
    Report(Report),
    Search(Search),
    Store(StoreEvent),
}

impl Driver {
    /// Creates a driver. Must be called within a tokio runtime.
    pub(crate) fn new(
        context: SharedHandles,
        gossip: Gossip,
        tracker: LocalTracker,
        joining: Joining,
        inputs: Inputs,
    ) -> Self {
        let (now, context) = (Clock::now(), Arc::new(context));
        let (channel, reports) = mpsc::channel(REPORTS_AHEAD);
        let access = Access::default();
        Self {
            inputs,
            reports,
            machines: StateMachines { tracker, access },
            mesh: Mesh::start(
                Context::new(&context, &channel, Report::Mesh),
                gossip,
                joining,
            ),
            tasks: Tasks::new(Context::new(&context, &channel, Report::Tasks)),
            exchange: Exchange::new(Context::new(&context, &channel, Report::Exchange)),
            reads: SourceReads::new(Context::new(&context, &channel, Report::Reads)),
            callers: Callers::new(Context::new(&context, &channel, Report::Callers), now),
            context,
            next_housekeeping: now + HOUSEKEEPING,
            times_full: [0; 3],
        }
    }

    /// Runs until the node stops. On `leave` it notifies its peers first; on `stop` it returns immediately.
    pub(crate) async fn run(mut self, stored: StoredTasks) {
        let now = Clock::now();
        self.exchange
            .report_upload_limit(&mut self.machines.tracker);
        for task in stored {
            self.tasks.restore(now, &mut self.machines, task);
        }
        self.mesh.check_ready(now, &mut self.machines.tracker);
        self.drain(now);
        let context = Arc::clone(&self.context);
        let mut stop = pin!(context.stop.cancelled());
        let mut leave = pin!(context.leave.cancelled());
        let mut timer = pin!(sleep_until(Clock::instant(now)));
        loop {
            let deadline = self.deadline();
            timer.as_mut().reset(Clock::instant(deadline));
            let handled = select! {
                biased;
                () = &mut stop => return self.callers.save(),
                () = &mut leave => break,
                input = self.next() => {
                    let Some(input) = input else { break };
                    context.store.gather_writes(|| self.handle_batch(input))
                }
                () = &mut timer => 0,
            };
            let now = Clock::now();
            if now >= deadline {
                self.machines.tracker.note_lateness(now, now - deadline);
            }
            self.handle_time(now);
            self.exchange.start_uploads();
            // The runtime has counted only the first input, and other tasks may wait for this thread.
            for _ in 1..handled {
                consume_budget().await;
            }
        }
        let now = Clock::now();
        self.mesh.leave(now);
        self.drain(now);
        self.callers.save();
    }

    /// Waits for the next input. Commands from local callers have priority.
    async fn next(&mut self) -> Option<Input> {
        let inputs = &mut self.inputs;
        if let Ok(command) = inputs.commands.try_recv() {
            return Some(Input::Command(command));
        }
        select! {
            command = inputs.commands.recv() => command.map(Input::Command),
            arrival = inputs.incoming.recv() => arrival.map(Input::Arrival),
            report = self.reports.recv() => report.map(Input::Report),
            search = inputs.discovery.next(), if self.mesh.may_join() => Some(Input::Search(search)),
            Some(event) = inputs.stored.recv() => Some(Input::Store(event)),
        }
    }

    /// Handles `first` and the inputs that already wait. Returns their number.
    fn handle_batch(&mut self, first: Input) -> usize {
        self.handle(Clock::now(), first);
        for handled in 1..BATCH {
            let Some(input) = self.waiting(handled) else {
                return handled;
            };
            self.handle(Clock::now(), input);
        }
        BATCH
    }

    /// Takes an input without the cost of preparing to wait. After the commands, the channels come first in turn.
    fn waiting(&mut self, turn: usize) -> Option<Input> {
        if let Ok(command) = self.inputs.commands.try_recv() {
            return Some(Input::Command(command));
        }
        (turn..turn + 3).find_map(|turn| match turn % 3 {
            0 => self.inputs.incoming.try_recv().map(Input::Arrival),
            1 => self.reports.try_recv().ok().map(Input::Report),
            _ => self.inputs.stored.try_recv().ok().map(Input::Store),
        })
    }

    fn handle(&mut self, now: Now, input: Input) {
        self.context.news.heartbeat.beat(now);
        match input {
            Input::Command(command) => self.handle_command(now, command),
            Input::Arrival(arrival) => self.handle_arrival(now, arrival),
            Input::Report(report) => self.handle_report(now, report),
            Input::Search(Search::Dial(candidate)) => self
                .mesh
                .handle_candidate(&mut self.inputs.discovery, candidate),
            Input::Search(Search::Ping(addrs)) => self.mesh.ping(addrs),
            Input::Store(event) => self.handle_store_event(now, event),
        }
        self.drain(now);
    }

    fn handle_report(&mut self, now: Now, report: Report) {
        let Self {
            machines,
            mesh,
            tasks,
            exchange,
            reads,
            callers,
            ..
        } = self;
        match report {
            Report::Mesh(report) => mesh.handle_report(
                now,
                &mut machines.tracker,
                &mut self.inputs.discovery,
                report,
            ),
            Report::Tasks(report) => tasks.handle_report(now, machines, report),
            Report::Exchange(report) => {
                exchange.handle_report(now, &mut machines.tracker, mesh, tasks, report);
            }
            Report::Reads(report) => {
                if let Some(notice) = reads.handle_report(now, machines, tasks, report) {
                    callers.publish_notice(&notice);
                }
            }
            Report::Callers(report) => {
                callers.handle_report(now, machines, tasks, reads, mesh.is_alone(), report);
            }
        }
    }

    fn handle_time(&mut self, now: Now) {
        self.mesh
            .handle_time(now, &mut self.machines.tracker, &mut self.inputs.discovery);
        self.drain(now);
        let tracker = &mut self.machines.tracker;
        if tracker.poll_timeout().is_some_and(|due| due <= now) {
            self.mesh
                .report_acks(now, tracker, self.exchange.sends().receivers());
            tracker.handle_timeout(now);
            self.drain(now);
        }
        if self
            .callers
            .wait_reasons_due()
            .is_some_and(|due| due <= now)
        {
            self.callers
                .publish_wait_reasons(now, &mut self.machines.tracker, &self.tasks);
            self.callers
                .watch_guests(now, &mut self.machines, &self.tasks, &mut self.reads);
            self.reads
                .compare_unanswered(now, &self.machines, &self.tasks);
            self.drain(now);
        }
        if self.next_housekeeping <= now {
            self.next_housekeeping = now + HOUSEKEEPING;
            self.mesh.tidy(now);
            let tables = self.machines.tracker.times_full().into_iter();
            for ((table, times), counted) in tables.zip(&mut self.times_full) {
                self.context.metrics.add_table_full(table, times - *counted);
                *counted = times;
            }
            self.tasks.compact();
            self.tasks.expire_superseded(now);
            self.tasks.release_loose(now, &mut self.machines);
            self.exchange
                .end_isolations(now, &mut self.machines.tracker);
            self.context.compression.release_idle();
            dfnode_base::buffers::release_spare();
            let store = self.context.store.clone();
            let shrinks = self.context.settings.borrow().shrinks_to_floor();
            let idle_floor = self.context.settings.borrow().idle_floor();
            self.context.spawn(eviction::run(
                store,
                shrinks.then_some(idle_floor),
                HOUSEKEEPING,
            ));
            self.drain(now);
        }
        let heartbeat = &self.context.news.heartbeat;
        heartbeat.beat(now);
        heartbeat.set_multiplier(self.machines.tracker.multiplier(now));
        let is_busy = self.callers.is_busy() || self.exchange.sends().len() > 0;
        self.context.activity.set(now, is_busy);
    }

    fn deadline(&self) -> Now {
        let due = [
            self.mesh.poll_timeout(),
            self.machines.tracker.poll_timeout(),
            self.callers.wait_reasons_due(),
        ];
        let due = due
            .into_iter()
            .flatten()
            .fold(self.next_housekeeping, Ord::min);
        // A state machine that is always due must not make the loop spin.
        due.max(Clock::now() + MIN_SLEEP)
    }
}

//! The event loop that drives the gossip and tracker state machines.
//!
//! The loop owns both. It never waits for a disk, a source or a peer: such work runs in background tasks, which report
//! over one bounded channel. Blocks are hashed where they arrive, so the loop only moves handles to them.

mod access;
mod activity;
mod callers;
mod compat;
mod context;
mod exchange;
mod faults;
mod mesh;
mod outputs;
mod rate_limits;
mod reads;
mod removal;
mod report;
mod stats;
mod tasks;
mod views;

use std::collections::BTreeSet;
use std::time::Duration;

use dfnode_base::ambient::Clock;
use dfnode_gossip::{Gossip, Now};
use dfnode_store::{StoreEvent, StoredTask};
use dfnode_tracker::{LocalTracker, TaskId};
use dfnode_transport::discovery::{Discovery, Search};
use dfnode_transport::{Arrival, Incoming};
use tokio::select;
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::sleep_until;
use tracing::debug;

pub(crate) use activity::Activity;
pub(crate) use callers::DownloadJob;
pub(crate) use context::{DriverContext, Limits};
pub use faults::Fault;
pub(crate) use faults::Faults;
pub(crate) use mesh::generation::next as next_generation;
pub(crate) use mesh::joining::Joining;
pub(crate) use report::Report;
pub(crate) use stats::Stats;
pub(crate) use views::NodeInfo;

use self::access::Credential;
use self::exchange::sends::Sends;
use self::mesh::address_check::AddressChecks;
use self::mesh::links::Links;
use self::mesh::own_address::OwnAddress;
use self::mesh::peers::Peers;
use self::mesh::syncs::Syncs;
use self::mesh::twins::Rivals;
use self::reads::SourceReads;
use self::tasks::Tasks;
use crate::Warning;
use crate::checkup::{ClusterView, FormerMembers};
use crate::get::{PeerView, RemoveError, RemoveOutcome, RemoveRequest, Status, TaskView};
use crate::principal::Principal;

/// Capacity of the channel for callers' commands.
pub(crate) const COMMANDS_AHEAD: usize = 256;
/// Capacity of the channel for reports from background tasks.
pub(crate) const REPORTS_AHEAD: usize = 1024;
/// The file in the data folder that stores the generation.
pub(crate) const GENERATION_FILE: &str = "generation";
/// Interval of periodic cleanup, such as closing idle links.
const HOUSEKEEPING: Duration = Duration::from_secs(5);
/// Minimum sleep of the loop when no input arrives.
const MIN_SLEEP: Duration = Duration::from_millis(1);
/// Maximum number of inputs handled between two timer checks.
const BATCH: usize = 64;

/// A request from a local caller to the loop.
pub(crate) enum Command {
    /// Begin a download.
    Get(DownloadJob),
    /// Report the node's status.
    Status(oneshot::Sender<Status>),
    /// List the node's current problems.
    Warnings(oneshot::Sender<Vec<Warning>>),
    /// List all peers.
    Peers(oneshot::Sender<Vec<PeerView>>),
    /// List all tasks.
    Tasks(oneshot::Sender<Vec<TaskView>>),
    /// List up to this many recently used tasks that the principal may see.
    NewestTasks(Principal, usize, oneshot::Sender<Vec<TaskView>>),
    /// Describe the cluster for a checkup.
    ClusterView(oneshot::Sender<ClusterView>),
    /// Forget a task.
    Remove(
        Principal,
        RemoveRequest,
        oneshot::Sender<Result<RemoveOutcome, RemoveError>>,
    ),
}

/// The loop's input channels.
pub(crate) struct Inputs {
    pub(crate) commands: mpsc::Receiver<Command>,
    pub(crate) incoming: Incoming,
    pub(crate) reports: mpsc::Receiver<Report>,
    pub(crate) discovery: Discovery,
    pub(crate) stored: mpsc::UnboundedReceiver<StoreEvent>,
}

/// The loop's state.
pub(crate) struct Driver {
    context: DriverContext,
    gossip: Gossip,
    tracker: LocalTracker,
    links: Links,
    reads: SourceReads,
    sends: Sends,
    tasks: Tasks,
    former_members: FormerMembers,
    peers: Peers,
    joining: Joining,
    syncs: Syncs,
    own_address: OwnAddress,
    rivals: Rivals,
    address_checks: AddressChecks,
    private_tasks: BTreeSet<(TaskId, Credential)>,
    /// The tasks whose URL redirects to a host-local one.
    redirected_here: BTreeSet<TaskId>,
    /// Number of callers that download directly or wait for free space.
    directs: usize,
    next_housekeeping: Now,
    wait_reasons_published: Now,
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
    /// Creates a driver.
    pub(crate) fn new(
        context: DriverContext,
        gossip: Gossip,
        tracker: LocalTracker,
        now: Now,
        joining: Joining,
    ) -> Self {
        Self {
            own_address: OwnAddress::new(gossip.me()),
            context,
            gossip,
            tracker,
            links: Links::default(),
            reads: SourceReads::default(),
            sends: Sends::default(),
            tasks: Tasks::default(),
            former_members: FormerMembers::default(),
            peers: Peers::default(),
            joining,
            syncs: Syncs::default(),
            rivals: Rivals::default(),
            address_checks: AddressChecks::default(),
            private_tasks: BTreeSet::new(),
            redirected_here: BTreeSet::new(),
            directs: 0,
            next_housekeeping: now + HOUSEKEEPING,
            wait_reasons_published: now,
        }
    }

    /// Runs until the node stops. On `leave` it notifies its peers first; on `stop` it returns immediately.
    pub(crate) async fn run(mut self, mut inputs: Inputs, stored: Vec<StoredTask>) {
        let now = Clock::now();
        for task in stored {
            self.restore(now, task);
        }
        self.watch_for_twins();
        self.check_ready(now);
        self.drain(now);
        let (leave, stop) = (self.context.leave.clone(), self.context.stop.clone());
        loop {
            let deadline = self.deadline();
            select! {
                biased;
                () = stop.cancelled() => return,
                () = leave.cancelled() => break,
                input = next(&mut inputs) => {
                    let Some(input) = input else { break };
                    self.handle(Clock::now(), input, &mut inputs.discovery);
                    for _ in 1..BATCH {
                        let Some(input) = waiting(&mut inputs) else { break };
                        self.handle(Clock::now(), input, &mut inputs.discovery);
                    }
                }
                () = sleep_until(Clock::instant(deadline)) => {}
            }
            let now = Clock::now();
            self.joining.wait_for_names(now, &inputs.discovery);
            self.handle_time(now);
            self.check_rival();
            inputs.discovery.set_alone(self.is_alone());
        }
        let now = Clock::now();
        self.remember_members();
        self.gossip.leave(now);
        self.drain(now);
    }

    fn handle(&mut self, now: Now, input: Input, discovery: &mut Discovery) {
        match input {
            Input::Command(command) => self.handle_command(now, command, discovery),
            Input::Arrival(arrival) => self.handle_arrival(now, arrival),
            Input::Report(Report::Joined { candidate, link }) => {
                self.handle_joined(discovery, candidate, link);
            }
            Input::Report(report) => {
                if let Report::SyncEnded { peer, .. } = &report {
                    self.check_joined(discovery, peer);
                }
                self.handle_report(now, report);
            }
            Input::Search(Search::Dial(candidate)) => {
                self.handle_candidate(discovery, candidate);
            }
            Input::Search(Search::Ping(addrs)) => self.ping(addrs),
            Input::Store(event) => self.handle_store_event(now, event),
        }
        self.drain(now);
    }

    fn handle_command(&mut self, now: Now, command: Command, discovery: &Discovery) {
        // The caller may have stopped waiting for the reply.
        match command {
            Command::Get(job) => self.handle_get(now, job),
            Command::Status(reply) => drop(reply.send(self.status(now))),
            Command::Warnings(reply) => {
                let mut warnings = self.join_warnings(discovery);
                warnings.extend(self.own_address.warning());
                drop(reply.send(warnings));
            }
            Command::Peers(reply) => drop(reply.send(self.peer_views(now))),
            Command::Tasks(reply) => drop(reply.send(self.task_views())),
            Command::NewestTasks(who, count, reply) => {
                drop(reply.send(self.newest_task_views(who, count)));
            }
            Command::ClusterView(reply) => drop(reply.send(self.cluster_view())),
            Command::Remove(who, request, reply) => {
                self.handle_remove(now, who, &request, reply);
            }
        }
    }

    fn handle_time(&mut self, now: Now) {
        if self.gossip.poll_timeout().is_some_and(|due| due <= now) {
            self.gossip.handle_timeout(now);
            self.drain(now);
        }
        if self.tracker.poll_timeout().is_some_and(|due| due <= now) {
            self.report_acks(now);
            self.tracker.handle_timeout(now);
            self.drain(now);
            if let Some(still) = self.tracker.poll_timeout().filter(|due| *due <= now) {
                tracing::trace!(
                    late_us = (now - still).as_micros(),
                    "the tracker is due again at once"
                );
            }
        }
        if self.joining.give_up_at.is_some_and(|at| at <= now) {
            debug!("nobody answered; serving alone");
            self.check_ready(now);
            self.drain(now);
        }
        if self.wait_reasons_due().is_some_and(|due| due <= now) {
            self.publish_wait_reasons(now);
        }
        if self.next_housekeeping <= now {
            self.next_housekeeping = now + HOUSEKEEPING;
            self.close_idle_links(now);
            self.remember_members();
            self.check_shared_address(now);
            self.end_isolations(now);
            self.context.compression.release_idle();
            dfnode_base::buffers::release_spare();
            let store = self.context.store.clone();
            self.context.spawn(async move {
                // Large files take long to remove.
                drop(spawn_blocking(move || store.evict_idle()).await);
            });
            self.drain(now);
        }
        let is_busy = self.tasks.callers() + self.directs > 0 || self.sends.len() > 0;
        self.context.activity.set(now, is_busy);
    }

    fn deadline(&self) -> Now {
        let due = [
            self.gossip.poll_timeout(),
            self.tracker.poll_timeout(),
            self.joining.give_up_at,
            self.wait_reasons_due(),
        ]
        .into_iter()
        .flatten()
        .fold(self.next_housekeeping, Ord::min);
        // A state machine that is always due must not make the loop spin.
        due.max(Clock::now() + MIN_SLEEP)
    }
}

/// Waits for the next input. Commands from local callers have priority.
async fn next(inputs: &mut Inputs) -> Option<Input> {
    if let Ok(command) = inputs.commands.try_recv() {
        return Some(Input::Command(command));
    }
    select! {
        command = inputs.commands.recv() => command.map(Input::Command),
        arrival = inputs.incoming.recv() => arrival.map(Input::Arrival),
        report = inputs.reports.recv() => report.map(Input::Report),
        search = inputs.discovery.next() => Some(Input::Search(search)),
        Some(event) = inputs.stored.recv() => Some(Input::Store(event)),
    }
}

/// Returns the next input if one is ready.
fn waiting(inputs: &mut Inputs) -> Option<Input> {
    use futures::FutureExt as _;
    next(inputs).now_or_never().flatten()
}

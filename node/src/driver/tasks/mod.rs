//! The tasks that this node holds or wants: their versions, files and completion.

mod block_origins;
mod compact;
mod completion;
mod delta_bases;
mod earlier_versions;
mod early_blocks;
mod entry;
mod failures;
mod file_import;
mod files;
mod from_pack;
mod memory_streaming;
mod old_delta_bases;
mod pieces;
mod removal;
mod state;
mod views;

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::num::NonZeroU64;
use std::sync::Arc;

use dfnode_api::access::CallerId;
use dfnode_api::get::Fetch;
use dfnode_api::names::TaskUrl;
use dfnode_api::wanted_range::takes_stream;
pub(super) use dfnode_api::wanted_range::{part_of, same_kind, wanted};
use dfnode_base::ambient::unix_millis;
use dfnode_base::limits::{ByteRate, Limiter};
use dfnode_gossip::Now;
use dfnode_store::{Progress, ReserveError};
use dfnode_tracker::compact::CompactMap;
use dfnode_tracker::{BlockIndex, Digest, LocalTracker, Meta, TaskId, Tracker as _, VersionId};
use tokio::sync::watch;

use self::delta_bases::LatestHubTasks;
pub(crate) use self::earlier_versions::previous_id;
pub(super) use self::early_blocks::EarlyBlocks;
use self::entry::{Entry, FileState};
pub(super) use self::files::{ArrivedBlock, VersionChange};
use self::old_delta_bases::Superseded;
pub(super) use self::state::{ReadableVersion, TaskState};
use super::context::StateMachines;

type Context = super::context::Context<Report>;

/// Idle entries are compacted whenever this many were opened.
const COMPACTION_PERIOD: usize = 256;
/// Minimum interval between uses reported to the store. Each one adds a record to its index.
const USE_NOTED_EVERY_MS: u64 = 10_000;

/// An event or result from a background task.
pub(super) enum Report {
    /// A reservation in the store ended.
    Reserved {
        task: TaskId,
        meta: Meta,
        file: Result<ReservedFile, ReserveError>,
    },
    /// The whole file was hashed.
    Checked {
        task: TaskId,
        version: VersionId,
        found: Result<Vec<Digest>, String>,
    },
    /// The reader of a window has moved on, or waits.
    CursorMoved,
    /// The store found a block damaged.
    Damaged { task: TaskId, block: BlockIndex },
}

/// An open file for which the store has reserved space.
pub(super) struct ReservedFile {
    file: Arc<File>,
    written: watch::Receiver<Progress>,
}

/// Every task that this node holds or wants.
pub(super) struct Tasks {
    context: Context,
    entries: CompactMap<Entry>,
    stopped: VecDeque<TaskId>,
    matched: VecDeque<TaskId>,
    /// The blocks from the source of the tasks that wait for a reservation.
    early: BTreeMap<TaskId, EarlyBlocks>,
    /// Those of the tasks that have just got a window instead.
    refused: VecDeque<(TaskId, EarlyBlocks)>,
    /// The superseded versions, by the task that each belonged to.
    superseded: BTreeMap<TaskId, Superseded>,
    hub_files: LatestHubTasks,
}

impl Tasks {
    pub(super) fn new(context: Context) -> Self {
        let reports = context.clone();
        context.spawn(async move {
            loop {
                reports.windows.moved().await;
                reports.report(Report::CursorMoved).await;
            }
        });
        Self {
            entries: CompactMap::new(context.clone()),
            context,
            stopped: VecDeque::new(),
            matched: VecDeque::new(),
            early: BTreeMap::new(),
            refused: VecDeque::new(),
            superseded: BTreeMap::new(),
            hub_files: LatestHubTasks::default(),
        }
    }

    /// The next task that has failed or was removed, and whose reads must stop.
    pub(super) fn poll_stopped(&mut self) -> Option<TaskId> {
        self.stopped.pop_front()
    }

    pub(super) fn handle_report(&mut self, now: Now, machines: &mut StateMachines, report: Report) {
        match report {
            Report::Reserved { task, meta, file } => {
                self.handle_reserved(now, machines, task, &meta, file);
            }
            Report::Checked {
                task,
                version,
                found,
            } => self.handle_checked(now, machines, task, version, found),
            Report::CursorMoved => {
                self.context
                    .windows
                    .follow_cursors(now, &mut machines.tracker);
            }
            Report::Damaged { task, block } => {
                self.handle_damaged(now, &mut machines.tracker, task, block);
            }
        }
    }

    /// Adds a caller's request, and makes sure that the file has space for it. Returns the task's state.
    pub(super) fn enter(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        caller: CallerId,
        request: Arc<Fetch>,
    ) -> watch::Receiver<TaskState> {
        let (task, store) = (caller.task, self.context.store.clone());
        let entry = self.entry(task);
        let uid = machines.access.applicant(caller).map(|it| it.uid);
        if entry.url.note_request(&request, uid) {
            store.update_about(task, |about| about.url = entry.url.for_store());
        }
        if let Some(content) = &request.content {
            entry.named.get_or_insert_with(|| content.digest.clone());
        }
        if request.is_background() {
            store.make_regular(task);
        }
        let needs_no_room = takes_stream(&request) && store.is_unreserved(task);
        entry.requests.insert(caller.number, request);
        entry.in_use.get_or_insert_with(|| store.pin(task));
        if entry.file == FileState::Ready && store.is_part(task) && !needs_no_room {
            // The reservation covers only the ranges of earlier callers.
            entry.file = FileState::Absent;
        }
        let state = entry.state.subscribe();
        self.adjust_limit(task);
        self.report_priority(now, &mut machines.tracker, task);
        self.choose_base(now, machines, task);
        self.ensure_file(now, machines, task);
        self.recall_earlier(now, &mut machines.tracker, task);
        state
    }

    /// Like [`Self::enter`], for a copy from peers.
    pub(super) fn enter_replica(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        caller: CallerId,
        request: Arc<Fetch>,
    ) -> watch::Receiver<TaskState> {
        let entry = self.entry(caller.task);
        entry.is_hearsay |= entry.url.for_node().is_none();
        self.enter(now, machines, caller, request)
    }

    /// Removes a caller's request. After the last one, the task may be evicted.
    pub(super) fn leave(&mut self, now: Now, machines: &mut StateMachines, caller: CallerId) {
        let task = caller.task;
        let Some(entry) = self.entries.get_mut(&task) else {
            return machines.tracker.set_background(now, &task, false);
        };
        entry.requests.remove(&caller.number);
        if entry.requests.is_empty() {
            // An emptied map keeps its allocation for eleven entries, and most tasks have no callers.
            entry.requests = BTreeMap::new();
            entry.last_used_unix_ms = unix_millis();
            entry.use_noted_unix_ms = entry.last_used_unix_ms;
            self.context.removals.note_caller(task);
            self.context.store.touch(task);
            let is_stored = self.context.store.progress(task).is_some();
            entry.in_use = None;
            entry.close_file();
            if entry.close_window() {
                machines.tracker.close_window(now, &task);
            }
            machines.access.trim(task, entry.meta.as_ref());
            if !is_stored {
                self.entries.remove(&task);
                machines.access.forget(task);
            }
            machines.tracker.service_down(now, &task);
        }
        self.choose_base(now, machines, task);
        self.adjust_limit(task);
        self.report_priority(now, &mut machines.tracker, task);
    }

    /// Tells the tracker whether the task has callers, and all of them are background.
    fn report_priority(&self, now: Now, tracker: &mut LocalTracker, task: TaskId) {
        let is_background = self.entries.get(&task).is_some_and(|entry| {
            !entry.requests.is_empty() && entry.requests.values().all(|it| it.is_background())
        });
        tracker.set_background(now, &task, is_background);
    }

    fn entry(&mut self, task: TaskId) -> &mut Entry {
        if self.entries.is_sweep_due(COMPACTION_PERIOD) {
            self.compact();
        }
        let new = || Entry::new(TaskUrl::default(), self.context.limits.task.rate());
        self.entries.get_or_insert_with(task, new)
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn contains(&self, task: TaskId) -> bool {
        self.entries.contains_key(&task)
    }

    /// The task's version, if it is known.
    pub(super) fn meta(&self, task: TaskId) -> Option<&Meta> {
        self.entries.get(&task)?.meta.as_ref()
    }

    /// Whether the task waits for the store to reserve space.
    pub(super) fn is_reserving(&self, task: TaskId) -> bool {
        self.entries
            .get(&task)
            .is_some_and(|entry| entry.file == FileState::Reserving)
    }

    /// A task's download rate limiter.
    pub(super) fn limiter(&self, task: &TaskId) -> Limiter {
        self.entries
            .get(task)
            .map_or_else(Limiter::unlimited, |entry| entry.limiter.clone())
    }

    /// Applies a changed default rate limit to all tasks.
    pub(super) fn adjust_limits(&self) {
        for task in self.entries.open_keys() {
            self.adjust_limit(task);
        }
    }

    /// Sets a task's rate limit to the highest among its callers, so that one caller cannot slow down the others.
    fn adjust_limit(&self, task: TaskId) {
        let Some(entry) = self.entries.get(&task) else {
            return;
        };
        let (default, mut limit) = (self.context.limits.task.rate(), None);
        for request in entry.requests.values() {
            let own = request.local_limit.and_then(NonZeroU64::new);
            let Some(own) = own.map(ByteRate::per_sec).or(default) else {
                return entry.limiter.set(None);
            };
            limit = limit.max(Some(own));
        }
        entry.limiter.set(limit.or(default));
    }

    /// Tells the tracker the lower of the task's and the host's limit, and whether either is delaying bytes, so that
    /// other hosts do not wait for a limited reader. The same goes for a slow disk.
    pub(super) fn report_limit(&self, now: Now, tracker: &mut LocalTracker, task: &TaskId) {
        let of_task = self.limiter(task);
        let both = [&of_task, &self.context.limits.download];
        let rate = both.into_iter().filter_map(Limiter::rate).min();
        let is_reached = both.into_iter().any(Limiter::is_exhausted);
        tracker.set_limit(now, task, rate.map(ByteRate::get), is_reached);
        tracker.set_disk_limit(now, task, self.context.store.disk_limit());
    }

    /// Adds to the bytes that compression saved for the task.
    pub(super) fn count_saved(&mut self, task: &TaskId, bytes: u64) {
        if let Some(entry) = self.entries.get_mut(task) {
            entry.compression_saved += bytes;
        }
    }

    /// Like [`Self::count_saved`], for bytes from a peer, of which the task's callers are told.
    pub(super) fn count_saved_receiving(&mut self, task: &TaskId, bytes: u64) {
        self.context.stats.saved_receiving.add(bytes);
        self.count_saved(task, bytes);
        if let Some(entry) = self.entries.get(task) {
            entry.state.send_if_modified(|state| {
                state.saved += bytes;
                false
            });
        }
    }

    /// Counts bytes of a source's block that a parent cluster has supplied.
    pub(super) fn count_from_parent(&mut self, task: &TaskId, bytes: u64) {
        self.context.news.from_parent.add(bytes);
        if let Some(entry) = self.entries.get_mut(task) {
            entry.state.send_if_modified(|state| {
                state.from_parent += bytes;
                false
            });
        }
    }

    /// Counts an upload as a use of the task.
    pub(super) fn note_upload(&mut self, task: TaskId) {
        let Some(entry) = self.entries.get_mut(&task) else {
            return;
        };
        let now = unix_millis();
        entry.last_used_unix_ms = now;
        if now.abs_diff(entry.use_noted_unix_ms) >= USE_NOTED_EVERY_MS {
            entry.use_noted_unix_ms = now;
            self.context.store.touch(task);
        }
    }
}

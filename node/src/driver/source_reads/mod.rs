//! Reads the source for the tracker's leases, and asks it about callers. Each request runs in a background task.
//!
//! [`Access`] says whose request a read uses, and the source's response authorizes that caller.

mod block_splitter;
mod extent_reader;
mod header_stalls;
mod latest_answers;
mod limiter;
mod memory_window_feed;
mod possession_challenge;
mod race_reads;
mod requests;
mod validation;

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use dfnode_api::access::{Access, CallerId, Rejection, SeparationReason, is_denial};
use dfnode_api::get::{Claim, Fetch};
use dfnode_base::limits::{ByteRate, Limiter};
use dfnode_gossip::Now;
use dfnode_tracker::{Extent, Lease, LocalTracker, ReadPlan, SourceFailure, SourceHead, TaskId};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::{debug, info, warn};

use self::extent_reader::ExtentReader;
use self::header_stalls::UnansweredRead;
use self::limiter::ReadLimiter;
pub(super) use self::requests::Report;
use self::requests::{Context, CutBlock, ExtentDisplay, ReadEnd, ReadKey};
use self::validation::SharedCheck;
pub(super) use self::validation::ask;
use super::context::StateMachines;
use super::tasks::{ArrivedBlock, Tasks, part_of};
use crate::host_local_urls;
use crate::traces::ByteRoute;

/// From this number of reads on, the tracker saves signatures.
const MANY_READS: usize = 64;

/// The reads under way, and on whose behalf each runs.
pub(super) struct SourceReads {
    context: Context,
    running: BTreeMap<ReadKey, RunningRead>,
    /// The reads that go on without a lease, at most one for each window.
    feeding: BTreeMap<ReadKey, RunningRead>,
    /// The leases that wait for their task's reservation.
    deferred: BTreeMap<ReadKey, Lease>,
    /// Recent authorization requests, until a validation lease takes them.
    checks: BTreeMap<CallerId, SharedCheck>,
    /// Stops the request for samples that runs for a caller when this is dropped.
    sampling: BTreeMap<CallerId, DropGuard>,
    intake: Arc<ReadLimiter>,
    /// The reads that yield to the foreground, and their rates.
    paced: Vec<((TaskId, u64), u64)>,
    /// Whether the cluster had other members at the last lease.
    pub(super) has_peers: bool,
}

struct RunningRead {
    /// Stops the read when this is dropped.
    _stop: DropGuard,
    caller: CallerId,
    extent: Extent,
    /// Its request was sent at this time or later.
    asked: Instant,
    /// The blocks that it has yet to bring, once they are known.
    rest: Option<Range<u32>>,
    /// The offset up to which the read may request parts ahead.
    read_ahead_limit: Arc<AtomicU64>,
    /// The bytes from a parent cluster that are in no block yet.
    from_parent: Arc<AtomicU64>,
    /// Has a rate while the read yields.
    pace: Limiter,
    /// Set if the request has headers of the caller's choice and the source has yet to respond.
    unanswered: Option<UnansweredRead>,
    /// Whether the read only races slow peers.
    is_race: bool,
    /// Whether it reads a pack, whose reader counts the source's bytes.
    is_pack: bool,
}

/// What the callers of a task should hear about its source.
pub(super) enum SourceStatus {
    /// It is sending.
    Sending(TaskId),
    /// A request has failed.
    Failed(TaskId, SourceFailure),
}

impl SourceReads {
    pub(super) fn new(context: Context) -> Self {
        Self {
            context,
            running: BTreeMap::new(),
            feeding: BTreeMap::new(),
            deferred: BTreeMap::new(),
            checks: BTreeMap::new(),
            sampling: BTreeMap::new(),
            intake: Arc::new(ReadLimiter::new()),
            paced: Vec::new(),
            has_peers: false,
        }
    }

    /// Starts reading a lease's extent on behalf of an eligible local caller.
    pub(super) fn start(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        tasks: &Tasks,
        task: TaskId,
        lease: Lease,
    ) {
        let StateMachines { tracker, access } = machines;
        let key = ReadKey {
            task,
            lease: lease.id,
        };
        if matches!(&lease.extent, Extent::Blocks { meta, .. } | Extent::Validate { meta } if meta.has_no_source())
        {
            return tracker.handle_source_end(now, &task, lease.id, Err(SourceFailure::Changed));
        }
        let reader = access.reader_for(task, tasks.meta(task), Some(lease.id));
        let Some((caller, applicant)) = reader else {
            if !access.has_refused_caller(task) {
                return tracker.stop_reading(now, &task);
            }
            let nobody = SourceFailure::Refused { status: 403 };
            return tracker.handle_source_end(now, &task, lease.id, Err(nobody));
        };
        // This version has no validator, and was read with the credential that all callers of its private task share.
        if matches!(&lease.extent, Extent::Validate { meta } if meta.single)
            && access.owner(task).is_some()
        {
            return tracker.handle_source_end(now, &task, lease.id, Ok(None));
        }
        let request = &applicant.request;
        debug!(task = %task.short(), lease = lease.id, extent = ?ExtentDisplay(&lease.extent), "reading the source");
        self.context
            .traces
            .note(now, task, ByteRoute::Source(lease.id), 0);
        self.context.stats.source_reads.add(1);
        let paced = self
            .paced
            .iter()
            .find(|(read, _)| *read == (task, lease.id));
        let pace = Limiter::of(paced.and_then(|(_, rate)| rate_of(*rate)));
        let limits = vec![
            pace.clone(),
            self.context.limits.download.clone(),
            tasks.limiter(&task),
        ];
        let extent = lease.extent.clone();
        let is_race = tracker.is_race(&task, lease.id);
        let unanswered =
            (!request.headers.is_empty() && !is_race).then_some(UnansweredRead::Since(now));
        let check = self.take_shared_check(now, access, caller, &extent);
        let is_for_other_hosts =
            request.content.is_none() && host_local_urls::strip_host_marker(&request.tag).is_none();
        let (part, is_pack) = (part_of(request), request.pack().is_some());
        let first = request.claim().and_then(|it| it.response_for(lease.id));
        let claim = request.claim().filter(|_| first.is_some());
        let read_ahead_limit = Arc::new(AtomicU64::new(tracker.read_ahead_limit(&task, lease.id)));
        let is_authorized = matches!(&extent, Extent::Validate { meta } if access.outlasts_silence(now, caller, meta.version));
        let from_parent = Arc::<AtomicU64>::default();
        let mut request = request
            .for_source(self.extent_for(task, request, lease.extent), limits)
            .with_authorization(is_authorized)
            .with_race(is_race)
            .with_first_response(first)
            .with_download(*task.as_bytes())
            .with_parents(self.context.parents.as_ref(), || {
                request.at_location().may_cross()
            })
            .with_parent_count(Arc::clone(&from_parent))
            .with_read_ahead_limit(Arc::clone(&read_ahead_limit));
        if extent == Extent::Probe && !is_race {
            let last_byte = part.and_then(|part| request.limit_probe(part));
            tracker.limit_probe(now, &task, key.lease, last_byte);
            if part.is_none_or(|part| part == (0, None)) {
                request.open_probe(!self.has_peers);
            }
        }
        let (context, intake) = (self.context.clone(), Arc::clone(&self.intake));
        let stop = CancellationToken::new();
        let running = RunningRead {
            _stop: stop.clone().drop_guard(),
            caller,
            asked: claim.map_or_else(Instant::now, Claim::began),
            rest: match &extent {
                Extent::Blocks { run, .. } => Some(run.clone()),
                Extent::Probe | Extent::Validate { .. } => None,
            },
            extent,
            read_ahead_limit,
            from_parent,
            pace,
            unanswered,
            is_race,
            is_pack,
        };
        // This cancels an earlier read with the same key.
        self.running.insert(key, running);
        self.context.spawn(async move {
            let mut reading = ExtentReader::new(&context, key, is_for_other_hosts, &intake);
            let end = stop.run_until_cancelled(reading.run(request, check)).await;
            reading.keep_begun().await;
            if let Some(end) = end {
                if end.is_err() {
                    reading.report_bytes().await;
                }
                context.report(Report::End { key, end }).await;
            }
        });
    }

    /// Holds background reads to the rates that the tracker gives them, and releases all others.
    pub(super) fn pace(&mut self, now: Now, tracker: &LocalTracker) {
        let limits = tracker.read_limits(now);
        if limits == self.paced {
            return;
        }
        let released = self.paced.iter().map(|(read, _)| (*read, None));
        let limited = limits.iter().map(|(read, rate)| (*read, rate_of(*rate)));
        for ((task, lease), rate) in released.chain(limited).collect::<BTreeMap<_, _>>() {
            if let Some(running) = self.running.get(&ReadKey { task, lease }) {
                running.pace.set(rate);
            }
        }
        self.paced = limits;
    }

    /// Whether a validation of a held public file has used headers that a user chose. Another response may then be a
    /// filter's page, or that user's own view. A job's caller is the one who may replace the file.
    fn risks_held_version(&self, access: &Access, caller: CallerId, extent: &Extent) -> bool {
        let has_own_headers = |request: &Fetch| {
            !request.headers.is_empty() && !request.is_background() && !request.is_for_proxy()
        };
        matches!(extent, Extent::Validate { meta } if meta.public)
            && access
                .applicant(caller)
                .is_some_and(|it| it.credential.is_some() && has_own_headers(&it.request))
            && self.context.store.is_held(caller.task)
    }

    /// Cancels a read. Its queued reports are ignored.
    pub(super) fn stop(&mut self, task: TaskId, lease: u64) {
        self.running.remove(&ReadKey { task, lease });
        self.deferred.remove(&ReadKey { task, lease });
    }

    /// Stops every read of a task.
    pub(super) fn stop_all(&mut self, task: TaskId) {
        self.running.retain(|key, _| key.task != task);
        self.deferred.retain(|key, _| key.task != task);
    }

    /// Asks `Access` to decide about the pending callers of a task, if the task's version is known.
    pub(super) fn review_callers(
        &self,
        now: Now,
        machines: &mut StateMachines,
        tasks: &Tasks,
        task: TaskId,
    ) {
        if let Some(meta) = tasks.meta(task) {
            self.recall_refusals(now, machines, tasks, task);
            let is_read = |caller| {
                self.running
                    .values()
                    .any(|read| read.caller == caller && !read.is_race)
            };
            machines
                .access
                .review(now, task, meta, tasks.has_matched(task), is_read);
        }
    }

    pub(super) fn handle_report(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        tasks: &mut Tasks,
        report: Report,
    ) -> Option<SourceStatus> {
        if let Report::Bytes { key, .. } = &report
            && self.feeding.contains_key(key)
        {
            return Some(SourceStatus::Sending(key.task));
        }
        let report = self.handle_feed_report(tasks, report)?;
        match self.handle_race_report(now, &mut machines.tracker, report)? {
            Report::Head { key, head, plan } => {
                self.running.get_mut(&key)?.unanswered = None;
                self.note_head(now, machines, tasks, key, &head);
                self.handle_head(now, machines, tasks, key, head, plan);
            }
            Report::Validated { key, is_public } => {
                self.note_validated(now, machines, tasks, key, is_public);
            }
            Report::Given { caller, content } => {
                self.note_content(now, machines, tasks, caller, content);
            }
            Report::Bytes { key, bytes } => {
                let running = self.running.get_mut(&key)?;
                running.unanswered = None;
                if running.pace.is_exhausted() {
                    self.context.stats.background_waits.add(1);
                }
                machines
                    .tracker
                    .handle_source_bytes(now, &key.task, key.lease, bytes);
                tasks.report_limit(now, &mut machines.tracker, &key.task);
                return Some(SourceStatus::Sending(key.task));
            }
            Report::Unchanged {
                key,
                freshness,
                asked,
            } => {
                let freshness = self.freshness_of(&machines.access, tasks, key, freshness)?;
                let asked = asked.unwrap_or(now);
                machines
                    .tracker
                    .handle_earlier_reply(now, &key.task, key.lease, freshness, asked);
            }
            Report::IsLocal { key } => {
                let caller = self.running.get(&key)?.caller;
                if machines.access.applicant(caller).is_some() {
                    info!(url = %tasks.url(key.task), task = %key.task.short(), "the source redirects to a host-local URL; the file is not shared with other hosts");
                    self.context.stats.unshared.add(1);
                }
                machines.access.move_to_this_host(caller);
                self.restart(now, machines, tasks, key);
            }
            Report::Varies { key, goes_on } => {
                let caller = self.running.get(&key)?.caller;
                if machines.access.handle_varies(caller, tasks.meta(key.task)) {
                    // The read may have been cancelled.
                    let _ = goes_on.send(());
                } else {
                    self.restart(now, machines, tasks, key);
                }
            }
            Report::Block { key, cut } => {
                self.handle_block(now, machines, tasks, key, cut);
                let limit = machines.tracker.read_ahead_limit(&key.task, key.lease);
                let running = self.running.get(&key)?;
                running.read_ahead_limit.store(limit, Ordering::Relaxed);
            }
            Report::Resumes { key, failure } => {
                return Some(SourceStatus::Failed(key.task, failure));
            }
            Report::PlainRequestAnswered { key } => {
                if self.running.get(&key)?.unanswered.is_some() {
                    self.restart(now, machines, tasks, key);
                }
            }
            Report::End { key, end } => {
                let running = self.running.remove(&key)?;
                let notice = self.handle_end(now, machines, tasks, key, running, end);
                self.review_callers(now, machines, tasks, key.task);
                return notice;
            }
            Report::AuthorityResponds(caller) => {
                if tasks.meta(caller.task).is_none() {
                    machines.access.separate(caller, SeparationReason::Slow);
                }
            }
            Report::Answer {
                caller,
                version,
                answer,
            } => {
                self.recall_refusals(now, machines, tasks, caller.task);
                machines.access.handle_answer(
                    now,
                    caller,
                    (version, answer),
                    tasks.meta(caller.task),
                    tasks.has_matched(caller.task),
                );
                self.review_callers(now, machines, tasks, caller.task);
            }
        }
        None
    }

    /// Restarts a read on behalf of another caller, if any.
    fn restart(&mut self, now: Now, machines: &mut StateMachines, tasks: &Tasks, key: ReadKey) {
        if let Some(RunningRead { extent, .. }) = self.running.remove(&key) {
            self.start(
                now,
                machines,
                tasks,
                key.task,
                Lease {
                    id: key.lease,
                    extent,
                },
            );
        }
    }

    /// Passes a response head to the tracker, and replies with the blocks to read.
    fn handle_head(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        tasks: &Tasks,
        key: ReadKey,
        mut head: SourceHead,
        plan: oneshot::Sender<Option<ReadPlan>>,
    ) {
        let Some(running) = self.running.get_mut(&key) else {
            return;
        };
        let caller = running.caller;
        head.public &= machines.access.may_publish(caller);
        let wanted = machines
            .tracker
            .handle_source_head(now, &key.task, key.lease, &head);
        running.rest = wanted.as_ref().map(|wanted| wanted.run.clone());
        if let Some(wanted) = &wanted {
            machines.access.authorize(now, caller, wanted.meta.version);
            self.review_callers(now, machines, tasks, key.task);
        }
        // The read may have been cancelled.
        let _ = plan.send(wanted);
    }

    /// Passes a hashed block to the tracker for verification.
    fn handle_block(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        tasks: &mut Tasks,
        key: ReadKey,
        cut: CutBlock,
    ) {
        let Some(running) = self.running.get_mut(&key) else {
            return;
        };
        if let Extent::Blocks { run, .. } = &mut running.extent {
            // A retry on behalf of another caller resumes after this block.
            run.start = run.start.max(cut.block.0.saturating_add(1)).min(run.end);
        }
        if let Some(rest) = &mut running.rest {
            rest.start = cut.block.0.saturating_add(1);
        }
        let (flow, length) = (ByteRoute::Source(key.lease), cut.bytes.len() as u64);
        if !running.is_pack {
            self.context.stats.from_source.add(length);
        }
        let from_parent = running.from_parent.load(Ordering::Relaxed).min(length);
        running
            .from_parent
            .fetch_sub(from_parent, Ordering::Relaxed);
        tasks.count_from_parent(&key.task, from_parent);
        self.context.traces.note(now, key.task, flow, length);
        let CutBlock {
            block,
            digest,
            bytes,
            permit,
        } = cut;
        machines
            .tracker
            .set_many_reads(self.running.len() >= MANY_READS);
        let verdict = machines
            .tracker
            .handle_source_block(now, &key.task, key.lease, block, digest);
        let arrived = ArrivedBlock {
            task: key.task,
            block,
            digest,
            sender: None,
            bytes,
        };
        tasks.store_block(now, &mut machines.tracker, verdict, arrived);
        drop(permit);
    }

    /// A read ended by itself.
    fn handle_end(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        tasks: &Tasks,
        ReadKey { task, lease }: ReadKey,
        RunningRead { caller, extent, .. }: RunningRead,
        end: ReadEnd,
    ) -> Option<SourceStatus> {
        let StateMachines { tracker, access } = machines;
        self.context
            .traces
            .note_end(now, task, lease, end.as_ref().err());
        let Err(failure) = end.clone() else {
            debug!(task = %task.short(), lease, "a read of the source ended");
            if let Extent::Validate { meta } = &extent {
                access.authorize(now, caller, meta.version);
            }
            tracker.handle_source_end(now, &task, lease, end);
            return None;
        };
        // Warn only of failures that are retried. Any other appears in the log line of the failed download.
        if matches!(
            failure,
            SourceFailure::Transient { .. } | SourceFailure::Busy { .. }
        ) {
            warn!(url = %tasks.url(task), error = failure.to_string(), task = %task.short(), "a read of the source failed");
        } else {
            debug!(task = %task.short(), lease, %failure, "a read of the source failed");
        }
        if failure == SourceFailure::Changed
            && self.risks_held_version(access, caller, &extent)
            && !access.handle_varies(caller, tasks.meta(task))
        {
            self.start(now, machines, tasks, task, Lease { id: lease, extent });
            return None;
        }
        if is_denial(&failure)
            && access.may_publish(caller)
            && let Some(unpacker) = self.context.news.unpacker.get()
        {
            self.context.spawn(unpacker.withdraw(task));
        }
        self.note_failure(access, caller, &extent, &failure);
        access.handle_read_failure(caller, &failure);
        if matches!(&extent, Extent::Validate { meta } if meta.single)
            && failure == SourceFailure::Changed
        {
            access.move_by_secrets(caller, tasks.meta(task));
        }
        // A failed validation is not retried; the cached version is used.
        let is_told = !matches!(extent, Extent::Validate { .. });
        let is_refused = matches!(failure, SourceFailure::Refused { .. });
        let next = access.reader_of(task, tasks.meta(task));
        if next.is_some_and(|(_, it)| is_refused || failure.is_over_quota() && !it.is_over_quota) {
            if is_refused && matches!(extent, Extent::Validate { .. }) {
                // The next caller's answer would admit this one too.
                access.dismiss(caller, Rejection::Failed(failure.clone().into()));
            }
            // A refusal or a quota applies to one caller only, so retry the lease on behalf of the next.
            self.start(now, machines, tasks, task, Lease { id: lease, extent });
        } else {
            tracker.handle_source_end(now, &task, lease, end);
        }
        is_told.then_some(SourceStatus::Failed(task, failure))
    }
}

fn rate_of(bytes_per_sec: u64) -> Option<ByteRate> {
    NonZeroU64::new(bytes_per_sec).map(ByteRate::per_sec)
}

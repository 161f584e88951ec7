//! Starts and stops source reads, and passes their results to the tracker. Each read runs in a background task.

pub(super) mod cutter;
pub(super) mod reading;

use std::collections::BTreeMap;

use bytes::Bytes;
use dfnode_base::limits::Limiter;
use dfnode_gossip::Now;
use dfnode_source::SourceRequest;
use dfnode_tracker::{
    BlockDigest, BlockIndex, Extent, Freshness, Lease, ReadPlan, SourceFailure, SourceHead, TaskId,
};
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::{debug, info};

use self::reading::Reading;
use super::{Driver, Report};
use crate::get::GetRequest;
use crate::here;

/// Identifies a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ReadKey {
    pub(super) task: TaskId,
    pub(super) lease: u64,
}

/// A hashed block from the source.
pub(crate) struct CutBlock {
    pub(super) block: BlockIndex,
    pub(super) digest: BlockDigest,
    pub(super) bytes: Bytes,
    pub(super) room: OwnedSemaphorePermit,
}

/// How a read ended: the length of a stream that ended, or why it failed.
pub(crate) type ReadEnd = Result<Option<u64>, SourceFailure>;

/// The reads under way, and which local caller's credentials each uses.
#[derive(Default)]
pub(super) struct SourceReads {
    running: BTreeMap<ReadKey, Running>,
}

struct Running {
    /// Stops the read when this is dropped.
    _stop: DropGuard,
    caller: u64,
    extent: Extent,
}

impl SourceReads {
    /// Whether a read is running on behalf of `caller`.
    pub(super) fn reads_for(&self, task: TaskId, caller: u64) -> bool {
        self.running
            .iter()
            .any(|(key, running)| key.task == task && running.caller == caller)
    }
}

impl Driver {
    /// Starts reading a lease's extent on behalf of an eligible local caller.
    pub(super) fn read_source(&mut self, now: Now, task: TaskId, lease: Lease) {
        let key = ReadKey {
            task,
            lease: lease.id,
        };
        let Some((caller, request)) = self.tasks.reader_of(&task) else {
            let nobody = SourceFailure::Refused { status: 403 };
            self.tracker
                .handle_source_end(now, &task, lease.id, Err(nobody));
            return;
        };
        if self.skips_validation(&task, &lease.extent) {
            self.tracker
                .handle_source_end(now, &task, lease.id, Ok(None));
            return;
        }
        info!(task = %task.short(), lease = lease.id, extent = ?ExtentName(&lease.extent), "reading the source");
        self.context.stats.source_reads.add(1);
        let limits = vec![
            self.context.limits.download.clone(),
            self.tasks.limiter(&task),
        ];
        let extent = lease.extent.clone();
        let check = self.take_shared_check(now, task, caller, &extent);
        let is_for_other_hosts =
            request.content.is_none() && here::strip_host_marker(&request.tag).is_none();
        let request = for_source(&request, lease.extent, limits);
        let context = self.context.clone();
        let stop = CancellationToken::new();
        let running = Running {
            _stop: stop.clone().drop_guard(),
            caller,
            extent,
        };
        // This cancels an earlier read with the same key.
        self.reads.running.insert(key, running);
        self.context.spawn(async move {
            let mut reading = Reading::new(&context, key, is_for_other_hosts);
            let end = stop.run_until_cancelled(reading.run(request, check)).await;
            reading.keep_begun().await;
            if let Some(end) = end {
                context.report(Report::SourceEnd { key, end }).await;
            }
        });
    }

    /// Whether validation is skipped: the version has no validator, and was read with the credential that all callers
    /// of this private task share.
    fn skips_validation(&self, task: &TaskId, extent: &Extent) -> bool {
        let is_owned = self
            .tasks
            .entries
            .get(task)
            .is_some_and(|entry| entry.owner.is_some());
        matches!(extent, Extent::Validate { meta } if meta.single && is_owned)
    }

    /// Cancels a read. Its queued reports are ignored.
    pub(super) fn stop_source(&mut self, task: TaskId, lease: u64) {
        self.reads.running.remove(&ReadKey { task, lease });
    }

    /// Stops every read of a task.
    pub(super) fn stop_reads_of(&mut self, task: TaskId) {
        self.reads.running.retain(|key, _| key.task != task);
    }

    /// Passes a response head to the tracker, and replies with the blocks to read.
    pub(super) fn handle_source_head(
        &mut self,
        now: Now,
        key: ReadKey,
        head: &SourceHead,
        plan: oneshot::Sender<Option<ReadPlan>>,
    ) {
        let Some(running) = self.reads.running.get(&key) else {
            return;
        };
        let caller = running.caller;
        let mut head = head.clone();
        // A signed URL is a credential too, so its content is not public.
        head.public &= !self.tasks.has_credential(&key.task, caller);
        let wanted = self
            .tracker
            .handle_source_head(now, &key.task, key.lease, &head);
        if let Some(wanted) = &wanted {
            self.authorize(now, key.task, caller, wanted.meta.version);
        }
        // The read may have been cancelled.
        let _ = plan.send(wanted);
    }

    /// Handles a response that varies on the caller's headers.
    ///
    /// If the task is private to exactly these headers, `goes_on` lets the read continue. Otherwise the caller moves to
    /// a private task, and the read restarts on behalf of another caller, if any.
    pub(super) fn handle_source_chosen(
        &mut self,
        now: Now,
        key: ReadKey,
        goes_on: oneshot::Sender<()>,
    ) {
        let ReadKey { task, lease } = key;
        let Some(running) = self.reads.running.get(&key) else {
            return;
        };
        let caller = running.caller;
        let Some(credential) = self.tasks.credential(&task, caller) else {
            // The caller has left, so retry on behalf of the next one.
            return self.read_again(now, task, lease);
        };
        if self.tasks.is_owned_by(&task, credential) {
            // The read may have been cancelled.
            let _ = goes_on.send(());
            return;
        }
        if let Some(waiting) = self.tasks.waiting_mut(&task, caller) {
            waiting.refused = true;
        }
        self.move_to_private_task(task, caller, credential);
        self.read_again(now, task, lease);
    }

    /// Handles a redirect to a host-local URL: the caller moves, and the read restarts on behalf of another, if any.
    pub(super) fn handle_source_is_local(&mut self, now: Now, key: ReadKey) {
        if let Some(running) = self.reads.running.get(&key) {
            self.move_to_this_host(key.task, running.caller);
            self.read_again(now, key.task, key.lease);
        }
    }

    /// Restarts a read on behalf of another caller.
    fn read_again(&mut self, now: Now, task: TaskId, lease: u64) {
        if let Some(running) = self.reads.running.remove(&ReadKey { task, lease }) {
            let extent = running.extent;
            self.read_source(now, task, Lease { id: lease, extent });
        }
    }

    /// Reports a read's progress to the tracker.
    pub(super) fn handle_source_bytes(&mut self, now: Now, key: ReadKey, bytes: u64) {
        if self.reads.running.contains_key(&key) {
            self.tracker
                .handle_source_bytes(now, &key.task, key.lease, bytes);
            self.publish_source_bytes(&key.task);
            self.report_limit(now, &key.task);
        }
    }

    /// The source confirmed the version that a read asked about.
    pub(super) fn handle_source_unchanged(
        &mut self,
        now: Now,
        key: ReadKey,
        freshness: Freshness,
        asked: Option<Now>,
    ) {
        if self.reads.running.contains_key(&key) {
            let asked = asked.unwrap_or(now);
            self.tracker
                .handle_earlier_reply(now, &key.task, key.lease, freshness, asked);
        }
    }

    /// Passes a hashed block to the tracker for verification.
    pub(super) fn handle_source_block(&mut self, now: Now, key: ReadKey, cut: CutBlock) {
        let Some(running) = self.reads.running.get_mut(&key) else {
            return;
        };
        if let Extent::Blocks { run, .. } = &mut running.extent {
            // A retry on behalf of another caller resumes after this block.
            run.start = run.start.max(cut.block.0.saturating_add(1)).min(run.end);
        }
        self.context.stats.from_source.add(cut.bytes.len() as u64);
        let CutBlock {
            block,
            digest,
            bytes,
            room,
        } = cut;
        let verdict = self
            .tracker
            .handle_source_block(now, &key.task, key.lease, block, digest);
        self.apply_verdict(now, verdict, (key.task, block), None, bytes);
        drop(room);
    }

    /// A read ended by itself.
    pub(super) fn handle_source_end(&mut self, now: Now, key: ReadKey, end: ReadEnd) {
        let Some(running) = self.reads.running.remove(&key) else {
            return;
        };
        match &end {
            Ok(_) => {
                debug!(task = %key.task.short(), lease = key.lease, "a read of the source ended");
                if let Extent::Validate { meta } = &running.extent {
                    self.authorize(now, key.task, running.caller, meta.version);
                }
            }
            Err(failure) => {
                info!(task = %key.task.short(), lease = key.lease, %failure, "a read of the source failed");
                self.tasks
                    .note_source_failure(&key.task, running.caller, failure);
                // A failed validation is not retried; the cached version is used.
                if !matches!(running.extent, Extent::Validate { .. }) {
                    self.publish_source_failure(&key.task, failure);
                }
                let is_ones_own =
                    matches!(&running.extent, Extent::Validate { meta } if meta.single);
                if is_ones_own && *failure == SourceFailure::Changed {
                    self.move_by_secrets(key.task, running.caller);
                }
                let is_refused = matches!(failure, SourceFailure::Refused { .. });
                if is_refused && self.tasks.reader_of(&key.task).is_some() {
                    // A refusal applies to one caller only, so retry the lease on behalf of the next.
                    self.read_source(
                        now,
                        key.task,
                        Lease {
                            id: key.lease,
                            extent: running.extent,
                        },
                    );
                    self.decide_access(now, key.task);
                    return;
                }
            }
        }
        self.tracker
            .handle_source_end(now, &key.task, key.lease, end);
        self.decide_access(now, key.task);
    }
}

/// An extent in a log line.
struct ExtentName<'a>(&'a Extent);

impl std::fmt::Debug for ExtentName<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0 {
            Extent::Probe => f.write_str("probe"),
            Extent::Blocks { run, .. } => write!(f, "blocks {}..{}", run.start, run.end),
            Extent::Validate { .. } => f.write_str("validate"),
        }
    }
}

/// Builds a source request on behalf of a caller.
pub(super) fn for_source(
    request: &GetRequest,
    extent: Extent,
    limits: Vec<Limiter>,
) -> SourceRequest {
    SourceRequest {
        url: request.url.clone(),
        headers: request.headers.clone(),
        extent,
        from: 0,
        plain: false,
        cacert: request.cacert.clone(),
        content: request.content.clone(),
        limits,
    }
}

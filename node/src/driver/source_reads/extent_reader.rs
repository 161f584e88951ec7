//! Reads an extent from the source and turns the responses into hashed blocks.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use dfnode_base::backoff::Backoff;
use dfnode_gossip::Now;
use dfnode_http::RetryPolicy;
use dfnode_source::{Confirmed, HeadAt, ReadRequest, ReadStep, ResumableRead};
use dfnode_tracker::{
    BlockDigest, BlockIndex, Extent, Freshness, Meta, ReadPlan, SourceFailure, SourceHead,
};
use tokio::sync::oneshot;
use tokio::time::{Duration, Instant};
use tracing::debug;
use url::Url;

use super::block_splitter::Cutter;
use super::limiter::ReadLimiter;
use super::requests::{Context, CutBlock, Permit, ReadEnd, ReadKey, Report};
use super::validation::SharedCheck;

/// A response without progress ends the read, because the coordinator decides on retries.
const RETRIES: RetryPolicy = RetryPolicy::new(
    Backoff::new(Duration::from_millis(50), Duration::from_secs(5)),
    1,
)
.worthwhile_from(64 * 1024);
/// Interval for saving an incomplete block. A crash loses at most this much of its progress.
const KEEP_PERIOD: Duration = Duration::from_secs(4);
/// Minimum interval between progress reports to the tracker.
const HEARTBEAT_PERIOD: Duration = Duration::from_millis(100);

/// Reads one extent and splits it into blocks.
///
/// A server may send less than requested, or the connection may break. As long as each response makes progress, the
/// read resumes after the last byte without reporting a failure.
pub(super) struct ExtentReader<'a> {
    context: &'a Context,
    key: ReadKey,
    /// Whether other hosts take the response for that of the same URL.
    is_for_other_hosts: bool,
    intake: &'a ReadLimiter,
    heartbeat: Heartbeat,
    cutting: Option<VersionBeingRead>,
    /// The prefix of the first block that an earlier read saved.
    begun: Bytes,
    /// When an incomplete block was last saved, or a block was completed.
    kept: Instant,
}

/// A version that is being read.
struct VersionBeingRead {
    meta: Meta,
    cutter: Cutter,
}

impl<'a> ExtentReader<'a> {
    pub(super) fn new(
        context: &'a Context,
        key: ReadKey,
        is_for_other_hosts: bool,
        intake: &'a ReadLimiter,
    ) -> Self {
        Self {
            is_for_other_hosts,
            context,
            key,
            intake,
            heartbeat: Heartbeat {
                bytes: 0,
                received: Arc::default(),
                last: None,
            },
            cutting: None,
            begun: Bytes::new(),
            kept: Instant::now(),
        }
    }

    pub(super) async fn run(
        &mut self,
        mut request: ReadRequest,
        check: Option<SharedCheck>,
    ) -> ReadEnd {
        if let Some(check) = check
            && let (asked, Some(outcome)) = (check.started(), check.outcome().await)
        {
            self.confirm(outcome?, Some(asked)).await;
            return Ok(None);
        }
        if let Extent::Blocks { meta, run } = request.extent()
            && !meta.single
        {
            let block = BlockIndex(run.start);
            let begun = self.context.store.begun(self.key.task, meta.version, block);
            self.begun = begun.await.unwrap_or_default();
            let from = meta.layout.range_of(block).start + self.begun.len() as u64;
            request.set_from(from);
        }
        let is_validation = matches!(request.extent(), Extent::Validate { .. });
        let _open = if is_validation {
            None
        } else {
            Some(self.intake.open(*request.extent() == Extent::Probe).await)
        };
        let request = request.with_received_count(Arc::clone(&self.heartbeat.received));
        let public = Arc::<AtomicBool>::default();
        let request = request.with_public_flag(Arc::clone(&public));
        let mut read = ResumableRead::new(&self.context.source, request, RETRIES);
        loop {
            match read.next().await? {
                ReadStep::Head(HeadAt {
                    head, is_chosen, ..
                }) => {
                    self.check_response(read.redirects(), is_chosen).await;
                    if is_validation {
                        return Err(SourceFailure::Changed);
                    }
                    if self.cutting.is_none() {
                        self.cutting = self.plan(head).await;
                        let cutting = self.cutting.as_ref();
                        let Some(VersionBeingRead { meta, cutter }) =
                            cutting.filter(|it| !it.cutter.is_done())
                        else {
                            return Ok(None);
                        };
                        read.want(meta.clone(), cutter.missing());
                    }
                }
                ReadStep::Unchanged(Confirmed {
                    freshness,
                    is_chosen,
                }) => {
                    self.check_response(read.redirects(), is_chosen).await;
                    let (key, is_public) = (self.key, public.load(Ordering::Relaxed));
                    self.context
                        .report(Report::Validated { key, is_public })
                        .await;
                    self.confirm(freshness, None).await;
                    return Ok(None);
                }
                ReadStep::Bytes {
                    received, wanted, ..
                } => {
                    if self.cut(received, wanted).await {
                        return Ok(None);
                    }
                }
                ReadStep::Retrying {
                    failure,
                    starts_over: true,
                } => return Err(failure),
                ReadStep::Retrying { failure, .. } => {
                    let key = self.key;
                    debug!(task = %key.task.short(), %failure, "the source's response ended early; resuming");
                    self.context.report(Report::Resumes { key, failure }).await;
                }
                ReadStep::End(length) => {
                    let cutting = self.cutting.as_mut().filter(|_| length.is_some());
                    if let Some((block, bytes)) = cutting.and_then(|it| it.cutter.finish()) {
                        let permit = self.permit(bytes.len()).await;
                        self.hand_over(block, bytes, permit).await;
                    }
                    return Ok(length);
                }
            }
        }
    }

    /// Checks that a response is valid for this task, given its redirects and whether it `varies` on the caller's
    /// headers. If it is not, this never returns, and the loop cancels the read.
    async fn check_response(&self, redirects: Vec<Url>, varies: bool) {
        self.check_redirects(redirects).await;
        if varies {
            self.report_choice().await;
        }
    }

    /// Reports that the response varies on the caller's headers. Returns only if it is still valid for this task;
    /// otherwise the loop cancels the read.
    async fn report_choice(&self) {
        let (goes_on, answer) = oneshot::channel();
        let key = self.key;
        self.context.report(Report::Varies { key, goes_on }).await;
        if answer.await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// If a read for other hosts was redirected to a host-local URL, reports that and never returns. The loop then
    /// cancels the read.
    async fn check_redirects(&self, urls: Vec<Url>) {
        if self.is_for_other_hosts && self.context.here.is_any_here(&urls).await {
            let key = self.key;
            self.context.report(Report::IsLocal { key }).await;
            std::future::pending::<()>().await;
        }
    }

    /// Reports that the source confirmed the version.
    async fn confirm(&self, freshness: Freshness, asked: Option<Now>) {
        let key = self.key;
        self.context
            .report(Report::Unchanged {
                key,
                freshness,
                asked,
            })
            .await;
    }

    /// Asks the loop which blocks to take from a response with this head.
    async fn plan(&self, head: SourceHead) -> Option<VersionBeingRead> {
        let (plan, answer) = oneshot::channel();
        let key = self.key;
        self.context.report(Report::Head { key, head, plan }).await;
        let ReadPlan { meta, run } = answer.await.ok().flatten()?;
        Some(VersionBeingRead {
            cutter: Cutter::new(meta.layout, run, &self.begun),
            meta,
        })
    }

    /// Counts the `received` bytes, and splits the wanted ones into blocks. Returns whether the extent is complete.
    async fn cut(&mut self, received: u64, mut bytes: Bytes) -> bool {
        if let Some(VersionBeingRead { meta, .. }) = &self.cutting {
            let window = (self.key.task, meta.version);
            self.context.windows.wait_for_cursors(window).await;
        }
        // One permit covers all blocks of a chunk, so that they reach the loop together and share a signature.
        let begun = self.cutting.as_ref().and_then(|it| it.cutter.begun());
        let permit = self
            .permit(bytes.len() + begun.map_or(0, |(_, begun)| begun.len()))
            .await;
        self.heartbeat.show(self.context, self.key, received).await;
        loop {
            let Some(VersionBeingRead { cutter, .. }) = &mut self.cutting else {
                return false;
            };
            if bytes.is_empty() || cutter.is_done() {
                break;
            }
            if let Some((block, bytes)) = cutter.push(&mut bytes) {
                self.hand_over(block, bytes, permit.clone()).await;
                self.kept = Instant::now();
            }
        }
        drop(permit);
        if self.kept.elapsed() >= KEEP_PERIOD {
            self.keep_begun().await;
        }
        self.cutting
            .as_ref()
            .is_some_and(|cutting| cutting.cutter.is_done())
    }

    /// Reports the exact count of bytes, by which the coordinator tells whether a failed read got further than others.
    pub(super) async fn report_bytes(&mut self) {
        if self.heartbeat.last.take().is_some() {
            self.heartbeat.show(self.context, self.key, 0).await;
        }
    }

    /// Saves an incomplete block, so that a later read can resume it.
    pub(super) async fn keep_begun(&mut self) {
        self.kept = Instant::now();
        let Some(VersionBeingRead { meta, cutter, .. }) = &self.cutting else {
            return;
        };
        if let Some((block, bytes)) = cutter.begun().filter(|_| !meta.single) {
            let bytes = Bytes::copy_from_slice(bytes);
            let store = &self.context.store;
            store
                .keep_begun(self.key.task, meta.version, block, bytes)
                .await;
        }
    }

    async fn permit(&self, bytes: usize) -> Permit {
        self.intake.permit(&self.context.store, bytes).await
    }

    /// Hashes a block and sends it to the loop.
    async fn hand_over(&self, block: BlockIndex, bytes: Bytes, permit: Permit) {
        let bytes = self.context.faults.on_source(bytes);
        let digest = BlockDigest::of(&bytes);
        let cut = CutBlock {
            block,
            digest,
            bytes,
            permit,
        };
        let key = self.key;
        self.context.report(Report::Block { key, cut }).await;
    }
}

struct Heartbeat {
    bytes: u64,
    /// Includes the parts that wait for their turn, so that no other host takes those over.
    received: Arc<AtomicU64>,
    last: Option<Instant>,
}

impl Heartbeat {
    async fn show(&mut self, context: &Context, key: ReadKey, more: u64) {
        self.bytes += more;
        if self
            .last
            .is_none_or(|last| last.elapsed() >= HEARTBEAT_PERIOD)
        {
            self.last = Some(Instant::now());
            context
                .report(Report::Bytes {
                    key,
                    bytes: self.bytes.max(self.received.load(Ordering::Relaxed)),
                })
                .await;
        }
    }
}

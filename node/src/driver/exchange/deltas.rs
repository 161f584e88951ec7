//! Sends a block as a delta where its receiver has asked for one, and decodes those that arrive.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use dfnode_base::metrics::Metric;
use dfnode_gossip::{Now, PeerId};
use dfnode_store::ReadError;
use dfnode_tracker::{BlockDigest, BlockIndex, TaskId, VersionId, Want};
use dfnode_transport::compression::{
    Base, BaseSearchScope, BlockAndBaseReader, DeltaKey, DeltaRequest, NoDelta,
};
use dfnode_transport::{BlockHeader, Link, Throttle};

use super::sends::{SendKey, UploadOutcome};
use super::{Context, Exchange, Report};
use crate::driver::tasks::Tasks;

const FALLBACKS: Metric = Metric::new(
    "delta_fallbacks",
    "Blocks that were asked for as deltas and travel whole, by reason",
);

/// How many of its own requests a node remembers. Far fewer blocks are ever on their way.
const MAX_SENT: usize = 4096;

/// The requests for deltas, in both directions.
#[derive(Default)]
pub(super) struct DeltaRequests {
    /// Each linked peer's last one, until the `Want` that follows it.
    received: BTreeMap<PeerId, DeltaRequest>,
    /// This node's latest.
    sent: VecDeque<(PeerId, TaskId, BlockIndex)>,
}

impl DeltaRequests {
    /// Whether this node has asked `peer` for this block as a delta. Each request excuses one wrong block.
    pub(super) fn excuses(&mut self, peer: PeerId, task: TaskId, block: BlockIndex) -> bool {
        let place = self.sent.iter().position(|it| *it == (peer, task, block));
        place.and_then(|place| self.sent.remove(place)).is_some()
    }

    fn note_sent(&mut self, peer: PeerId, task: TaskId, block: BlockIndex) {
        self.sent.truncate(MAX_SENT - 1);
        self.sent.push_front((peer, task, block));
    }
}

/// Where a block lies, and what this node has of the base of its delta.
pub(super) struct DeltaEncodingPlan {
    base: Base,
    span: Range<u64>,
    /// The length of the block's version.
    length: u64,
    /// The base's id in the store.
    stored: Option<TaskId>,
}

impl DeltaEncodingPlan {
    /// Returns `None` unless `header` names a block of the task's current version. Its length is ignored.
    pub(super) fn new(tasks: &Tasks, header: &BlockHeader, base: Base) -> Option<Self> {
        let meta = tasks.meta(header.task)?;
        let is_known = meta.version == header.version && header.block.0 < meta.layout.blocks()?;
        let length = meta.layout.length()?;
        is_known.then(|| Self {
            base,
            span: meta.layout.range_of(header.block),
            length,
            stored: tasks.find_base(base),
        })
    }

    const fn key(&self, task: TaskId) -> DeltaKey {
        DeltaKey {
            task,
            base: self.base,
            offset: self.span.start,
        }
    }

    /// Returns the block that a delta gives, and its digest.
    pub(super) async fn decode(
        self,
        context: &Context,
        header: BlockHeader,
        delta: Bytes,
    ) -> Option<(Bytes, BlockDigest)> {
        let (key, store, stored) = (self.key(header.task), context.store.clone(), self.stored?);
        // The signed digest of the result covers the old bytes too.
        let old = move |span| store.read_span_unverified(stored, self.base.version, span);
        let length = header.length as usize;
        let compression = &context.compression;
        compression.decode_delta(key, delta, length, old).await
    }
}

/// An upload whose receiver takes a delta.
pub(super) struct DeltaUpload {
    plan: DeltaEncodingPlan,
    header: BlockHeader,
    reach: BaseSearchScope,
}

impl DeltaUpload {
    /// Returns `None` if the whole block must be sent instead.
    pub(super) async fn send(
        self,
        context: &Context,
        link: &Link,
        throttle: Option<&Throttle>,
        digest: BlockDigest,
    ) -> Option<UploadOutcome> {
        let sent = self.try_send(context, link, throttle, digest).await;
        sent.map_err(|why| count_fallback(context, why)).ok()
    }

    async fn try_send(
        &self,
        context: &Context,
        link: &Link,
        throttle: Option<&Throttle>,
        digest: BlockDigest,
    ) -> Result<UploadOutcome, NoDelta> {
        let Self {
            plan,
            header,
            reach,
        } = self;
        if !link.opens_compressed().await {
            return Err(NoDelta::NoLane);
        }
        // A delta that is passed on needs no read of either version.
        let versions = self.versions(context);
        let (key, length) = (plan.key(header.task), header.length as usize);
        let delta = context
            .compression
            .delta_for(key, *reach, digest, length, versions);
        let delta = context.faults.on_upload(delta.await?);
        let bytes = u64::from(header.length);
        let timer = context.compression.time_delta(&delta, length);
        let outcome = link.send_compressed(*header, &delta, throttle).await;
        if outcome.ok_or(NoDelta::NoLane)?.is_err() {
            return Ok(UploadOutcome::BrokenOff);
        }
        if let Some(timer) = timer {
            timer.delivered(delta.len());
        }
        let saved = bytes.saturating_sub(delta.len() as u64);
        context.stats.delta_saved_sending.add(saved);
        Ok(UploadOutcome::All { bytes, saved })
    }

    fn versions(&self, context: &Context) -> Option<BlockAndBase> {
        let (task, version) = (self.plan.stored?, self.plan.base.version);
        Some(BlockAndBase {
            context: context.clone(),
            header: self.header,
            span: self.plan.span.clone(),
            length: self.plan.length,
            base: Base { task, version },
            base_length: context.store.length_of(task, version)?,
        })
    }
}

/// A block and its base in the store.
#[derive(Clone)]
struct BlockAndBase {
    context: Context,
    header: BlockHeader,
    span: Range<u64>,
    length: u64,
    /// The base, by its id in the store.
    base: Base,
    base_length: u64,
}

impl BlockAndBaseReader for BlockAndBase {
    fn length(&self) -> u64 {
        self.length
    }

    fn base_length(&self) -> u64 {
        self.base_length
    }

    async fn read_block(&self) -> Option<Bytes> {
        let BlockHeader { task, version, .. } = self.header;
        read(&self.context, task, version, self.span.clone()).await
    }

    async fn read_base(&self, span: Range<u64>) -> Option<Bytes> {
        read(&self.context, self.base.task, self.base.version, span).await
    }

    fn peek(&self, span: Range<u64>) -> Option<Bytes> {
        let BlockHeader { task, version, .. } = self.header;
        self.context.store.read_span_unverified(task, version, span)
    }

    fn peek_at_base(&self, span: Range<u64>) -> Option<Bytes> {
        let Base { task, version } = self.base;
        self.context.store.read_span_unverified(task, version, span)
    }
}

async fn read(
    context: &Context,
    task: TaskId,
    version: VersionId,
    span: Range<u64>,
) -> Option<Bytes> {
    let read = context.store.read_span(task, version, span).await;
    if let Err(ReadError::Damaged(block)) = read {
        context.report(Report::Damaged { task, block }).await;
    }
    read.ok()
}

pub(super) fn count_fallback(context: &Context, why: NoDelta) {
    let reason = match why {
        NoDelta::Off => "off",
        NoDelta::NoLane => "no_lane",
        NoDelta::NoBase => "no_base",
        NoDelta::NoGain => "no_gain",
        NoDelta::Mismatch => "mismatch",
    };
    context.metrics.add(FALLBACKS, &[("reason", reason)], 1);
}

impl Exchange {
    /// Keeps a peer's request for the `Want` that follows it.
    pub(in crate::driver) fn handle_delta_request(&mut self, from: PeerId, request: DeltaRequest) {
        self.context.stats.messages_received.add(1);
        self.delta_requests.received.insert(from, request);
    }

    /// Remembers that `to` may answer with a delta.
    pub(in crate::driver) fn note_delta_request(&mut self, to: PeerId, want: &Want) {
        self.delta_requests.note_sent(to, want.task, want.block);
    }

    /// Drops the request of a peer whose link has ended.
    pub(in crate::driver) fn handle_link_down(&mut self, peer: &PeerId) {
        self.delta_requests.received.remove(peer);
    }

    /// Prepares an upload as a delta, if its receiver has just asked for that.
    pub(super) fn plan_delta(
        &mut self,
        now: Now,
        tasks: &mut Tasks,
        SendKey { to, task, block }: SendKey,
        version: VersionId,
    ) -> Option<DeltaUpload> {
        let request = self.delta_requests.received.remove(&to);
        let request = request.filter(|request| (request.task, request.block) == (task, block))?;
        tasks.note_base_use(now, request.base.task);
        let mut header = BlockHeader {
            task,
            version,
            block,
            length: 0,
        };
        let plan = DeltaEncodingPlan::new(tasks, &header, request.base)?;
        header.length = u32::try_from(plan.span.end - plan.span.start).ok()?;
        Some(DeltaUpload {
            plan,
            header,
            reach: request.reach,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_request_excuses_a_wrong_delta() {
        let [asked, other] = [1, 2].map(|byte| PeerId::from_bytes([byte; 32]));
        let (task, block) = (TaskId::from_bytes([3; 32]), BlockIndex(4));
        let mut requests = DeltaRequests::default();
        requests.note_sent(asked, task, block);
        let excused = [other, asked, asked].map(|peer| requests.excuses(peer, task, block));
        assert_eq!(excused, [false, true, false]);
    }
}

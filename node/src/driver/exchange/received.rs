//! Admits the blocks that peers send.

use std::time::Duration;

use bytes::Bytes;
use dfnode_gossip::{Now, PeerId};
use dfnode_tracker::{BlockDigest, LocalTracker, PieceReport, Tracker as _, Verdict, WHOLE_FILE};
use dfnode_transport::compression::{Base, NoDelta};
use dfnode_transport::{BlockHeader, BlockPermit};
use futures::FutureExt as _;
use tokio::time::timeout;
use tracing::debug;

use super::deltas::{DeltaEncodingPlan, count_fallback};
use super::{Exchange, Report};
use crate::driver::tasks::{ArrivedBlock, Tasks};

/// Interval at which a block that waits for the disk is reported to the tracker as still in transit.
const HEARTBEAT_PERIOD: Duration = Duration::from_millis(100);

/// A peer's block, hashed but not yet verified.
pub(in crate::driver) struct ReceivedBlock {
    pub(super) from: PeerId,
    pub(super) header: BlockHeader,
    body: Bytes,
    digest: BlockDigest,
    /// The bytes that compression kept off the wire.
    saved: u64,
    is_delta: bool,
    _permit: BlockPermit,
}

impl ReceivedBlock {
    pub(in crate::driver) const fn new(
        from: PeerId,
        header: BlockHeader,
        body: Bytes,
        digest: BlockDigest,
        permit: BlockPermit,
    ) -> Self {
        Self {
            from,
            header,
            body,
            digest,
            saved: 0,
            is_delta: false,
            _permit: permit,
        }
    }
}

impl Exchange {
    /// Decodes a compressed block in the background. An invalid frame becomes an empty block, which fails verification
    /// as any other wrong block does.
    pub(in crate::driver) fn decode_block(
        &self,
        tasks: &Tasks,
        from: PeerId,
        header: BlockHeader,
        frame: Bytes,
        permit: BlockPermit,
    ) {
        let context = self.context.clone();
        let delta = Base::of_delta(&frame).map(|base| DeltaEncodingPlan::new(tasks, &header, base));
        self.context.spawn(async move {
            let (on_wire, is_delta) = (frame.len(), delta.is_some());
            let length = header.length as usize;
            let decoded = match delta {
                None => context.compression.decode(header.task, frame, length).await,
                Some(Some(plan)) => plan.decode(&context, header, frame).await,
                Some(None) => None,
            };
            let (body, digest) = decoded.unwrap_or_else(|| (Bytes::new(), BlockDigest::of(&[])));
            let saved = body.len().saturating_sub(on_wire) as u64;
            let received = ReceivedBlock {
                from,
                header,
                body,
                digest,
                saved,
                is_delta,
                _permit: permit,
            };
            context.report(Report::Decoded(received)).await;
        });
    }

    /// Handles a received block. A rate limit or a slow disk delays it here, which also delays the tracker's next
    /// request.
    pub(in crate::driver) fn handle_block(
        &mut self,
        now: Now,
        tracker: &mut LocalTracker,
        tasks: &mut Tasks,
        received: ReceivedBlock,
    ) {
        let ReceivedBlock { from, header, .. } = received;
        let has_capacity = self.context.store.write_capacity().now_or_never().is_some();
        if !has_capacity
            || !tasks.limiter(&header.task).is_unlimited()
            || !self.context.limits.download.is_unlimited()
        {
            tasks.report_limit(now, tracker, &header.task);
        }
        if has_capacity {
            self.admit_when_paid(now, tracker, tasks, received);
            return;
        }
        let context = self.context.clone();
        self.context.spawn(async move {
            let free = context.store.write_capacity();
            tokio::pin!(free);
            while timeout(HEARTBEAT_PERIOD, &mut free).await.is_err() {
                context.report(Report::StillFlowing { from, header }).await;
            }
            context.report(Report::Admitted(received)).await;
        });
    }

    /// Has the tracker verify a block's digest, and stores the block if it is good.
    pub(super) fn admit_block(
        &mut self,
        now: Now,
        tracker: &mut LocalTracker,
        tasks: &mut Tasks,
        received: ReceivedBlock,
    ) {
        let ReceivedBlock {
            from,
            header,
            body,
            digest,
            saved,
            is_delta,
            ..
        } = received;
        let BlockHeader {
            task,
            version,
            block,
            ..
        } = header;
        if tracker.is_far(&from) {
            let on_wire = (body.len() as u64).saturating_sub(saved);
            self.context.stats.cross_zone.add(on_wire);
        }
        // The base may be wrong at either end, so nobody is blamed. The block is asked for again, without a delta.
        if is_delta
            && tracker.digest(&task, block) != Some(digest)
            && self.delta_requests.excuses(from, task, block)
        {
            count_fallback(&self.context, NoDelta::Mismatch);
            tasks.note_failed_delta(task, block);
            tracker.handle_block_lost(now, from, &task, block);
            return;
        }
        if block == WHOLE_FILE {
            tasks.count_saved_receiving(&task, saved);
            for (block, bytes) in tracker.handle_file(now, from, (task, version), &body) {
                self.peers.received(from, bytes.len() as u64);
                let good = Verdict::Good(version);
                let signed = tracker.digest(&task, block);
                let digest = signed.unwrap_or_else(|| BlockDigest::of(&bytes));
                let arrived = ArrivedBlock {
                    task,
                    block,
                    digest,
                    sender: Some(from),
                    bytes,
                };
                tasks.store_block(now, tracker, good, arrived);
            }
            return;
        }
        // The signer or the peer that announced the length lied. The sender may be honest.
        if tracker.digest(&task, block) == Some(digest) && !has_valid_length(tasks, &header, &body)
        {
            debug!(task = %task.short(), %block, from = %from.short(), "a block of a wrong length");
            tracker.handle_block_lost(now, from, &task, block);
            return;
        }
        let report = PieceReport {
            from,
            task,
            version,
            block,
            digest,
        };
        let verdict = tracker.report_piece(now, report);
        if matches!(verdict, Verdict::Good(_)) {
            tasks.count_saved_receiving(&task, saved);
            if is_delta {
                self.context.stats.delta_saved_receiving.add(saved);
                tracker.note_delta(now, &task, saved);
            }
            self.peers.received(from, body.len() as u64);
        }
        let arrived = ArrivedBlock {
            task,
            block,
            digest,
            sender: Some(from),
            bytes: body,
        };
        tasks.store_block(now, tracker, verdict, arrived);
    }
}

/// Whether a block's length fits the layout. The store rejects any other length.
fn has_valid_length(tasks: &Tasks, header: &BlockHeader, body: &Bytes) -> bool {
    let meta = tasks.meta(header.task);
    let current = meta.filter(|meta| meta.version == header.version);
    current.is_none_or(|meta| {
        let range = meta.layout.range_of(header.block);
        let is_open = meta.layout.length().is_none();
        let (length, expected) = (body.len() as u64, range.end - range.start);
        length == expected || is_open && length < expected
    })
}

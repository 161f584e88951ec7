//! Handles packets, messages and blocks from peers.

use std::time::Duration;

use bytes::Bytes;
use dfnode_gossip::{Now, PeerId};
use dfnode_tracker::{BlockDigest, PieceReport, Tracker as _, Verdict};
use dfnode_transport::{Arrival, BlockHeader, Room};
use futures::FutureExt as _;
use tokio::time::timeout;
use tracing::debug;

use crate::driver::{Driver, Report};

/// Interval at which a throttled block is reported to the tracker as still in transit.
const HEARTBEAT_PERIOD: Duration = Duration::from_millis(100);

/// A peer's block, hashed but not yet verified.
pub(crate) struct Received {
    from: PeerId,
    header: BlockHeader,
    body: Bytes,
    digest: BlockDigest,
    /// The bytes that compression kept off the wire.
    saved: u64,
    _room: Room,
}

impl Driver {
    /// Dispatches an arrival from the transport.
    pub(in crate::driver) fn handle_arrival(&mut self, now: Now, arrival: Arrival) {
        match arrival {
            Arrival::Packet {
                kind, from, bytes, ..
            } => self.handle_packet(now, kind, from, &bytes),
            Arrival::LinkUp(link) => self.handle_link_up(now, link),
            Arrival::LinkDown { peer } => self.handle_link_down(now, peer),
            Arrival::Message { from, bytes } => self.handle_message(now, from, &bytes),
            Arrival::Flow { from, header } => {
                self.links.touch(now, &from);
                self.tracker
                    .handle_flow(now, &from, &header.task, header.block);
            }
            Arrival::Block {
                from,
                header,
                body,
                digest,
                room,
            } => {
                let received = Received {
                    from,
                    header,
                    body,
                    digest,
                    saved: 0,
                    _room: room,
                };
                self.handle_block(now, received);
            }
            Arrival::Compressed {
                from,
                header,
                frame,
                room,
            } => self.decode_block(from, header, frame, room),
            Arrival::Sync { from, open, reply } => self.handle_sync_open(now, from, &open, reply),
        }
    }

    /// Decodes a compressed block in the background. An invalid frame becomes an empty block, which fails verification
    /// as any other wrong block does.
    fn decode_block(&self, from: PeerId, header: BlockHeader, frame: Bytes, room: Room) {
        let context = self.context.clone();
        self.context.spawn(async move {
            let on_wire = frame.len();
            let decoded = context
                .compression
                .decode(header.task, frame, header.length as usize)
                .await;
            let (body, digest) = decoded.unwrap_or_else(|| (Bytes::new(), BlockDigest::of(&[])));
            let saved = body.len().saturating_sub(on_wire) as u64;
            let received = Received {
                from,
                header,
                body,
                digest,
                saved,
                _room: room,
            };
            context.report(Report::Decoded(received)).await;
        });
    }

    /// Handles a received block. A rate limit or a slow disk delays it here, which also delays the tracker's next
    /// request.
    pub(in crate::driver) fn handle_block(&mut self, now: Now, received: Received) {
        let Received { from, header, .. } = received;
        self.links.touch(now, &from);
        if !self.is_of_use(&header) {
            // Limits apply only to useful blocks. The tracker decides what to do with this one.
            self.admit_block(now, received);
            return;
        }
        let bytes = received.body.len() as u64;
        let of_node = self.context.limits.download.begin(bytes);
        let of_task = self.tasks.limiter(&header.task).begin(bytes);
        let has_room = self.context.store.room().now_or_never().is_some();
        if of_node.is_over() && of_task.is_over() && has_room {
            self.admit_block(now, received);
            return;
        }
        let context = self.context.clone();
        self.context.spawn(async move {
            let free = async {
                tokio::join!(of_node.pass(), of_task.pass());
                context.store.room().await;
            };
            tokio::pin!(free);
            while timeout(HEARTBEAT_PERIOD, &mut free).await.is_err() {
                context.report(Report::StillFlowing { from, header }).await;
            }
            context.report(Report::Admitted(received)).await;
        });
    }

    /// Whether the tracker may keep this block. Only such blocks count against rate limits.
    fn is_of_use(&self, header: &BlockHeader) -> bool {
        let limiter = self.tasks.limiter(&header.task);
        if limiter.is_unlimited() && self.context.limits.download.is_unlimited() {
            return true;
        }
        let Some(task) = self.tracker.task(&header.task) else {
            return false;
        };
        let is_current = task.meta.is_some_and(|meta| meta.version == header.version);
        !task.complete && is_current && self.tracker.digest(&header.task, header.block).is_some()
    }

    /// Whether a block's length fits the layout. The store rejects any other length.
    fn has_valid_length(&self, header: &BlockHeader, body: &Bytes) -> bool {
        let entry = self.tasks.entries.get(&header.task);
        let meta = entry.and_then(|entry| entry.meta.as_ref());
        let current = meta.filter(|meta| meta.version == header.version);
        current.is_none_or(|meta| {
            let range = meta.layout.range_of(header.block);
            let is_open = meta.layout.length().is_none();
            let (length, expected) = (body.len() as u64, range.end - range.start);
            length == expected || is_open && length < expected
        })
    }

    /// Has the tracker verify a block's digest, and stores the block if it is good.
    pub(in crate::driver) fn admit_block(&mut self, now: Now, received: Received) {
        let Received {
            from,
            header,
            body,
            digest,
            saved,
            ..
        } = received;
        let BlockHeader {
            task,
            version,
            block,
            ..
        } = header;
        // The signer or the peer that announced the length lied. The sender may be honest.
        if self.tracker.digest(&task, block) == Some(digest)
            && !self.has_valid_length(&header, &body)
        {
            debug!(task = %task.short(), %block, from = %from.short(), "a block of a wrong length");
            self.tracker.handle_block_lost(now, from, &task, block);
            return;
        }
        let report = PieceReport {
            from,
            task,
            version,
            block,
            digest,
        };
        let verdict = self.tracker.report_piece(now, report);
        if matches!(verdict, Verdict::Good(_)) {
            self.context.stats.saved_receiving.add(saved);
            self.tasks.count_saved(&task, saved);
        }
        self.apply_verdict(now, verdict, (task, block), Some(from), body);
    }
}

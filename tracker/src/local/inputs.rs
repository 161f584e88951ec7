//! Inputs from the driver: the results of source reads, block transfers and signing.

use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

use super::{LocalTracker, context};
use crate::file::ids::{BlockDigest, BlockIndex, TaskId, VersionId};
use crate::file::meta::{Freshness, SourceFailure, SourceHead};
use crate::output::{Output, ReadPlan, Verdict};
use crate::protocol::message::SignedBatch;
use crate::source_read::UnsignedDigests;

impl LocalTracker {
    /// Ends a probe with the block that holds `last_byte`, if other reads can fetch the rest of its piece. Call this
    /// before reporting the head.
    #[doc(hidden)]
    pub fn limit_probe(&mut self, now: Now, id: &TaskId, lease: u64, last_byte: Option<u64>) {
        if let Some(task) = self.tasks.get_mut(id) {
            task.limit_probe(lease, last_byte);
        }
        self.settle(now);
    }

    /// Handles the head of a source response. Returns `None` if the read should stop.
    pub fn handle_source_head(
        &mut self,
        now: Now,
        id: &TaskId,
        lease: u64,
        head: &SourceHead,
    ) -> Option<ReadPlan> {
        let mut cx = context!(self, now);
        let plan = self
            .tasks
            .get_mut(id)
            .and_then(|task| task.handle_source_head(&mut cx, lease, head));
        self.settle(now);
        plan
    }

    /// Reports that the source confirmed the cached version. Call this before ending the read.
    pub fn handle_source_unchanged(
        &mut self,
        now: Now,
        id: &TaskId,
        lease: u64,
        freshness: Freshness,
    ) {
        let mut cx = context!(self, now);
        if let Some(task) = self.tasks.get_mut(id) {
            task.handle_source_unchanged(&mut cx, lease, freshness, None);
        }
        self.settle(now);
    }

    /// Reports the total bytes received by a read, to show progress within a block.
    pub fn handle_source_bytes(&mut self, now: Now, id: &TaskId, lease: u64, bytes: u64) {
        let mut cx = context!(self, now);
        if let Some(task) = self.tasks.get_mut(id) {
            task.handle_source_bytes(&mut cx, lease, bytes);
        }
        self.settle(now);
    }

    /// The offset up to which a read may request bytes ahead, without much risk that another host reads them too.
    /// It is zero once the read has ended.
    pub fn read_ahead_limit(&self, id: &TaskId, lease: u64) -> u64 {
        let task = self.tasks.get(id);
        task.map_or(0, |task| task.read_ahead_limit(lease).unwrap_or(u64::MAX))
    }

    /// Reports a block that was read and hashed.
    pub fn handle_source_block(
        &mut self,
        now: Now,
        id: &TaskId,
        lease: u64,
        block: BlockIndex,
        digest: BlockDigest,
    ) -> Verdict {
        let mut cx = context!(self, now);
        let (verdict, unsigned) = match self.tasks.get_mut(id) {
            Some(task) => task.handle_source_block(&mut cx, lease, block, digest),
            None => (Verdict::Useless, None),
        };
        self.sign(*id, unsigned);
        self.settle(now);
        verdict
    }

    /// Reports that a read completed, was confirmed (304) or failed. A completed stream passes its total length.
    pub fn handle_source_end(
        &mut self,
        now: Now,
        id: &TaskId,
        lease: u64,
        end: Result<Option<u64>, SourceFailure>,
    ) {
        let mut cx = context!(self, now);
        if let Some(task) = self.tasks.get_mut(id) {
            let unsigned = task.handle_source_end(&mut cx, lease, end);
            self.sign(*id, unsigned);
        }
        self.settle(now);
    }

    /// Records that data of a requested block arrived from a peer.
    pub fn handle_flow(&mut self, now: Now, from: &PeerId, id: &TaskId, block: BlockIndex) {
        self.note_flow(now, from);
        if let Some(task) = self.tasks.get_mut(id) {
            task.session.handle_flow(now, from, block);
        }
    }

    /// Records inbound activity on the peer's link, for any task.
    pub(super) fn note_flow(&mut self, now: Now, from: &PeerId) {
        self.detector.heard(now, from);
        if let Some(link) = self.links.get_mut(from) {
            link.moved = now;
        }
    }

    /// Records that a peer acknowledged block data. On a slow link this may be the only evidence that the peer is alive
    /// until the block is complete.
    pub fn handle_taken(&mut self, now: Now, by: &PeerId) {
        if let Some(link) = self.links.get_mut(by) {
            link.taken = now;
        }
    }

    /// Records the round trip of the link to a peer, including its queues. The timeouts of transfers follow it.
    #[doc(hidden)]
    pub fn set_round_trip(&mut self, peer: &PeerId, round_trip: Duration) {
        if let Some(link) = self.links.get_mut(peer) {
            link.round_trip = round_trip;
        }
    }

    /// Reports that a block from a peer could not be received.
    pub fn handle_block_lost(&mut self, now: Now, from: PeerId, id: &TaskId, block: BlockIndex) {
        let mut cx = context!(self, now);
        if let Some(task) = self.tasks.get_mut(id) {
            task.session.handle_lost(&mut cx, from, block, false);
        }
        self.settle(now);
    }

    /// Reports that an [`Output::SendBlock`] was interrupted in transit. No refusal is sent, because the block may
    /// still be available and a refused peer would never request it again.
    pub fn handle_send_broken_off(&mut self, now: Now, to: PeerId, id: &TaskId, block: BlockIndex) {
        self.end_file_upload(to, *id, block, false);
        let mut cx = context!(self, now);
        if let Some(task) = self.tasks.get_mut(id) {
            task.session.handle_send_broken_off(&mut cx, &to, block);
        }
        self.settle(now);
    }

    /// Reports that an [`Output::SendBlock`] was delivered (`done`), or that the block could not be read locally.
    pub fn handle_block_sent(
        &mut self,
        now: Now,
        to: PeerId,
        id: &TaskId,
        block: BlockIndex,
        done: bool,
    ) {
        self.end_file_upload(to, *id, block, done);
        let mut cx = context!(self, now);
        if let Some(task) = self.tasks.get_mut(id) {
            task.session.handle_sent(&mut cx, to, block, done);
        }
        self.settle(now);
    }

    /// Reports that a stored block is missing or corrupt.
    pub fn handle_block_damaged(&mut self, now: Now, id: &TaskId, block: BlockIndex) {
        let mut cx = context!(self, now);
        if let Some(task) = self.tasks.get_mut(id) {
            task.lose_block(&mut cx, block);
        }
        self.settle(now);
    }

    /// Tells the coordinator of a task that was restored after the start. The next inventory may be minutes away.
    #[doc(hidden)]
    pub fn register_held(&mut self, now: Now, id: &TaskId) {
        let cx = context!(self, now);
        if let Some(task) = self.tasks.get_mut(id) {
            task.register_held(&cx);
        }
        self.settle(now);
    }

    /// Notes that the source has given the task's version to a caller of this node, by way of another task.
    #[doc(hidden)]
    pub fn note_authorized(&mut self, id: &TaskId) {
        if let Some(task) = self.tasks.get_mut(id) {
            task.note_authorized();
        }
    }

    /// Makes a version public, also if a peer names it only later. A task without callers may forget the latter.
    #[doc(hidden)]
    pub fn note_public(&mut self, now: Now, id: TaskId, version: VersionId) {
        self.tasks.get_or_create(now, id).note_public(version);
    }

    /// Has a wanted block requested from peers before all others.
    #[doc(hidden)]
    pub fn hasten(&mut self, now: Now, id: &TaskId, block: BlockIndex) {
        if let Some(task) = self.tasks.get_mut(id) {
            task.session.hasten(block);
        }
        self.settle(now);
    }

    /// Reports that the complete file does not match the digest that a caller specified.
    pub fn handle_wrong_digest(&mut self, now: Now, id: &TaskId) {
        let mut cx = context!(self, now);
        if let Some(task) = self.tasks.get_mut(id) {
            task.handle_wrong_digest(&mut cx);
        }
        self.settle(now);
    }

    /// Delivers the signature requested by [`Output::Sign`].
    pub fn handle_signature(&mut self, now: Now, request: u64, signature: [u8; 64]) {
        let Some((id, unsigned)) = self.signing.remove(&request) else {
            return;
        };
        let batch = SignedBatch {
            version: unsigned.version,
            signer: self.view.me(),
            first: unsigned.first,
            digests: unsigned.digests,
            signature: signature.to_vec(),
        };
        let mut cx = context!(self, now);
        if let Some(task) = self.tasks.get_mut(&id) {
            task.handle_batch(&mut cx, batch);
        }
        self.start_file_uploads(id);
        self.settle(now);
    }

    pub(super) fn sign(&mut self, id: TaskId, unsigned: Option<UnsignedDigests>) {
        let Some(unsigned) = unsigned else { return };
        let request = self.next_signing;
        self.next_signing += 1;
        let UnsignedDigests {
            version,
            first,
            digests,
        } = &unsigned;
        let bytes = SignedBatch::signing_bytes(&id, version, *first, digests);
        self.signing.insert(request, (id, unsigned));
        self.outputs.push_back(Output::Sign { request, bytes });
    }
}

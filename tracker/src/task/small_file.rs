//! Asks one holder for all of a [small file](crate::small_files), and verifies what it sends.

use bytes::Bytes;
use dfnode_gossip::PeerId;

use super::Task;
use super::state::FileRequest;
use crate::context::Context;
use crate::ids::{BlockDigest, BlockIndex, VersionId};
use crate::layout::Layout;
use crate::message::{Message, PeerRef, SignedBatch};
use crate::output::{BlameReason, Verdict};
use crate::session::IDLE_TIMEOUT;
use crate::small_files::{FileMessage, MAX_FILE_WAIT};
use crate::wire;

impl Task {
    /// Gets blocks from the peers that the coordinator has named, in a session unless the file is small.
    pub(super) fn meet(&mut self, cx: &mut Context<'_>, peers: &[PeerRef]) {
        let session = &self.session;
        let layout = session.meta.as_ref().map(|meta| meta.layout);
        let needs_blocks = layout.is_some()
            && !session.is_complete()
            && session.awaited.is_empty()
            && self.is_authorized();
        if layout.is_some_and(|layout| !layout.is_small()) {
            self.session.add_neighbours(cx, peers);
        } else if !needs_blocks {
            // The other peers are linked already, and will ask or greet this node if they need it.
            let mut peers = peers.to_vec();
            peers.retain(|named| !cx.small_files.peers.contains(&named.peer));
            self.session.add_neighbours(cx, &peers);
        } else if self.file_request.is_none() && self.ask_for_file(cx, peers).is_none() {
            self.session.add_neighbours(cx, peers);
        }
    }

    /// Asks the first of `peers`, because the coordinator names holders first. Returns `None` if a session serves better.
    fn ask_for_file(&mut self, cx: &mut Context<'_>, peers: &[PeerRef]) -> Option<()> {
        let (session, holder, version) = (&self.session, peers.first()?.peer, self.version()?);
        let wants_all = session.wants && session.have.is_empty() && session.outside.is_empty();
        let is_near = cx.small_files.peers.contains(&holder) && !cx.view.is_far(&holder);
        let is_first_try = !self.has_asked_for_file && session.neighbour_count() == 0;
        if !wants_all || !is_near || !is_first_try || session.limit.is_some() {
            return None;
        }
        cx.small_files
            .send(holder, FileMessage::Ask(self.id, version));
        self.has_asked_for_file = true;
        self.file_request = Some(Box::new(FileRequest {
            holder,
            sent: cx.now,
            due: cx.now + IDLE_TIMEOUT,
            peers: peers.to_vec(),
        }));
        Some(())
    }

    /// Ends the request to `holder`, if there is one, and opens a session for any blocks that are still missing.
    pub(crate) fn end_file_request(&mut self, cx: &mut Context<'_>, holder: &PeerId) {
        let request = self.file_request.take_if(|it| it.holder == *holder);
        if let Some(request) = request.filter(|_| self.session.wants) {
            self.session.add_neighbours(cx, &request.peers);
        }
    }

    /// Gives up on an overdue request, unless other transfers of the same link are still arriving ahead of the file.
    pub(super) fn check_file_request(&mut self, cx: &mut Context<'_>) {
        let Some(request) = self.file_request.as_mut().filter(|it| cx.now >= it.due) else {
            return;
        };
        let holder = request.holder;
        let moved = cx
            .links
            .get(&holder)
            .map_or(request.sent, |link| link.moved);
        request.due = (moved + IDLE_TIMEOUT).min(request.sent + MAX_FILE_WAIT);
        if cx.now >= request.due {
            cx.small_files.send(holder, FileMessage::Cancel(self.id));
            self.end_file_request(cx, &holder);
        }
    }

    /// Withdraws the request because the callers or the version are gone. The next download may ask again.
    pub(super) fn cancel_file_request(&mut self, cx: &mut Context<'_>) {
        self.has_asked_for_file = false;
        if let Some(request) = self.file_request.take() {
            let message = FileMessage::Cancel(self.id);
            cx.small_files.send(request.holder, message);
        }
    }

    /// The layout, if the task has this version and it is small.
    pub(crate) fn small_layout(&self, version: VersionId) -> Option<Layout> {
        let meta = self.session.meta.as_ref()?;
        (meta.version == version && meta.layout.is_small()).then_some(meta.layout)
    }

    /// Whether every block is held and has a signed digest.
    pub(crate) fn is_complete_and_signed(&self) -> bool {
        let session = &self.session;
        session.is_complete() && !session.have.has_beyond(session.ledger.known())
    }

    /// Verifies a whole file from a peer. Returns the blocks to store.
    pub(crate) fn handle_file(
        &mut self,
        cx: &mut Context<'_>,
        from: PeerId,
        version: VersionId,
        payload: &Bytes,
    ) -> Option<Vec<(BlockIndex, Bytes)>> {
        let layout = self.small_layout(version).filter(|_| self.session.wants)?;
        let trailer = payload.get(usize::try_from(layout.length()?).ok()?..)?;
        let Ok(Some(Message::Batches(signed))) = wire::decode(trailer) else {
            return None;
        };
        let batches = signed.batches;
        self.session
            .handle_batches(cx, from, batches.clone())
            .ok()?;
        let (mut rest, mut good) = (payload.clone(), Vec::new());
        for block in (0..layout.blocks()?).map(BlockIndex) {
            let range = layout.range_of(block);
            let bytes = rest.split_to(usize::try_from(range.end - range.start).unwrap_or(0));
            let digest = BlockDigest::of(&bytes);
            // This node may know another digest for the block, which is not the sender's fault.
            let signs = |batch: &SignedBatch| {
                batch
                    .run()
                    .zip(&batch.digests)
                    .any(|it| it == (block.0, &digest))
            };
            if !batches.iter().any(signs) {
                cx.blame(from, BlameReason::AlteredBytes);
                break;
            }
            if let Verdict::Good(_) = self.handle_block(cx, from, version, block, digest) {
                good.push((block, bytes));
            }
        }
        Some(good)
    }
}

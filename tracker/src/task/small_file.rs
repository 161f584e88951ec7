//! Asks one holder for all of a [small file](crate::small_files), and verifies what it sends.

use bytes::Bytes;
use dfnode_gossip::PeerId;

use super::Task;
use super::plain_data::SmallFileRequest;
use crate::context::{Context, LinkActivity};
use crate::file::ids::{BlockDigest, BlockIndex, VersionId};
use crate::file::layout::Layout;
use crate::output::{BlameReason, Output, Verdict};
use crate::peers::failure_detector::{CHECK_TIME, NoAnswerReason, PAUSED_AFTER};
use crate::protocol::message::{Message, PeerRef, SignedBatch};
use crate::session::{FEW_LINKS, IDLE_TIMEOUT};
use crate::small_files::{FileMessage, MAX_FILE_WAIT};
use crate::wire;

/// While at most this many files are starting, a node with few links greets peers before it knows the length, which hides the handshakes
/// of a large file. Many files are probably small.
const FEW_STARTS: usize = 4;
/// This many neighbours are enough for a file that is small, or probably so. It then adds only a holder, if it has none.
const SMALL_FILE_NEIGHBOURS: usize = 4;

impl Task {
    /// Gets blocks from the peers that the coordinator has named, in a session unless the file is small.
    pub(super) fn meet(&mut self, cx: &mut Context<'_>, peers: &[PeerRef]) {
        let session = &self.session;
        let layout = session.meta.as_ref().map(|meta| meta.layout);
        let needs_blocks = layout.is_some()
            && !session.is_complete()
            && session.awaited.is_empty()
            && self.is_authorized();
        if layout.is_some() && !peers.is_empty() && self.is_relay.is_none() {
            let has_supplier = matches!(peers, [first, second, ..] if first == second);
            self.is_relay = Some(has_supplier);
            if !has_supplier && session.awaited.is_empty() && !session.is_complete() {
                cx.small_files.decline_waiting(self.id);
            }
        }
        if layout.is_some_and(|layout| !layout.is_small()) {
            if session.waits_in_company(cx.now) {
                // The first is a holder of missing blocks, if there is one.
                self.session
                    .add_neighbours(cx, &peers[..peers.len().min(1)]);
            } else {
                self.session.choose_neighbours(cx, peers);
            }
        } else if !needs_blocks {
            let may_be_large =
                layout.is_none() && cx.admission.len() <= FEW_STARTS && cx.links.len() < FEW_LINKS;
            if may_be_large || !cx.small_files.is_used {
                let mut unlinked = peers.to_vec();
                unlinked.retain(|named| !cx.small_files.peers.contains(&named.peer));
                if layout.is_none() && !may_be_large {
                    unlinked.truncate(SMALL_FILE_NEIGHBOURS);
                }
                self.session.choose_neighbours(cx, &unlinked);
            }
        } else if self.file_request.is_none()
            && !self.races_for_zone()
            && self.ask_for_file(cx, peers).is_none()
        {
            let count = if self.session.live_neighbours() < SMALL_FILE_NEIGHBOURS {
                peers.len()
            } else {
                usize::from(!self.session.is_supplied()).min(peers.len())
            };
            self.session.choose_neighbours(cx, &peers[..count]);
        }
    }

    /// Whether this node would get a small file without delay, and pass it on.
    pub(super) fn can_relay(&self, cx: &Context<'_>) -> bool {
        let session = &self.session;
        let is_hindered = cx.view.leech()
            || cx.slots.upload_limit.is_some()
            || session.limit.is_some()
            || session.window.is_some()
            || !session.outside.is_empty();
        let has_callers = self.waits() && !self.is_only_claimed();
        cx.small_files.is_used && has_callers && !is_hindered && self.is_relay != Some(false)
    }

    /// The length of a version that this node has or expects, if it is small. It is 0 before the `Welcome`, which a peer's
    /// request may overtake.
    pub(crate) fn length_to_give(&self, version: VersionId) -> Option<u64> {
        let relays = self.waits() && self.is_relay.unwrap_or(self.registration.offers_relay);
        if relays && self.version().is_none() {
            return Some(0);
        }
        let gives = relays || self.is_complete_and_signed() || !self.session.awaited.is_empty();
        self.small_layout(version).filter(|_| gives)?.length()
    }

    /// Asks the first of `peers`, which is a supplier or a holder. Returns `None` if a session serves better.
    fn ask_for_file(&mut self, cx: &mut Context<'_>, peers: &[PeerRef]) -> Option<()> {
        let (session, named) = (&self.session, peers.first()?);
        let holder = named.peer;
        let wants_all = session.wants && session.have.is_empty() && session.outside.is_empty();
        let is_far = cx.view.is_far(&holder);
        // Only a supplier brings the file into this zone for all.
        let is_usable = may_support(cx, &holder) && (!is_far || peers.get(1) == Some(named));
        let is_usable = is_usable && !(cx.outliers.contains(cx.now, &holder) && peers.len() > 1);
        let is_first_try = !self.has_asked_for_file && session.neighbour_count() == 0;
        if !wants_all || !is_usable || !is_first_try || session.limit.is_some() {
            return None;
        }
        if is_far && self.read_for_zone(cx, &holder) {
            return Some(());
        }
        if !cx.links.contains_key(&holder) {
            cx.out.push_back(Output::Connect {
                peer: named.clone(),
            });
        }
        self.has_asked_for_file = true;
        self.file_request = Some(Box::new(SmallFileRequest {
            holder,
            began: cx.now,
            is_sent: false,
            confirmed: cx.now,
            due: cx.now + cx.multiplier_for(&holder).period(CHECK_TIME),
            peers: peers.to_vec(),
        }));
        self.send_file_request(cx);
        Some(())
    }

    /// Sends the request as soon as the holder has said that it understands it.
    pub(crate) fn send_file_request(&mut self, cx: &mut Context<'_>) {
        if let (Some(version), Some(request)) = (self.version(), &mut self.file_request)
            && cx.small_files.peers.contains(&request.holder)
            && !std::mem::replace(&mut request.is_sent, true)
        {
            cx.small_files
                .send(request.holder, FileMessage::Ask(self.id, version));
        }
    }

    /// Ends the request to `holder`, if there is one, and opens a session for any blocks that are still missing.
    pub(crate) fn end_file_request(&mut self, cx: &mut Context<'_>, holder: &PeerId) {
        let request = self.file_request.take_if(|it| it.holder == *holder);
        if let Some(request) = request.filter(|_| self.session.wants) {
            self.session.add_neighbours(cx, &request.peers);
        }
    }

    /// Gives up on a holder that has paused or is gone, or that takes much longer than this host's other peers.
    pub(super) fn check_file_request(&mut self, cx: &mut Context<'_>) {
        let Some(request) = self.file_request.as_mut().filter(|it| cx.now >= it.due) else {
            return;
        };
        let (now, holder) = (cx.now, request.holder);
        let status = if cx.detector.is_heard_since(&holder, request.confirmed) {
            NoAnswerReason::CaughtUp
        } else {
            cx.status(holder, request.confirmed)
        };
        request.due = cx.detector.next_look(now);
        if status == NoAnswerReason::CaughtUp {
            // The file takes at least this long, which shows an overload before any file has come.
            cx.detector.note_file(now, holder, now - request.began);
            request.confirmed = now;
            request.due = now
                + cx.multiplier_for(&holder).period(
                    IDLE_TIMEOUT
                        .max((now - request.began) / 2)
                        .min(MAX_FILE_WAIT),
                );
        }
        let longest = cx.multiplier().timeout(MAX_FILE_WAIT) + cx.multiplier_for(&holder).slack();
        let is_late = now - request.began >= longest;
        if is_late {
            cx.outliers.note_failure(now, holder, request.began);
        }
        // A supplier's uploads fill its queue, so a late host check alone is not worth a session.
        let has_paused = status == NoAnswerReason::Paused
            && now - request.confirmed >= cx.multiplier().timeout(PAUSED_AFTER);
        let is_silent = has_paused || status == NoAnswerReason::Gone;
        if is_late || is_silent || !may_support(cx, &holder) || !self.session.wants {
            cx.small_files.send(holder, FileMessage::Cancel(self.id));
            self.end_file_request(cx, &holder);
        }
    }

    /// Withdraws the request because the callers or the version are gone. The next download may ask again.
    pub(super) fn cancel_file_request(&mut self, cx: &mut Context<'_>) {
        (self.has_asked_for_file, self.is_relay) = (false, None);
        if !self.session.is_complete() {
            cx.small_files.decline_waiting(self.id);
        }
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
        if let Some(request) = self.file_request.as_ref().filter(|it| it.holder == from) {
            cx.detector.note_file(cx.now, from, cx.now - request.began);
        }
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

/// Whether `peer` has sent `Supported`, or may yet do so on a new link.
fn may_support(cx: &Context<'_>, peer: &PeerId) -> bool {
    let is_new = |link: &LinkActivity| cx.now - link.opened < cx.multiplier().timeout(CHECK_TIME);
    cx.small_files.peers.contains(peer)
        || cx.small_files.is_used && !cx.is_isolated(peer) && cx.links.get(peer).is_none_or(is_new)
}

//! Receives a block from a QUIC stream or a lane.

use std::pin::pin;
use std::time::Duration;

use dfnode_base::ambient::Clock;
use dfnode_gossip::Now;
use dfnode_tracker::{BlockIndex, TaskId};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::body::{BlockAnnouncement, Body, BodyError, ChunkSource};
use super::header::BlockHeader;
use crate::connection::close::Close;
use crate::event_queue::{Arrival, EventSender, LinkBudget};
use crate::link::Link;

/// The minimum interval between progress events.
const FLOW_INTERVAL: Duration = Duration::from_millis(100);
/// A stream that delivers nothing for this long is abandoned. The session times out much earlier.
pub(crate) const STREAM_TIMEOUT: Duration = Duration::from_secs(30);

/// Receives and reports one block. Returns whether it arrived completely. An error closes the link.
///
/// An interrupted block is not reported: this node cancelled it, or it is resent another way, or the session times out.
/// The session could mistake such a report for the failure of a later request to the same peer.
pub(crate) async fn receive(
    chunks: &mut (impl ChunkSource + Send),
    link: &Link,
    block: BlockAnnouncement,
    arrivals: &EventSender,
) -> Result<bool, Close> {
    let entry = link.receiving().enter(&block.header);
    let mut incomplete = None;
    let outcome = tokio::select! {
        outcome = read_body(chunks, link, block, arrivals, &mut incomplete) => outcome,
        () = entry.stopped() => Err(BodyError::Lost),
    };
    if let Some(body) = incomplete {
        chunks.abandon(body);
    }
    match outcome {
        Ok(()) => Ok(true),
        Err(BodyError::Lost) => Ok(false),
        Err(BodyError::Fatal(close)) => Err(close),
    }
}

/// Reads and hashes the block, and reports it as soon as the last byte arrives. Until then the body is in `incomplete`.
async fn read_body(
    chunks: &mut impl ChunkSource,
    link: &Link,
    block: BlockAnnouncement,
    arrivals: &EventSender,
    incomplete: &mut Option<Body>,
) -> Result<(), BodyError> {
    let (from, header) = (link.peer(), block.header);
    arrivals.send(Arrival::Flow { from, header }).await?;
    let mut last_reported = Clock::now();
    let room = arrivals
        .permit_for(&link.receiving().share, header.length)
        .await?;
    let body = incomplete.insert(Body::new(block.payload_bytes(), block.compressed.is_none()));
    let mut deadline = pin!(sleep(STREAM_TIMEOUT));
    while !body.is_complete() {
        tokio::select! {
            biased;
            next = chunks.next(body) => next?,
            () = &mut deadline => return Err(BodyError::Lost),
        }
        if !body.is_complete() && flow_is_due(&mut last_reported) {
            deadline.as_mut().reset(Instant::now() + STREAM_TIMEOUT);
            arrivals.send(Arrival::Flow { from, header }).await?;
        }
    }
    let body = incomplete.take().expect("it was inserted above");
    let arrival = match body.finish() {
        (body, Some(digest)) => Arrival::Block {
            from,
            header,
            body,
            digest,
            room,
        },
        (frame, None) => Arrival::Compressed {
            from,
            header,
            frame,
            room,
        },
    };
    Ok(arrivals.send(arrival).await?)
}

fn flow_is_due(last_reported: &mut Now) -> bool {
    let now = Clock::now();
    let due = now - *last_reported >= FLOW_INTERVAL;
    if due {
        *last_reported = now;
    }
    due
}

/// The blocks that a peer is sending, so that one can be stopped.
#[derive(Debug, Default)]
pub(crate) struct Receiving {
    share: LinkBudget,
    entries: Mutex<Vec<(BlockHeader, CancellationToken)>>,
}

/// A block's registration in [`Receiving`], removed on drop.
pub(crate) struct ReceiveGuard<'a> {
    receiving: &'a Receiving,
    token: CancellationToken,
}

impl Receiving {
    fn enter(&self, header: &BlockHeader) -> ReceiveGuard<'_> {
        let token = CancellationToken::new();
        self.entries.lock().push((*header, token.clone()));
        ReceiveGuard {
            receiving: self,
            token,
        }
    }

    pub(crate) fn stop(&self, task: &TaskId, block: BlockIndex) {
        for (header, token) in self.entries.lock().iter() {
            if header.task == *task && header.block == block {
                token.cancel();
            }
        }
    }
}

impl ReceiveGuard<'_> {
    async fn stopped(&self) {
        self.token.cancelled().await;
    }
}

impl Drop for ReceiveGuard<'_> {
    fn drop(&mut self) {
        // Tokens cannot be compared, so cancel this one and remove all cancelled tokens.
        self.token.cancel();
        self.receiving
            .entries
            .lock()
            .retain(|(_, token)| !token.is_cancelled());
    }
}

//! Receives a block from a QUIC stream or a lane.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use dfnode_base::ambient::Clock;
use dfnode_base::buffers::Buffer;
use dfnode_gossip::Now;
use dfnode_tracker::{BlockDigest, BlockIndex, TaskId};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::arrival::{Arrival, Arrivals, Share};
use super::block_header::BlockHeader;
use super::close::Close;
use super::link::Link;

/// The minimum interval between progress events.
const FLOW_INTERVAL: Duration = Duration::from_millis(100);
/// A stream that delivers nothing for this long is abandoned. The session times out much earlier.
pub(super) const STREAM_TIMEOUT: Duration = Duration::from_secs(30);
/// Hashing advances in multiples of this, which is enough for BLAKE3 to use the processor's vector units.
const HASH_STRIDE: usize = 64 * 1024;

/// What a sender says before a block's payload.
#[derive(Clone, Copy, Debug)]
pub(super) struct Announced {
    pub(super) header: BlockHeader,
    /// The payload's length, if the block is compressed.
    pub(super) compressed: Option<u32>,
}

impl Announced {
    pub(super) const fn plain(header: BlockHeader) -> Self {
        Self {
            header,
            compressed: None,
        }
    }

    pub(super) fn payload_bytes(&self) -> usize {
        self.compressed.unwrap_or(self.header.length) as usize
    }
}

/// Where a block's bytes come from.
pub(super) trait ChunkSource {
    /// Appends the next bytes to `body`. Cancel safe.
    fn next(&mut self, body: &mut Body) -> impl Future<Output = Result<(), BodyError>> + Send;

    /// Takes a body that stays incomplete. Its unfilled part may hold bytes that the source still has to verify.
    fn abandon(&mut self, _body: Body) {}
}

/// Receives and reports one block. Returns whether it arrived completely. An error closes the link.
///
/// An interrupted block is not reported: this node cancelled it, or it is resent another way, or the session times out.
/// The session could mistake such a report for the failure of a later request to the same peer.
pub(super) async fn receive(
    chunks: &mut (impl ChunkSource + Send),
    link: &Link,
    block: Announced,
    arrivals: &Arrivals,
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

pub(super) enum BodyError {
    /// The transfer was interrupted or stalled.
    Lost,
    /// The link must end.
    Fatal(Close),
}

impl From<Close> for BodyError {
    fn from(close: Close) -> Self {
        Self::Fatal(close)
    }
}

/// Reads and hashes the block, and reports it as soon as the last byte arrives. Until then the body is in `incomplete`.
async fn read_body(
    chunks: &mut impl ChunkSource,
    link: &Link,
    block: Announced,
    arrivals: &Arrivals,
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

/// An incoming payload. A plain one is hashed as it arrives, while its bytes are in the processor's cache.
pub(super) struct Body {
    buffer: Buffer,
    filled: usize,
    hasher: Option<blake3::Hasher>,
    hashed: usize,
}

impl Body {
    pub(super) fn new(length: usize, is_plain: bool) -> Self {
        Self {
            buffer: Buffer::new(length),
            filled: 0,
            hasher: is_plain.then(blake3::Hasher::new),
            hashed: 0,
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.filled == self.buffer.len()
    }

    /// Appends a chunk. Exceeding the announced length is a protocol violation.
    pub(super) fn push(&mut self, chunk: &[u8]) -> Result<(), Close> {
        let target = self.unfilled().get_mut(..chunk.len());
        target.ok_or(Close::Violation)?.copy_from_slice(chunk);
        self.advance(chunk.len());
        Ok(())
    }

    /// The space for the missing bytes.
    pub(super) fn unfilled(&mut self) -> &mut [u8] {
        &mut self.buffer[self.filled..]
    }

    /// Appends the first `count` bytes of [`Self::unfilled`].
    pub(super) fn advance(&mut self, count: usize) {
        self.filled += count;
        // BLAKE3 is fastest on input that begins and ends at a multiple of a large power of two.
        self.hash_to(self.filled / HASH_STRIDE * HASH_STRIDE);
    }

    fn hash_to(&mut self, end: usize) {
        if let Some(hasher) = &mut self.hasher {
            hasher.update(&self.buffer[self.hashed..end]);
        }
        self.hashed = end;
    }

    /// Returns the payload and, if it is plain, its digest.
    pub(super) fn finish(mut self) -> (Bytes, Option<BlockDigest>) {
        self.hash_to(self.filled);
        let digest = self
            .hasher
            .map(|hasher| BlockDigest(*hasher.finalize().as_bytes()));
        (self.buffer.freeze(self.filled), digest)
    }
}

/// The blocks that a peer is sending, so that one can be stopped.
#[derive(Debug, Default)]
pub(crate) struct Receiving {
    share: Share,
    entries: std::sync::Mutex<Vec<(BlockHeader, CancellationToken)>>,
}

/// A block's registration in [`Receiving`], removed on drop.
pub(crate) struct Entry<'a> {
    receiving: &'a Receiving,
    token: CancellationToken,
}

impl Receiving {
    fn enter(&self, header: &BlockHeader) -> Entry<'_> {
        let token = CancellationToken::new();
        self.lock().push((*header, token.clone()));
        Entry {
            receiving: self,
            token,
        }
    }

    pub(crate) fn stop(&self, task: &TaskId, block: BlockIndex) {
        for (header, token) in self.lock().iter() {
            if header.task == *task && header.block == block {
                token.cancel();
            }
        }
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Vec<(BlockHeader, CancellationToken)>> {
        // A panic cannot leave the list inconsistent.
        self.entries
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

impl Entry<'_> {
    async fn stopped(&self) {
        self.token.cancelled().await;
    }
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        // Tokens cannot be compared, so cancel this one and remove all cancelled tokens.
        self.token.cancel();
        self.receiving
            .lock()
            .retain(|(_, token)| !token.is_cancelled());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_digest_is_independent_of_chunking() {
        let bytes: Vec<u8> = (0..300_000_u32).map(|i| (i % 251) as u8).collect();
        for piece in [1, 1350, 65_536, 300_000] {
            let mut body = Body::new(bytes.len(), true);
            for chunk in bytes.chunks(piece) {
                assert!(!body.is_complete());
                body.push(chunk).unwrap();
            }
            assert!(body.is_complete());
            assert_eq!(body.push(b"x"), Err(Close::Violation));
            let (whole, digest) = body.finish();
            assert_eq!(whole, bytes);
            assert_eq!(digest, Some(BlockDigest::of(&bytes)));
        }
    }
}

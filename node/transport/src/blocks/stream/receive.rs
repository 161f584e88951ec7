//! Receives the blocks that a peer sends on QUIC streams.

use bytes::Bytes;
use quinn::RecvStream;
use tokio::task::JoinSet;

use super::{CODE_GIVEN_UP, CODE_UNKNOWN_KIND, CODE_UNWANTED};
use crate::blocks::body::{BlockAnnouncement, Body, BodyError, ChunkSource};
use crate::blocks::header::{BlockHeader, HEADER_BYTES};
use crate::blocks::receiving::{STREAM_TIMEOUT, receive};
use crate::connection::close::Close;
use crate::connection::endpoint::MAX_BLOCK_STREAMS;
use crate::event_queue::EventSender;
use crate::link::Link;

/// Chunks read from QUIC at a time.
const READ_BATCH: usize = 32;

/// Receives the peer's blocks until the connection ends, then waits for the remaining stream tasks.
pub(crate) async fn accept(link: Link, arrivals: EventSender) -> Result<(), Close> {
    let mut streams = JoinSet::new();
    let ended = loop {
        tokio::select! {
            // QUIC's stream limit is not enough: it frees a stream before its block has been queued.
            stream = link.connection().accept_uni(), if streams.len() < MAX_BLOCK_STREAMS as usize => match stream {
                Ok(stream) => {
                    streams.spawn(take(link.clone(), stream, arrivals.clone()));
                }
                Err(_) => break Ok(()),
            },
            Some(received) = streams.join_next() => {
                if let Err(close) = received.unwrap_or(Err(Close::Unwanted)) {
                    close.close(link.connection());
                    break Err(close);
                }
            }
        }
    };
    while streams.join_next().await.is_some() {}
    ended
}

/// Receives one block. An error closes the link.
async fn take(link: Link, mut stream: RecvStream, arrivals: EventSender) -> Result<(), Close> {
    let Some(header) = read_header(&mut stream).await? else {
        return Ok(());
    };
    if receive(
        &mut stream,
        &link,
        BlockAnnouncement::plain(header),
        &arrivals,
    )
    .await?
    {
        return expect_end(&mut stream).await;
    }
    // This fails only if the stream has already ended.
    let _ = stream.stop(CODE_UNWANTED);
    Ok(())
}

impl ChunkSource for RecvStream {
    async fn next(&mut self, body: &mut Body) -> Result<(), BodyError> {
        let mut chunks = [const { Bytes::new() }; READ_BATCH];
        let Ok(Some(count)) = self.read_chunks(&mut chunks).await else {
            return Err(BodyError::Lost);
        };
        for chunk in &chunks[..count] {
            body.push(chunk)?;
        }
        Ok(())
    }
}

/// `None` if the stream ended before its header, or is of a kind that this node does not know.
async fn read_header(stream: &mut RecvStream) -> Result<Option<BlockHeader>, Close> {
    let mut bytes = [0; HEADER_BYTES];
    let read = tokio::time::timeout(STREAM_TIMEOUT, stream.read_exact(&mut bytes)).await;
    if !matches!(read, Ok(Ok(()))) {
        let _ = stream.stop(CODE_GIVEN_UP);
        return Ok(None);
    }
    let header = BlockHeader::decode_known(&bytes)?;
    if header.is_none() {
        let _ = stream.stop(CODE_UNKNOWN_KIND);
    }
    Ok(header)
}

/// Reads the end of the stream. Dropping the stream earlier would look like a refusal to the sender.
async fn expect_end(stream: &mut RecvStream) -> Result<(), Close> {
    match tokio::time::timeout(STREAM_TIMEOUT, stream.read_chunk(1, true)).await {
        Ok(Ok(Some(_))) => Err(Close::Violation),
        Ok(Ok(None) | Err(_)) | Err(_) => Ok(()),
    }
}

//! The lanes that a peer opens for its blocks.

use tokio::sync::mpsc;
use tokio::task::{JoinSet, yield_now};
use tokio::time::timeout;

use super::connection::{Lane, LaneStream};
use super::protocol::{BlockReader, NOT_TAKEN, TAKEN};
use super::scaling::MAX_LANES_PER_LINK;
use super::{framed, v1};
use crate::blocks::body::BodyError;
use crate::blocks::receiving::{STREAM_TIMEOUT, receive};
use crate::connection::close::Close;
use crate::event_queue::EventSender;
use crate::link::Link;

/// The limit on lanes from one peer: the newest, and as many whose failure is not yet detected.
const MAX_LANES: usize = 2 * MAX_LANES_PER_LINK;
/// A lane yields its thread after this many bytes. The event loop may share the thread, and must request more blocks
/// before the socket runs empty. Yielding after every block would send each request in a packet of its own.
const YIELD_BYTES: usize = 2 * 1024 * 1024;

/// Receives blocks from the peer's lanes until the link ends.
pub(crate) async fn accept(
    link: Link,
    mut opened: mpsc::Receiver<Lane>,
    arrivals: EventSender,
) -> Result<(), Close> {
    let mut lanes = JoinSet::new();
    let ended = loop {
        tokio::select! {
            _ = link.connection().closed() => break Ok(()),
            Some(lane) = opened.recv(), if lanes.len() < MAX_LANES => {
                lanes.spawn(serve(lane, link.clone(), arrivals.clone()));
            }
            Some(ended) = lanes.join_next() => {
                if let Err(close) = ended.unwrap_or(Err(Close::Unwanted)) {
                    close.close(link.connection());
                    break Err(close);
                }
            }
        }
    };
    lanes.shutdown().await;
    ended
}

/// Receives a lane's blocks. An error closes the link.
async fn serve(lane: Lane, link: Link, arrivals: EventSender) -> Result<(), Close> {
    match lane.wire {
        LaneStream::V1(stream) => {
            read_blocks(&mut v1::Reader::new(*stream), &link, &arrivals).await
        }
        LaneStream::Framed(read, write) => {
            read_blocks(&mut framed::Reader::new(*read, *write), &link, &arrivals).await
        }
    }
}

async fn read_blocks(
    reader: &mut impl BlockReader,
    link: &Link,
    arrivals: &EventSender,
) -> Result<(), Close> {
    let mut since_yield = 0;
    while let Some(block) = reader.header().await? {
        let is_here = receive(reader, link, block, arrivals).await?;
        let answer = if is_here { TAKEN } else { NOT_TAKEN };
        if reader.answer(answer).await.is_err() || !skip(reader).await? {
            break;
        }
        since_yield += block.payload_bytes();
        if since_yield >= YIELD_BYTES {
            since_yield = 0;
            yield_now().await;
        }
    }
    Ok(())
}

/// Skips the rest of an unwanted block. Returns whether the lane is still usable.
pub(super) async fn skip(reader: &mut impl BlockReader) -> Result<bool, Close> {
    while reader.remaining() > 0 {
        match timeout(STREAM_TIMEOUT, reader.skip_some()).await {
            Ok(Ok(())) => {}
            Ok(Err(BodyError::Fatal(close))) => return Err(close),
            Ok(Err(BodyError::Lost)) => return Ok(reader.remaining() == 0),
            Err(_) => return Ok(false),
        }
    }
    Ok(true)
}

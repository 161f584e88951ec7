//! Block transfer over QUIC. Each block has its own stream, which avoids head-of-line blocking.

mod receive;

use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use quinn::{Connection, SendStream, VarInt};
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};

pub(crate) use self::receive::accept;
use super::body::BlockAnnouncement;
use super::header::BlockHeader;
use super::throttle::{SIZES, Throttle, size_index};
use crate::connection::endpoint::CONNECTION_WINDOW_BYTES;

/// Error codes for streams that end early.
const CODE_UNWANTED: VarInt = VarInt::from_u32(1);
const CODE_GIVEN_UP: VarInt = VarInt::from_u32(2);
const CODE_UNKNOWN_KIND: VarInt = VarInt::from_u32(3);

/// Why a block was not delivered. Partial data is discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendBlockError {
    /// The receiver does not want it any more.
    #[error("the receiver does not want the block")]
    Stopped,
    /// The link or the block's stream was closed.
    #[error("the link is closed")]
    Closed,
    /// The header's length differs from the body's.
    #[error("the block's header does not fit its body")]
    WrongLength,
}

/// Resets the stream on drop, so that dropping the send future cancels an undelivered block.
struct ResetOnDrop(SendStream);

impl Drop for ResetOnDrop {
    fn drop(&mut self) {
        // This fails only if the stream has already ended.
        let _ = self.0.reset(CODE_GIVEN_UP);
    }
}

/// The part of a link's window that blocks may fill. The rest is kept for messages.
///
/// QUIC's windows count what was written, not what was sent: once blocks have filled one, a message would wait until
/// enough of them is acknowledged (seconds on a busy link), whatever its priority.
const BLOCK_WINDOW_BYTES: u32 = CONNECTION_WINDOW_BYTES / 4 * 3;
const WINDOW_UNIT_BYTES: u32 = 1024;

/// Orders and limits a link's outgoing blocks.
///
/// Blocks are sent one after another, so the receiver can forward the first long before the last arrives. Stream
/// priorities enforce this, because disabling quinn's stream fairness would delay messages too.
#[derive(Debug)]
pub(crate) struct Outbox {
    turn: AtomicU32,
    room: Semaphore,
    /// Under a limit, one block of each size is written at a time. Together they fit in the window.
    writing: [Mutex<()>; SIZES],
}

impl Default for Outbox {
    fn default() -> Self {
        let units = BLOCK_WINDOW_BYTES / WINDOW_UNIT_BYTES;
        Self {
            turn: AtomicU32::new(0),
            room: Semaphore::new(units as usize),
            writing: Default::default(),
        }
    }
}

impl Outbox {
    /// Returns a priority below all earlier ones. Wraps after a billion blocks.
    fn next_priority(&self) -> i32 {
        let turn = self.turn.fetch_add(1, Ordering::Relaxed) % (1 << 30);
        -i32::try_from(turn).unwrap_or(i32::MAX)
    }

    /// Reserves window space until the block is acknowledged. Waiters are served in order.
    async fn permit_for(
        &self,
        header: &BlockHeader,
    ) -> Result<SemaphorePermit<'_>, SendBlockError> {
        // One unit more for the header.
        let units = header.length.div_ceil(WINDOW_UNIT_BYTES).saturating_add(1);
        let room = self.room.acquire_many(units).await;
        room.map_err(|_| SendBlockError::Closed)
    }
}

/// Sends one block; resolves when the receiver's transport has all of it.
pub(crate) async fn send(
    connection: &Connection,
    outbox: &Outbox,
    header: BlockHeader,
    mut body: Bytes,
    throttle: Option<&Throttle>,
) -> Result<(), SendBlockError> {
    let writing = match throttle {
        Some(_) => Some(outbox.writing[size_index(&header)].lock().await),
        None => None,
    };
    let _permit = tokio::select! {
        room = outbox.permit_for(&header) => room?,
        _ = connection.closed() => return Err(SendBlockError::Closed),
    };
    let stream = connection
        .open_uni()
        .await
        .map_err(|_| SendBlockError::Closed)?;
    let mut stream = ResetOnDrop(stream);
    // This fails only on a closed stream, which the next write reports.
    let _ = stream.0.set_priority(outbox.next_priority());
    let block = BlockAnnouncement::plain(header);
    let start = Bytes::copy_from_slice(&header.encode());
    if let Some(throttle) = throttle {
        write(&mut stream.0, &mut [start]).await?;
        while !body.is_empty() {
            let sent = block.payload_bytes() - body.len();
            let length = throttle.next_slice(block, sent, body.len()).await;
            write(&mut stream.0, &mut [body.split_to(length)]).await?;
        }
    } else {
        write(&mut stream.0, &mut [start, body]).await?;
    }
    drop(writing);
    stream.0.finish().map_err(|_| SendBlockError::Closed)?;
    match stream.0.stopped().await {
        Ok(None) => Ok(()),
        Ok(Some(_)) => Err(SendBlockError::Stopped),
        Err(_) => Err(SendBlockError::Closed),
    }
}

async fn write(stream: &mut SendStream, chunks: &mut [Bytes]) -> Result<(), SendBlockError> {
    let written = stream.write_all_chunks(chunks).await;
    written.map_err(|error| match error {
        quinn::WriteError::Stopped(_) => SendBlockError::Stopped,
        quinn::WriteError::ConnectionLost(_)
        | quinn::WriteError::ClosedStream
        | quinn::WriteError::ZeroRttRejected => SendBlockError::Closed,
    })
}

#[cfg(test)]
mod tests {
    use dfnode_tracker::{BlockIndex, MAX_BLOCK_BYTES, TaskId, VersionId};
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn blocks_leave_window_space_for_messages() {
        let outbox = Outbox::default();
        let header = BlockHeader {
            task: TaskId::from_bytes([1; 32]),
            version: VersionId::from_bytes([2; 32]),
            block: BlockIndex(0),
            length: MAX_BLOCK_BYTES,
        };
        let mut held = Vec::new();
        while let Some(room) = outbox.permit_for(&header).now_or_never() {
            held.push(room.unwrap());
        }
        let held_bytes = held.len() * MAX_BLOCK_BYTES as usize;
        assert!(
            (1..=BLOCK_WINDOW_BYTES as usize).contains(&held_bytes),
            "{held_bytes}"
        );
        held.pop();
        assert!(outbox.permit_for(&header).now_or_never().is_some());
    }
}

//! The lanes that a peer opens for its blocks.

use std::io;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{CANCELLED, Lane, NOT_TAKEN, PART_BYTES, PART_FOLLOWS, Stream, TAKEN};
use crate::transport::arrival::Arrivals;
use crate::transport::block_header::{BlockHeader, HEADER_BYTES, HeaderError};
use crate::transport::close::Close;
use crate::transport::link::Link;
use crate::transport::receiving::{Body, BodyError, ChunkSource, STREAM_TIMEOUT, receive};

/// The limit on lanes from one peer: the newest, and one whose failure is not yet detected.
const MAX_LANES: usize = 2;

/// Receives blocks from the peer's lanes until the link ends.
pub(in crate::transport) async fn accept(
    link: Link,
    mut opened: mpsc::Receiver<Lane>,
    arrivals: Arrivals,
) -> Result<(), Close> {
    let mut lanes = JoinSet::new();
    let ended = loop {
        tokio::select! {
            _ = link.connection().closed() => break Ok(()),
            Some(lane) = opened.recv(), if lanes.len() < MAX_LANES => {
                lanes.spawn(Reader::new(lane).serve(link.clone(), arrivals.clone()));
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

struct Reader {
    stream: Stream,
    _room: OwnedSemaphorePermit,
    /// The bytes remaining in the current block and in its current part.
    block: usize,
    part: usize,
}

impl Reader {
    fn new(lane: Lane) -> Self {
        let Lane { stream, room } = lane;
        Self {
            stream,
            _room: room,
            block: 0,
            part: 0,
        }
    }

    /// Receives blocks in sequence. An error closes the link.
    async fn serve(mut self, link: Link, arrivals: Arrivals) -> Result<(), Close> {
        while let Some(header) = self.header().await? {
            let is_here = receive(&mut self, &link, &header, &arrivals).await?;
            let answer = if is_here { TAKEN } else { NOT_TAKEN };
            if self.answer(answer).await.is_err() || !self.skip().await? {
                break;
            }
        }
        Ok(())
    }

    /// Reads the next header, or returns `None` to end the lane. An unknown kind ends it too, because data of unknown
    /// length cannot be skipped.
    async fn header(&mut self) -> Result<Option<BlockHeader>, Close> {
        let mut bytes = [0; HEADER_BYTES];
        if self.stream.read_exact(&mut bytes).await.is_err() {
            return Ok(None);
        }
        match BlockHeader::decode(&bytes) {
            Ok(header) => {
                (self.block, self.part) = (header.length as usize, 0);
                Ok(Some(header))
            }
            Err(HeaderError::UnknownKind(_)) => Ok(None),
            Err(HeaderError::Length(_)) => Err(Close::Violation),
        }
    }

    async fn answer(&mut self, answer: u8) -> io::Result<()> {
        self.stream.write_u8(answer).await?;
        self.stream.flush().await
    }

    /// Skips the rest of an unwanted block. Returns whether the lane is still usable.
    async fn skip(&mut self) -> Result<bool, Close> {
        while self.block > 0 {
            match timeout(STREAM_TIMEOUT, self.take(|_| Ok(()))).await {
                Ok(Ok(())) => {}
                Ok(Err(BodyError::Fatal(close))) => return Err(close),
                Ok(Err(BodyError::Lost)) => return Ok(self.block == 0),
                Err(_) => return Ok(false),
            }
        }
        Ok(true)
    }

    /// Passes the block's next bytes to `to`. Cancel safe.
    async fn take(&mut self, to: impl FnOnce(&[u8]) -> Result<(), Close>) -> Result<(), BodyError> {
        if self.part == 0 {
            match self.stream.read_u8().await {
                Ok(PART_FOLLOWS) => self.part = self.block.min(PART_BYTES),
                Ok(CANCELLED) => {
                    self.block = 0;
                    return Err(BodyError::Lost);
                }
                Ok(_) => return Err(Close::Violation.into()),
                Err(_) => return Err(BodyError::Lost),
            }
        }
        let Ok(bytes @ [_, ..]) = self.stream.fill_buf().await else {
            return Err(BodyError::Lost);
        };
        let count = bytes.len().min(self.part);
        let taken = to(&bytes[..count]);
        self.stream.consume(count);
        self.part -= count;
        self.block -= count;
        Ok(taken?)
    }
}

impl ChunkSource for Reader {
    async fn next(&mut self, body: &mut Body) -> Result<(), BodyError> {
        self.take(|bytes| body.push(bytes)).await
    }
}

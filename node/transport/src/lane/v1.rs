//! The lane protocol `dfnode-lane/1`: blocks inside TLS. It is spoken with nodes of the first release, and where
//! either end is set to standard TLS.
//!
//! ```text
//! sender   → header as on QUIC ‖ parts, each 1 ‖ up to PART_BYTES of the block; 0 instead of a part cancels the block
//! receiver → one answer byte per header
//! ```

use std::io;

use bytes::{Buf as _, Bytes};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, WriteHalf};

use super::protocol::{AnswerReader, BlockReader, BlockWriter, OutgoingBlock, Stream};
use crate::blocks::body::{BlockAnnouncement, Body, BodyError, ChunkSource};
use crate::blocks::header::{BlockHeader, HEADER_BYTES};
use crate::connection::close::Close;

/// A part and its marker byte fill exactly four TLS records.
const PART_BYTES: usize = 64 * 1024 - 1;
const PART_FOLLOWS: u8 = 1;
const CANCELLED: u8 = 0;

impl BlockWriter for WriteHalf<Stream> {
    async fn write_block(&mut self, outgoing: &OutgoingBlock) -> io::Result<()> {
        let mut start = Bytes::copy_from_slice(&outgoing.block.header.encode());
        let mut sent = 0;
        while sent < outgoing.payload.len() {
            let within_part = sent % PART_BYTES;
            if within_part == 0 && outgoing.unwanted.is_cancelled() {
                let mut bytes = start.chain(&[CANCELLED][..]);
                self.write_all_buf(&mut bytes).await?;
                break;
            }
            let marker: &[u8] = if within_part == 0 {
                &[PART_FOLLOWS]
            } else {
                &[]
            };
            let slice = outgoing.slice(sent, PART_BYTES - within_part).await;
            sent += slice.len();
            let mut bytes = start.chain(marker).chain(slice);
            self.write_all_buf(&mut bytes).await?;
            start = Bytes::new();
        }
        self.flush().await
    }
}

impl AnswerReader for ReadHalf<Stream> {
    async fn read_answer(&mut self) -> io::Result<u8> {
        self.read_u8().await
    }
}

/// The receiving end.
pub(super) struct Reader {
    stream: Stream,
    /// The bytes remaining in the current block and in its current part.
    block: usize,
    part: usize,
}

impl BlockReader for Reader {
    async fn header(&mut self) -> Result<Option<BlockAnnouncement>, Close> {
        let mut bytes = [0; HEADER_BYTES];
        if self.stream.read_exact(&mut bytes).await.is_err() {
            return Ok(None);
        }
        let block = BlockHeader::decode_known(&bytes)?.map(BlockAnnouncement::plain);
        (self.block, self.part) = (block.map_or(0, |block| block.payload_bytes()), 0);
        Ok(block)
    }

    async fn answer(&mut self, answer: u8) -> io::Result<()> {
        self.stream.write_u8(answer).await?;
        self.stream.flush().await
    }

    fn remaining(&self) -> usize {
        self.block
    }

    async fn skip_some(&mut self) -> Result<(), BodyError> {
        self.take(|_| Ok(())).await
    }
}

impl Reader {
    pub(super) const fn new(stream: Stream) -> Self {
        Self {
            stream,
            block: 0,
            part: 0,
        }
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

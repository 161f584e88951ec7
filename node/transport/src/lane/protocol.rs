//! What each lane protocol must provide.

use std::io;

use bytes::Bytes;
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

use crate::blocks::body::{BlockAnnouncement, BodyError, ChunkSource};
use crate::blocks::throttle::Throttle;
use crate::connection::close::Close;

pub(crate) type Stream = tokio_rustls::TlsStream<BufReader<TcpStream>>;

/// The receiver's answers: the block arrived completely, or it is unwanted or incomplete.
pub(super) const TAKEN: u8 = 1;
pub(super) const NOT_TAKEN: u8 = 2;

/// What a [`BlockWriter`] needs of a job.
#[derive(Debug)]
pub(super) struct OutgoingBlock {
    pub(super) block: BlockAnnouncement,
    pub(super) payload: Bytes,
    pub(super) unwanted: CancellationToken,
    pub(super) throttle: Option<Throttle>,
}

impl OutgoingBlock {
    /// Waits until up to `most` bytes at offset `at` may be sent, and returns them.
    pub(super) async fn slice(&self, at: usize, most: usize) -> &[u8] {
        let mut length = most.min(self.payload.len() - at);
        if let Some(throttle) = &self.throttle {
            length = throttle.next_slice(self.block, at, length).await;
        }
        &self.payload[at..at + length]
    }
}

/// The sending end of a lane protocol.
pub(super) trait BlockWriter {
    /// Writes a block, or its beginning if it becomes unwanted.
    async fn write_block(&mut self, outgoing: &OutgoingBlock) -> io::Result<()>;

    /// The most payload bytes that several blocks may have together in [`Self::write_run`].
    fn run_bytes(&self) -> usize {
        0
    }

    /// Writes one block, or several that have no throttle.
    async fn write_run(&mut self, run: &[OutgoingBlock]) -> io::Result<()> {
        for outgoing in run {
            self.write_block(outgoing).await?;
        }
        Ok(())
    }
}

/// Reads the receiver's answers in a lane protocol.
pub(super) trait AnswerReader {
    async fn read_answer(&mut self) -> io::Result<u8>;
}

/// The receiving end of a lane protocol.
pub(super) trait BlockReader: ChunkSource + Send {
    /// Reads the next header, or returns `None` to end the lane. An unknown kind ends it too, because data of unknown
    /// length cannot be skipped.
    async fn header(&mut self) -> Result<Option<BlockAnnouncement>, Close>;

    /// Answers the current block. [`TAKEN`] may wait for the answers to further blocks that have already arrived.
    async fn answer(&mut self, answer: u8) -> io::Result<()>;

    /// The payload bytes of the current block that are still to come.
    fn remaining(&self) -> usize;

    /// Drops the next bytes of the current block.
    async fn skip_some(&mut self) -> Result<(), BodyError>;
}

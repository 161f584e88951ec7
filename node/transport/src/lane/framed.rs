//! Versions 3 to 5 of the lane protocol: blocks in [records](super::records), optionally compressed.
//!
//! ```text
//! sender   → a record with the header ‖ records with the payload; an empty record cancels the block
//! receiver → an empty record, then one record per header with the answer byte
//! ```
//!
//! The header of a compressed block is followed, in the same record, by the payload's length (u32, little endian).
//! From version 4 on, a record's tag covers its [`Kind`]. Version 5 allows [several lanes](super::spread).

use std::io;

use super::cipher::{Cipher, Kind, Secret, Suite};
use super::protocol::{AnswerReader, BlockReader, BlockWriter, OutgoingBlock, Stream};
use super::records::{RecordReader, RecordWriter};
use crate::block_body::{BlockAnnouncement, Body, BodyError, ChunkSource};
use crate::block_header::{BlockHeader, HEADER_BYTES};
use crate::close::Close;

const EXPORTER_LABEL: &[u8] = b"EXPORTER-dfnode-lane/3";

/// Leaves TLS after its handshake, and continues with records.
pub(super) async fn start(
    stream: Stream,
    suite: Suite,
) -> io::Result<(RecordReader, RecordWriter)> {
    let (socket, tls): (_, rustls::Connection) = match stream {
        Stream::Client(stream) => {
            let (socket, tls) = stream.into_inner();
            (socket, tls.into())
        }
        Stream::Server(stream) => {
            let (socket, tls) = stream.into_inner();
            (socket, tls.into())
        }
    };
    let export = |context: &[u8]| {
        tls.export_keying_material(Secret::default(), EXPORTER_LABEL, Some(context))
            .map(|secret| Cipher::new(suite, secret))
            .map_err(io::Error::other)
    };
    let (blocks, answers) = (export(b"blocks")?, export(b"answers")?);
    let (read, write) = socket.into_inner().into_split();
    // The sender waits for the receiver's first record. Otherwise the receiver's TLS could read past the handshake.
    if matches!(tls, rustls::Connection::Client(_)) {
        let mut reader = RecordReader::new(read, answers);
        reader.read(Kind::Ready, &mut []).await?;
        Ok((reader, RecordWriter::new(write, blocks)))
    } else {
        let mut writer = RecordWriter::new(write, answers);
        writer.write(&[(Kind::Ready, &[])]).await?;
        Ok((RecordReader::new(read, blocks), writer))
    }
}

impl BlockWriter for RecordWriter {
    async fn write_block(&mut self, outgoing: &OutgoingBlock) -> io::Result<()> {
        let header = encode_header(outgoing.block);
        let first = outgoing.slice(0, self.content_bytes()).await;
        self.write(&[(Kind::Header, &header), (Kind::Payload, first)])
            .await?;
        let mut sent = first.len();
        while sent < outgoing.payload.len() {
            let next = outgoing.slice(sent, self.content_bytes());
            let Some(content) = outgoing.unwanted.run_until_cancelled(next).await else {
                return self.write(&[(Kind::Payload, &[])]).await;
            };
            self.write(&[(Kind::Payload, content)]).await?;
            sent += content.len();
        }
        Ok(())
    }
}

impl AnswerReader for RecordReader {
    async fn read_answer(&mut self) -> io::Result<u8> {
        let mut answer = [0];
        self.read(Kind::Answer, &mut answer).await?;
        Ok(answer[0])
    }
}

/// The receiving end.
pub(super) struct Reader {
    blocks: RecordReader,
    answers: RecordWriter,
    /// The payload bytes of the current block that are still to come.
    remaining: usize,
    /// Whether a record failed. Anybody on the path can cause that, so it ends the lane and blames nobody.
    is_broken: bool,
}

impl Reader {
    pub(super) const fn new(blocks: RecordReader, answers: RecordWriter) -> Self {
        Self {
            blocks,
            answers,
            remaining: 0,
            is_broken: false,
        }
    }

    /// Accounts for one read of the payload. Returns how many bytes it completed.
    fn count(&mut self, read: &io::Result<Option<usize>>) -> Result<usize, BodyError> {
        match *read {
            Ok(None) => return Ok(0),
            Ok(Some(0)) => self.remaining = 0,
            Ok(Some(length)) if length <= self.remaining => {
                self.remaining -= length;
                return Ok(length);
            }
            Ok(Some(_)) | Err(_) => self.is_broken = true,
        }
        Err(BodyError::Lost)
    }
}

impl BlockReader for Reader {
    async fn header(&mut self) -> Result<Option<BlockAnnouncement>, Close> {
        let mut buffer = [0; HEADER_BYTES + size_of::<u32>()];
        let Ok(record) = self.blocks.read(Kind::Header, &mut buffer).await else {
            return Ok(None);
        };
        let block = decode_header(record)?;
        self.remaining = block.map_or(0, |block| block.payload_bytes());
        Ok(block)
    }

    async fn answer(&mut self, answer: u8) -> io::Result<()> {
        if self.is_broken {
            // Without an answer the sender repeats the block over the link.
            return Err(io::ErrorKind::InvalidData.into());
        }
        self.answers.write(&[(Kind::Answer, &[answer])]).await
    }

    fn remaining(&self) -> usize {
        self.remaining
    }

    async fn skip_some(&mut self) -> Result<(), BodyError> {
        let read = self.blocks.skip_some(Kind::Payload).await;
        self.count(&read).map(drop)
    }
}

impl ChunkSource for Reader {
    async fn next(&mut self, body: &mut Body) -> Result<(), BodyError> {
        let read = self.blocks.read_some(Kind::Payload, body.unfilled()).await;
        body.advance(self.count(&read)?);
        Ok(())
    }

    fn abandon(&mut self, mut body: Body) {
        self.blocks.abandon(body.unfilled());
    }
}

pub(super) fn encode_header(block: BlockAnnouncement) -> Vec<u8> {
    let mut header = block.header.encode().to_vec();
    header.extend(block.compressed.into_iter().flat_map(u32::to_le_bytes));
    header
}

pub(super) fn decode_header(record: &[u8]) -> Result<Option<BlockAnnouncement>, Close> {
    let (header, rest) = record.split_first_chunk().ok_or(Close::Violation)?;
    let Some(header) = BlockHeader::decode_known(header)? else {
        return Ok(None);
    };
    let compressed = match rest.try_into().map(u32::from_le_bytes) {
        Ok(length) if (1..header.length).contains(&length) => Some(length),
        Err(_) if rest.is_empty() => None,
        Ok(_) | Err(_) => return Err(Close::Violation),
    };
    Ok(Some(BlockAnnouncement { header, compressed }))
}

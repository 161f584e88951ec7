//! Versions 3 to 5 of the lane protocol: blocks in [records](super::records), optionally compressed.
//!
//! ```text
//! sender   → a record with the header ‖ records with the payload; an empty record cancels the block
//! receiver → an empty record, then one record per header with the answer byte
//! ```
//!
//! The header of a compressed block is followed, in the same record, by the payload's length (u32, little endian).
//! From version 4 on, a record's tag covers its [`RecordKind`]. Version 5 allows [several lanes](super::scaling).

use std::io;
use std::pin::pin;

use futures::future::poll_immediate;

use super::cipher::{Cipher, RecordKind, Secret, Suite};
use super::protocol::{AnswerReader, BlockReader, BlockWriter, OutgoingBlock, Stream, TAKEN};
use super::records::{RecordReader, RecordWriter};
use crate::blocks::body::{BlockAnnouncement, Body, BodyError, ChunkSource};
use crate::blocks::header::{BlockHeader, HEADER_BYTES};
use crate::connection::close::Close;

const EXPORTER_LABEL: &[u8] = b"EXPORTER-dfnode-lane/3";
/// Answers wait for each other only until their blocks have so many bytes, or are so many. The sender needs them to go on.
const MAX_UNANSWERED_BYTES: usize = 1024 * 1024;
const MAX_UNANSWERED_BLOCKS: usize = 32;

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
        reader.read(RecordKind::Ready, &mut []).await?;
        Ok((reader, RecordWriter::new(write, blocks)))
    } else {
        let mut writer = RecordWriter::new(write, answers);
        writer.write(&[(RecordKind::Ready, &[])]).await?;
        Ok((RecordReader::new(read, blocks), writer))
    }
}

impl BlockWriter for RecordWriter {
    async fn write_block(&mut self, outgoing: &OutgoingBlock) -> io::Result<()> {
        let header = encode_header(outgoing.block);
        let first = outgoing.slice(0, self.content_bytes()).await;
        self.write(&[(RecordKind::Header, &header), (RecordKind::Payload, first)])
            .await?;
        let mut sent = first.len();
        while sent < outgoing.payload.len() {
            let next = outgoing.slice(sent, self.content_bytes());
            let Some(content) = outgoing.unwanted.run_until_cancelled(next).await else {
                return self.write(&[(RecordKind::Payload, &[])]).await;
            };
            self.write(&[(RecordKind::Payload, content)]).await?;
            sent += content.len();
        }
        Ok(())
    }

    fn run_bytes(&self) -> usize {
        self.content_bytes()
    }

    async fn write_run(&mut self, run: &[OutgoingBlock]) -> io::Result<()> {
        if let [outgoing] = run {
            return self.write_block(outgoing).await;
        }
        let headers: Vec<_> = run.iter().map(|it| encode_header(it.block)).collect();
        let mut contents = Vec::with_capacity(2 * run.len());
        for (header, outgoing) in headers.iter().zip(run) {
            contents.push((RecordKind::Header, &header[..]));
            contents.push((RecordKind::Payload, &outgoing.payload[..]));
        }
        self.write(&contents).await
    }
}

impl AnswerReader for RecordReader {
    async fn read_answer(&mut self) -> io::Result<u8> {
        let mut answer = [0];
        self.read(RecordKind::Answer, &mut answer).await?;
        Ok(answer[0])
    }
}

/// The answers that have yet to be sent.
struct UnsentAcks {
    writer: RecordWriter,
    owed: Vec<u8>,
    /// The payload bytes of the blocks that have begun since the last answer was sent.
    bytes: usize,
}

impl UnsentAcks {
    async fn send(&mut self) -> io::Result<()> {
        if !self.owed.is_empty() {
            let contents: Vec<_> = self
                .owed
                .chunks(1)
                .map(|it| (RecordKind::Answer, it))
                .collect();
            self.writer.write(&contents).await?;
            self.owed.clear();
            self.bytes = 0;
        }
        Ok(())
    }
}

/// The receiving end.
pub(super) struct Reader {
    blocks: RecordReader,
    answers: UnsentAcks,
    /// The payload bytes of the current block that are still to come.
    remaining: usize,
    /// Whether a record failed. Anybody on the path can cause that, so it ends the lane and blames nobody.
    is_broken: bool,
}

impl Reader {
    pub(super) const fn new(blocks: RecordReader, answers: RecordWriter) -> Self {
        Self {
            blocks,
            answers: UnsentAcks {
                writer: answers,
                owed: Vec::new(),
                bytes: 0,
            },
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
        let read = async {
            let mut read = pin!(self.blocks.read(RecordKind::Header, &mut buffer));
            if let Some(record) = poll_immediate(&mut read).await {
                return record.map(decode_header);
            }
            self.answers.send().await?;
            read.await.map(decode_header)
        };
        let Some(block) = read.await.unwrap_or(Ok(None))? else {
            return Ok(None);
        };
        self.remaining = block.payload_bytes();
        let must_answer = !self.answers.owed.is_empty() && !self.blocks.has_arrived(self.remaining);
        if must_answer && self.answers.send().await.is_err() {
            return Ok(None);
        }
        self.answers.bytes += self.remaining;
        Ok(Some(block))
    }

    async fn answer(&mut self, answer: u8) -> io::Result<()> {
        if self.is_broken {
            // Without an answer the sender repeats the block over the link.
            return Err(io::ErrorKind::InvalidData.into());
        }
        self.answers.owed.push(answer);
        if answer != TAKEN
            || self.answers.bytes >= MAX_UNANSWERED_BYTES
            || self.answers.owed.len() >= MAX_UNANSWERED_BLOCKS
        {
            self.answers.send().await?;
        }
        Ok(())
    }

    fn remaining(&self) -> usize {
        self.remaining
    }

    async fn skip_some(&mut self) -> Result<(), BodyError> {
        let read = self.blocks.skip_some(RecordKind::Payload).await;
        self.count(&read).map(drop)
    }
}

impl ChunkSource for Reader {
    async fn next(&mut self, body: &mut Body) -> Result<(), BodyError> {
        let read = self
            .blocks
            .read_some(RecordKind::Payload, body.unfilled())
            .await;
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

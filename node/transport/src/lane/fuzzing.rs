//! The fuzz target for a lane's records, its blocks and their decompression.
//!
//! The input describes what a member sends, what happens to it on the path, and when the receiver loses interest. The
//! real receiver reads it from a socket, and must get exactly the blocks that a model without ciphers gets.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;

use dfnode_testkit::input::Input;
use dfnode_tracker::{BlockDigest, BlockIndex, TaskId, VersionId};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::task::yield_now;

use super::cipher::{Cipher, RecordKind, Secret, Suite};
use super::framed::{Reader, decode_header, encode_header};
use super::protocol::{BlockReader as _, NOT_TAKEN};
use super::receive::skip;
use super::records::{MAX_RECORD_BYTES, PREFIX_BYTES, RecordReader, RecordWriter, seal};
use crate::blocks::body::{BlockAnnouncement, Body, ChunkSource as _};
use crate::blocks::header::BlockHeader;
use crate::compression::{compress, decompress};

const SECRET: Secret = [7; 32];
/// These bound the time of one run.
const MAX_RECORDS: usize = 32;
const MAX_WRITES: usize = 64;

type Record = (RecordKind, Vec<u8>);
/// A block whose header was accepted, with its payload if all of that was.
type Received = (BlockHeader, Option<Vec<u8>>);

/// Checks that a lane delivers what its sender sealed up to the first altered or misplaced record, and nothing after
/// it, whether or not that record belongs to a wanted block.
pub fn lane(bytes: &[u8]) {
    let mut input = Input(bytes);
    let [suite, step, unwanted, reads, victim, place, flips] = input.array();
    let (_, suite) = Suite::ALL[usize::from(suite) % Suite::ALL.len()];
    let records = script(&mut input);

    let (mut cipher, mut wire, mut intact) =
        (Cipher::new(suite, SECRET), Vec::new(), records.len());
    for (number, (kind, content)) in records.iter().enumerate() {
        let mut record = vec![0; PREFIX_BYTES + content.len()];
        seal(&mut cipher, *kind, content, &mut record).expect("it is short enough");
        if flips != 0 && number == usize::from(victim) {
            let at = usize::from(place) % record.len();
            record[at] ^= flips;
            intact = number;
        }
        wire.append(&mut record);
    }

    let is_wanted = |block: usize| unwanted >> (block % 8) & 1 == 0;
    let step = (usize::from(step).pow(2) + 1).max(wire.len() / MAX_WRITES);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let received = runtime.expect("a runtime").block_on(async {
        let [mut near, far] = connection();
        let (blocks, answers) = far.into_split();
        let reader = Reader::new(
            RecordReader::new(blocks, Cipher::new(suite, SECRET)),
            RecordWriter::new(answers, Cipher::new(suite, [8; 32])),
        );
        let send = async {
            for chunk in wire.chunks(step) {
                // The receiver hangs up at its first error.
                let _ = near.write_all(chunk).await;
                yield_now().await;
            }
            let _ = near.shutdown().await;
        };
        tokio::join!(send, receive(reader, is_wanted, reads.into())).1
    });
    assert!(received == model(&records[..intact], suite, is_wanted));
}

/// A Unix socket behaves like TCP here, and needs no port.
fn connection() -> [TcpStream; 2] {
    <[_; 2]>::from(UnixStream::pair().expect("a socket pair")).map(|end| {
        end.set_nonblocking(true).expect("it is open");
        TcpStream::from_std(OwnedFd::from(end).into()).expect("it is a socket")
    })
}

/// The records that the sender seals: whole blocks, and single records that need not fit the protocol.
fn script(input: &mut Input<'_>) -> Vec<Record> {
    let mut records = Vec::new();
    while let Some(choice) = input.byte().filter(|_| records.len() < MAX_RECORDS) {
        let [low, high, parts] = input.array();
        // A sixteenth of the lengths exceed a record.
        let length =
            usize::from(u16::from_le_bytes([low, high])) * if choice >= 240 { 9 } else { 1 };
        let bytes = input.chunk();
        let repeated = || {
            let mut block = bytes.repeat(length.div_ceil(bytes.len().max(1)));
            block.resize(length, 0);
            block
        };
        let (payload, is_compressed) = match choice % 8 {
            0 => (repeated(), false),
            1 => (bytes.to_vec(), true),
            2 => {
                let block = repeated();
                let mut frame = compress(&block, BlockDigest::of(&block))
                    .unwrap_or_default()
                    .to_vec();
                if !frame.is_empty() {
                    let decoded = decompress(&frame, length).expect("it is genuine");
                    assert!(decoded.0 == block);
                    let [at, flips] = input.array();
                    let at = usize::from(at) % frame.len();
                    frame[at] ^= flips;
                }
                (frame, true)
            }
            3 => (bytes.to_vec(), false),
            stray => {
                let kinds = [
                    RecordKind::Ready,
                    RecordKind::Header,
                    RecordKind::Payload,
                    RecordKind::Answer,
                ];
                records.push((kinds[usize::from(stray) - 4], bytes.to_vec()));
                continue;
            }
        };
        let number = |count: usize| u32::try_from(count).expect("it is short");
        let header = BlockHeader {
            task: TaskId::from_bytes([1; 32]),
            version: VersionId::from_bytes([2; 32]),
            block: BlockIndex(number(records.len())),
            length: number(length),
        };
        let compressed = is_compressed.then(|| number(payload.len()));
        records.push((
            RecordKind::Header,
            encode_header(BlockAnnouncement { header, compressed }),
        ));
        let parts = payload.chunks(payload.len() / usize::from(parts % 4 + 1) + 1);
        records.extend(parts.map(|part| (RecordKind::Payload, part.to_vec())));
    }
    records
}

/// Reads blocks as a node does. It abandons an unwanted block after `reads` reads of the socket.
async fn receive(
    mut reader: Reader,
    is_wanted: impl Fn(usize) -> bool,
    reads: usize,
) -> Vec<Received> {
    let mut received = Vec::new();
    while let Ok(Some(block)) = reader.header().await {
        let is_wanted = is_wanted(received.len());
        let mut body = Body::new(block.payload_bytes(), block.compressed.is_none());
        for _ in 0..if is_wanted { usize::MAX } else { reads } {
            if body.is_complete() || reader.next(&mut body).await.is_err() {
                break;
            }
        }
        let mut payload = None;
        if body.is_complete() {
            let (bytes, digest) = body.finish();
            let length = block.header.length as usize;
            if let Some(digest) = digest {
                assert_eq!(digest, BlockDigest::of(&bytes));
            } else if let Some((plain, digest)) = decompress(&bytes, length) {
                assert_eq!((plain.len(), digest), (length, BlockDigest::of(&plain)));
            }
            payload = is_wanted.then(|| bytes.to_vec());
        } else {
            reader.abandon(body);
        }
        received.push((block.header, payload));
        if reader.answer(NOT_TAKEN).await.is_err() || skip(&mut reader).await != Ok(true) {
            break;
        }
    }
    received
}

/// The blocks that a receiver must get from `records`.
fn model(records: &[Record], suite: Suite, is_wanted: impl Fn(usize) -> bool) -> Vec<Received> {
    let mut records = records.iter();
    let mut next = |due: RecordKind| {
        let (kind, content) = records.next()?;
        let opens = (*kind == due || !suite.binds_kind) && content.len() <= MAX_RECORD_BYTES;
        opens.then_some(content)
    };
    let mut received = Vec::new();
    while let Some(Ok(Some(block))) = next(RecordKind::Header).map(|header| decode_header(header)) {
        let (mut payload, length) = (Vec::new(), block.payload_bytes());
        while payload.len() < length {
            match next(RecordKind::Payload) {
                Some(part) if part.is_empty() => break,
                Some(part) if payload.len() + part.len() <= length => payload.extend(part),
                Some(_) | None => {
                    received.push((block.header, None));
                    return received;
                }
            }
        }
        let is_taken = payload.len() == length && is_wanted(received.len());
        received.push((block.header, is_taken.then_some(payload)));
    }
    received
}

use dfnode_tracker::{BlockIndex, TaskId, VersionId};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

use super::*;
use crate::blocks::body::{BlockAnnouncement, Body, ChunkSource as _};
use crate::blocks::header::{BlockHeader, HEADER_BYTES};
use crate::lane::cipher::{Secret, Suite};
use crate::lane::framed::Reader;
use crate::lane::protocol::{
    AnswerReader as _, BlockReader as _, BlockWriter as _, OutgoingBlock, TAKEN,
};

const SECRET: Secret = [7; 32];
const KINDS: [RecordKind; 4] = [
    RecordKind::Ready,
    RecordKind::Header,
    RecordKind::Payload,
    RecordKind::Answer,
];

fn suites() -> [Suite; 4] {
    Suite::ALL.map(|(_, suite)| suite)
}

async fn connection() -> (OwnedWriteHalf, OwnedReadHalf) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let near = TcpStream::connect(listener.local_addr().unwrap())
        .await
        .unwrap();
    near.set_nodelay(true).unwrap();
    let (far, _) = listener.accept().await.unwrap();
    (near.into_split().1, far.into_split().0)
}

/// The bytes on the wire for `contents`, starting with record number `first`.
async fn sealed(suite: Suite, first: u64, contents: &[(RecordKind, &[u8])]) -> Vec<u8> {
    let (near, mut far) = connection().await;
    let mut writer = RecordWriter::new(near, Cipher::new(suite, SECRET));
    for _ in 0..first {
        writer
            .cipher
            .seal(RecordKind::Payload, &[], &mut [])
            .unwrap();
    }
    writer.write(contents).await.unwrap();
    drop(writer);
    let mut wire = Vec::new();
    far.read_to_end(&mut wire).await.unwrap();
    wire
}

/// A reader at which `wire` arrives `step` bytes at a time.
async fn reader_of(suite: Suite, wire: Vec<u8>, step: usize) -> RecordReader {
    let (mut near, far) = connection().await;
    tokio::spawn(async move {
        for chunk in wire.chunks(step) {
            // The reader hangs up at its first error.
            let _ = near.write_all(chunk).await;
            tokio::task::yield_now().await;
        }
    });
    RecordReader::new(far, Cipher::new(suite, SECRET))
}

/// The payloads that open before the first error.
async fn opened(suite: Suite, wire: Vec<u8>, step: usize) -> Vec<Vec<u8>> {
    let (mut reader, mut contents) = (reader_of(suite, wire, step).await, Vec::new());
    while let Ok(content) = reader.read(RecordKind::Payload, &mut [0; 64]).await {
        contents.push(content.to_vec());
    }
    contents
}

async fn skip(reader: &mut RecordReader) -> io::Result<usize> {
    loop {
        if let Some(length) = reader.skip_some(RecordKind::Payload).await? {
            return Ok(length);
        }
    }
}

#[tokio::test]
async fn records_open_however_they_are_cut() {
    let contents: [&[u8]; 3] = [b"first", b"", b"the third"];
    for suite in suites() {
        let wire = sealed(
            suite,
            0,
            &contents.map(|content| (RecordKind::Payload, content)),
        )
        .await;
        for step in 1..=wire.len() {
            assert_eq!(opened(suite, wire.clone(), step).await, contents);
        }
    }
}

#[tokio::test]
async fn altered_repeated_and_moved_records_fail() {
    for suite in suites() {
        let count = async |wire| opened(suite, wire, 100).await.len();
        let wire = sealed(suite, 0, &[(RecordKind::Payload, b"first")]).await;
        for at in 0..wire.len() {
            let mut altered = wire.clone();
            altered[at] ^= 1;
            assert_eq!(count(altered).await, 0, "byte {at}");
        }
        assert_eq!(count(wire.repeat(2)).await, 1);
        let second = sealed(suite, 1, &[(RecordKind::Payload, b"second")]).await;
        assert_eq!(count(second).await, 0);
    }
}

#[tokio::test]
async fn altered_records_fail_even_when_skipped() {
    for suite in suites() {
        let wire = sealed(suite, 0, &[(RecordKind::Payload, b"first")]).await;
        let mut reader = reader_of(suite, wire.clone(), 3).await;
        assert_eq!(skip(&mut reader).await.unwrap(), 5);
        for at in 0..wire.len() {
            let mut altered = wire.clone();
            altered[at] ^= 1;
            let mut reader = reader_of(suite, altered, 100).await;
            assert!(skip(&mut reader).await.is_err(), "byte {at}");
        }
    }
}

#[tokio::test]
async fn a_record_abandoned_halfway_still_opens() {
    for suite in suites() {
        let contents = [
            (RecordKind::Payload, &b"unwanted"[..]),
            (RecordKind::Header, b"next"),
        ];
        let wire = sealed(suite, 0, &contents).await;
        let (start, rest) = wire.split_at(PREFIX_BYTES + 3);
        let (mut near, far) = connection().await;
        let mut reader = RecordReader::new(far, Cipher::new(suite, SECRET));
        let mut buffer = [0; 64];
        near.write_all(start).await.unwrap();
        let read = reader.read_some(RecordKind::Payload, &mut buffer).await;
        assert_eq!(read.unwrap(), None);
        reader.abandon(&buffer);
        near.write_all(rest).await.unwrap();
        assert_eq!(skip(&mut reader).await.unwrap(), 8);
        let next = reader.read(RecordKind::Header, &mut buffer).await;
        assert_eq!(next.unwrap(), b"next");
    }
}

#[tokio::test]
async fn a_record_opens_only_as_its_kind() {
    for protocol in ["dfnode-lane/4-aegis", "dfnode-lane/4-gcm"] {
        let suite = Suite::of_protocol(protocol).unwrap();
        for sent in KINDS {
            let wire = sealed(suite, 0, &[(sent, b"content")]).await;
            for due in KINDS {
                let mut reader = reader_of(suite, wire.clone(), 100).await;
                let opens = reader.read(due, &mut [0; 64]).await.is_ok();
                assert_eq!(opens, sent == due, "{sent:?} as {due:?}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn records_are_short_after_a_slow_write() {
    let (near, far) = connection().await;
    rustix::net::sockopt::set_socket_send_buffer_size(near.as_ref(), 65_536).unwrap();
    rustix::net::sockopt::set_socket_recv_buffer_size(far.as_ref(), 65_536).unwrap();
    // This suite opens headers and payloads alike.
    let suite = Suite::of_protocol("dfnode-lane/3-gcm").unwrap();
    let mut writer = RecordWriter::new(near, Cipher::new(suite, SECRET));
    let header = BlockHeader {
        task: TaskId::from_bytes([1; 32]),
        version: VersionId::from_bytes([2; 32]),
        block: BlockIndex(0),
        length: u32::try_from(2 * MAX_RECORD_BYTES).unwrap(),
    };
    let outgoing = OutgoingBlock {
        throttle: None,
        block: BlockAnnouncement::plain(header),
        payload: vec![0; 2 * MAX_RECORD_BYTES].into(),
        unwanted: CancellationToken::new(),
    };
    let lengths = tokio::spawn(async move {
        tokio::time::sleep(SLOW_WRITE).await;
        let mut reader = RecordReader::new(far, Cipher::new(suite, SECRET));
        let (mut buffer, mut lengths) = (vec![0; MAX_RECORD_BYTES], Vec::new());
        while let Ok(content) = reader.read(RecordKind::Payload, &mut buffer).await {
            lengths.push(content.len());
        }
        lengths
    });
    writer.write_block(&outgoing).await.unwrap();
    tokio::time::sleep(SLOW_FOR).await;
    writer.write_block(&outgoing).await.unwrap();
    drop(writer);
    let (long, short) = (MAX_RECORD_BYTES, SHORT_RECORD_BYTES);
    let slow = [HEADER_BYTES, long, short, short, short, short];
    let fast = [HEADER_BYTES, long, long];
    assert_eq!(lengths.await.unwrap(), [&slow[..], &fast].concat());
}

#[tokio::test]
async fn answers_wait_only_for_arrived_blocks() {
    let suite = suites()[0];
    let header = BlockHeader {
        task: TaskId::from_bytes([1; 32]),
        version: VersionId::from_bytes([2; 32]),
        block: BlockIndex(0),
        length: 100,
    };
    let header = header.encode();
    let blocks = [
        (RecordKind::Header, &header[..]),
        (RecordKind::Payload, &[0; 100]),
    ]
    .repeat(3);
    let mut wire = sealed(suite, 0, &blocks).await;
    wire.pop();
    let (near, far) = connection().await;
    let mut answers = RecordReader::new(far, Cipher::new(suite, SECRET));
    let mut reader = Reader::new(
        reader_of(suite, wire, usize::MAX).await,
        RecordWriter::new(near, Cipher::new(suite, SECRET)),
    );
    for _ in 0..2 {
        reader.header().await.unwrap().unwrap();
        assert!(reader.next(&mut Body::new(100, true)).await.is_ok());
        reader.answer(TAKEN).await.unwrap();
        assert!(!answers.has_arrived(1));
    }
    reader.header().await.unwrap().unwrap();
    drop(reader);
    for _ in 0..2 {
        assert_eq!(answers.read_answer().await.unwrap(), TAKEN);
    }
}

/// The hashes were computed in Python from the rules in docs/internals/protocol.md.
#[tokio::test]
async fn records_have_the_documented_format() {
    let old = [
        (RecordKind::Header, &b"one"[..]),
        (RecordKind::Payload, &[2; 1000]),
    ];
    let new = [
        &old[..],
        &[(RecordKind::Ready, &[]), (RecordKind::Answer, &[1])],
    ]
    .concat();
    let formats = [
        (
            "dfnode-lane/3-aegis",
            &old[..],
            "1ebd6201da14acf7386533256732a595d997d85a17b9707d9765c8f601e241f3",
        ),
        (
            "dfnode-lane/3-gcm",
            &old,
            "741d7d249800902438ce4969ff22fe05acd5c75a17a96f1cf96555e23d0715f0",
        ),
        (
            "dfnode-lane/4-aegis",
            &new,
            "156322a1644e85908fe855eabd4a9ceccdc2e0a0da31d4d40f29787f5290eeae",
        ),
        (
            "dfnode-lane/4-gcm",
            &new,
            "3ca74b33f5f4d9206aa7f98a857845b40f0aab3e413d2d95b1709ed50017d011",
        ),
    ];
    for (protocol, contents, hash) in formats {
        let wire = sealed(Suite::of_protocol(protocol).unwrap(), 255, contents).await;
        assert_eq!(blake3::hash(&wire).to_string(), hash, "{protocol}");
    }
}

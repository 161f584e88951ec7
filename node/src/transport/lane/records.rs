//! Encrypted records, which replace TLS records once a lane's handshake is done.
//!
//! TLS limits a record to 16 KiB, and rustls copies each one several times. These records are larger, and are decrypted
//! in the buffer where their block stays.
//!
//! ```text
//! record → length (u32, little endian) ‖ tag (16) ‖ ciphertext
//! ```

use std::io::{self, IoSliceMut};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, Interest};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::time::Instant;

use super::cipher::{Cipher, TAG_BYTES, Tag};
use crate::buffers::{ALIGNMENT, Buffer};

/// The longest content of a record. Shorter ones cost more system calls and packets; longer ones would leave the
/// processor's cache before they are decrypted and hashed.
const MAX_RECORD_BYTES: usize = 512 * 1024;
/// The content of a record on a slow link, because a block can be cancelled only between records.
const SHORT_RECORD_BYTES: usize = 128 * 1024;
/// After a write that takes this long, the link counts as slow for [`SLOW_FOR`].
const SLOW_WRITE: Duration = Duration::from_millis(100);
const SLOW_FOR: Duration = Duration::from_secs(30);
const LENGTH_BYTES: usize = 4;
const PREFIX_BYTES: usize = LENGTH_BYTES + TAG_BYTES;

pub(in crate::transport) struct RecordWriter {
    socket: OwnedWriteHalf,
    cipher: Cipher,
    last_slow_write: Option<Instant>,
}

impl RecordWriter {
    pub(super) const fn new(socket: OwnedWriteHalf, cipher: Cipher) -> Self {
        Self {
            socket,
            cipher,
            last_slow_write: None,
        }
    }

    /// Takes one record's content from the start of `rest`, in a length that suits the link.
    pub(super) fn next_content<'a>(&self, rest: &mut &'a [u8]) -> &'a [u8] {
        let limit = match self.last_slow_write {
            Some(at) if at.elapsed() < SLOW_FOR => SHORT_RECORD_BYTES,
            Some(_) | None => MAX_RECORD_BYTES,
        };
        let content;
        (content, *rest) = rest.split_at(limit.min(rest.len()));
        content
    }

    /// Sends one record for each of `contents`, all in one write.
    pub(super) async fn write(&mut self, contents: &[&[u8]]) -> io::Result<()> {
        let total: usize = contents
            .iter()
            .map(|content| PREFIX_BYTES + content.len())
            .sum();
        // The last content is the large one, so its ciphertext is aligned.
        let before_last = total - contents.last().map_or(0, |last| last.len());
        let unused = before_last.wrapping_neg() % ALIGNMENT;
        let mut buffer = Buffer::new(unused + total);
        let mut free = &mut buffer[unused..];
        for content in contents {
            let (record, rest) = free.split_at_mut(PREFIX_BYTES + content.len());
            self.seal(content, record)?;
            free = rest;
        }
        let began = Instant::now();
        self.socket.write_all(&buffer[unused..]).await?;
        if began.elapsed() >= SLOW_WRITE {
            self.last_slow_write = Some(Instant::now());
        }
        Ok(())
    }

    fn seal(&mut self, content: &[u8], record: &mut [u8]) -> io::Result<()> {
        let length = u32::try_from(content.len()).map_err(io::Error::other)?;
        let (prefix, text) = record.split_at_mut(PREFIX_BYTES);
        prefix[..LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
        prefix[LENGTH_BYTES..].copy_from_slice(&self.cipher.seal(content, text)?);
        Ok(())
    }
}

pub(in crate::transport) struct RecordReader {
    socket: OwnedReadHalf,
    cipher: Cipher,
    /// The next record's prefix, which is read together with the end of the current record.
    prefix: [u8; PREFIX_BYTES],
    prefix_read: usize,
    current: Option<Record>,
}

/// A record that is being read.
#[derive(Clone, Copy)]
struct Record {
    length: usize,
    tag: Tag,
    read: usize,
}

impl RecordReader {
    pub(super) const fn new(socket: OwnedReadHalf, cipher: Cipher) -> Self {
        Self {
            socket,
            cipher,
            prefix: [0; PREFIX_BYTES],
            prefix_read: 0,
            current: None,
        }
    }

    /// Reads a whole record into the start of `buffer`, and returns its content.
    pub(super) async fn read<'a>(&mut self, buffer: &'a mut [u8]) -> io::Result<&'a [u8]> {
        loop {
            if let Some(length) = self.read_some(buffer).await? {
                return Ok(&buffer[..length]);
            }
        }
    }

    /// Continues to read a record into the start of `buffer`, which must be the same until the record ends. Returns the
    /// record's length once it is whole and authentic. Cancel safe.
    pub(super) async fn read_some(&mut self, buffer: &mut [u8]) -> io::Result<Option<usize>> {
        let record = self.current().await?;
        let text = buffer.get_mut(..record.length).ok_or_else(too_long)?;
        if !self.fill(record, text).await? {
            return Ok(None);
        }
        self.cipher.open(text, record.tag)?;
        Ok(Some(record.length))
    }

    /// Like [`Self::read_some`], but drops the record unopened.
    pub(super) async fn skip_some(&mut self) -> io::Result<Option<usize>> {
        let record = self.current().await?;
        if !self.fill(record, &mut Buffer::new(record.length)).await? {
            return Ok(None);
        }
        self.cipher.skip();
        Ok(Some(record.length))
    }

    /// Returns the record that is being read, or else waits for the next.
    async fn current(&mut self) -> io::Result<Record> {
        if let Some(record) = self.current {
            return Ok(record);
        }
        while self.prefix_read < PREFIX_BYTES {
            self.prefix_read += not_ended(
                self.socket
                    .read(&mut self.prefix[self.prefix_read..])
                    .await?,
            )?;
        }
        let [l0, l1, l2, l3, tag @ ..] = self.prefix;
        let length = u32::from_le_bytes([l0, l1, l2, l3]) as usize;
        if length > MAX_RECORD_BYTES {
            return Err(too_long());
        }
        self.prefix_read = 0;
        Ok(*self.current.insert(Record {
            length,
            tag,
            read: 0,
        }))
    }

    /// Reads from the socket once. Returns whether that completed the record's `text`.
    async fn fill(&mut self, mut record: Record, text: &mut [u8]) -> io::Result<bool> {
        if record.read < record.length {
            let socket = self.socket.as_ref();
            let mut targets = [&mut text[record.read..], &mut self.prefix[..]].map(IoSliceMut::new);
            let read = || Ok(rustix::io::readv(socket, &mut targets)?);
            record.read += not_ended(socket.async_io(Interest::READABLE, read).await?)?;
            self.prefix_read = record.read.saturating_sub(record.length);
        }
        self.current = (record.read < record.length).then_some(record);
        Ok(self.current.is_none())
    }
}

fn not_ended(count: usize) -> io::Result<usize> {
    match count {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(count),
    }
}

fn too_long() -> io::Error {
    io::Error::other("a record is too long")
}

#[cfg(test)]
mod tests {
    use dfnode_tracker::{BlockIndex, TaskId, VersionId};
    use tokio::net::{TcpListener, TcpStream};
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::transport::block_header::{BlockHeader, HEADER_BYTES};
    use crate::transport::lane::cipher::{Algorithm, Secret};
    use crate::transport::lane::send::{BlockWriter as _, Parcel};
    use crate::transport::receiving::Announced;

    const SECRET: Secret = [7; 32];
    const ALGORITHMS: [Algorithm; 2] = [Algorithm::Aegis, Algorithm::Gcm];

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
    async fn sealed(algorithm: Algorithm, first: u64, contents: &[&[u8]]) -> Vec<u8> {
        let (near, mut far) = connection().await;
        let mut writer = RecordWriter::new(near, Cipher::new(algorithm, SECRET));
        (0..first).for_each(|_| writer.cipher.skip());
        writer.write(contents).await.unwrap();
        drop(writer);
        let mut wire = Vec::new();
        far.read_to_end(&mut wire).await.unwrap();
        wire
    }

    /// The contents that open before the first error, when `wire` arrives `step` bytes at a time.
    async fn opened(algorithm: Algorithm, wire: Vec<u8>, step: usize) -> Vec<Vec<u8>> {
        let (mut near, far) = connection().await;
        tokio::spawn(async move {
            for chunk in wire.chunks(step) {
                // The reader hangs up at its first error.
                let _ = near.write_all(chunk).await;
                tokio::task::yield_now().await;
            }
        });
        let (mut reader, mut contents) = (
            RecordReader::new(far, Cipher::new(algorithm, SECRET)),
            Vec::new(),
        );
        while let Ok(content) = reader.read(&mut [0; 64]).await {
            contents.push(content.to_vec());
        }
        contents
    }

    #[tokio::test]
    async fn records_open_however_they_are_cut() {
        let contents: [&[u8]; 3] = [b"first", b"", b"the third"];
        for algorithm in ALGORITHMS {
            let wire = sealed(algorithm, 0, &contents).await;
            for step in 1..=wire.len() {
                assert_eq!(opened(algorithm, wire.clone(), step).await, contents);
            }
        }
    }

    #[tokio::test]
    async fn altered_repeated_and_moved_records_fail() {
        for algorithm in ALGORITHMS {
            let count = async |wire| opened(algorithm, wire, 100).await.len();
            let wire = sealed(algorithm, 0, &[b"first"]).await;
            for at in 0..wire.len() {
                let mut altered = wire.clone();
                altered[at] ^= 1;
                assert_eq!(count(altered).await, 0, "byte {at}");
            }
            assert_eq!(count(wire.repeat(2)).await, 1);
            assert_eq!(count(sealed(algorithm, 1, &[b"second"]).await).await, 0);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn records_are_short_after_a_slow_write() {
        let (near, far) = connection().await;
        rustix::net::sockopt::set_socket_send_buffer_size(near.as_ref(), 65_536).unwrap();
        rustix::net::sockopt::set_socket_recv_buffer_size(far.as_ref(), 65_536).unwrap();
        let mut writer = RecordWriter::new(near, Cipher::new(Algorithm::Gcm, SECRET));
        let header = BlockHeader {
            task: TaskId::from_bytes([1; 32]),
            version: VersionId::from_bytes([2; 32]),
            block: BlockIndex(0),
            length: u32::try_from(2 * MAX_RECORD_BYTES).unwrap(),
        };
        let parcel = Parcel {
            block: Announced::plain(header),
            payload: vec![0; 2 * MAX_RECORD_BYTES].into(),
            unwanted: CancellationToken::new(),
        };
        let lengths = tokio::spawn(async move {
            tokio::time::sleep(SLOW_WRITE).await;
            let mut reader = RecordReader::new(far, Cipher::new(Algorithm::Gcm, SECRET));
            let (mut buffer, mut lengths) = (vec![0; MAX_RECORD_BYTES], Vec::new());
            while let Ok(content) = reader.read(&mut buffer).await {
                lengths.push(content.len());
            }
            lengths
        });
        writer.write_block(&parcel).await.unwrap();
        tokio::time::sleep(SLOW_FOR).await;
        writer.write_block(&parcel).await.unwrap();
        drop(writer);
        let (long, short) = (MAX_RECORD_BYTES, SHORT_RECORD_BYTES);
        let slow = [HEADER_BYTES, long, short, short, short, short];
        let fast = [HEADER_BYTES, long, long];
        assert_eq!(lengths.await.unwrap(), [&slow[..], &fast].concat());
    }

    /// The hashes were computed in Python from the rules in docs/protocol.md, with `pyaegis` and `cryptography`.
    #[tokio::test]
    async fn records_have_the_documented_format() {
        let protocols = ["dfnode-lane/3-aegis", "dfnode-lane/3-gcm"];
        let hashes = [
            "1ebd6201da14acf7386533256732a595d997d85a17b9707d9765c8f601e241f3",
            "741d7d249800902438ce4969ff22fe05acd5c75a17a96f1cf96555e23d0715f0",
        ];
        for (protocol, hash) in protocols.into_iter().zip(hashes) {
            let algorithm = Algorithm::of_protocol(protocol.as_bytes()).unwrap();
            let wire = sealed(algorithm, 255, &[b"one", &[2; 1000]]).await;
            assert_eq!(blake3::hash(&wire).to_string(), hash, "{algorithm:?}");
        }
    }
}

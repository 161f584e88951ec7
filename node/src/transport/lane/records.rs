//! Encrypted records, which replace TLS records once a lane's handshake is done.
//!
//! TLS limits a record to 16 KiB, and rustls copies each one several times. These records are larger, and are decrypted
//! in the buffer where their block stays.
//!
//! ```text
//! record → length (u32, little endian) ‖ tag (16) ‖ ciphertext
//! ```
//!
//! The cipher is AEGIS-128X2 (RFC 10032), which is several times as fast as AES-GCM. Each direction has its own key,
//! exported from the TLS session (RFC 8446 §7.5). The nonce is the record's number, so a record that is altered,
//! repeated, dropped or moved fails to open.

use std::io::{self, IoSliceMut};

use aegis::aegis128x2::{Aegis128X2, Key};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, Interest};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

use crate::buffers::{ALIGNMENT, Buffer};

/// The longest content of a record. It fits the processor's second-level cache, where it is decrypted and hashed.
pub(super) const MAX_RECORD_BYTES: usize = 128 * 1024;
const LENGTH_BYTES: usize = 4;
const TAG_BYTES: usize = 16;
const PREFIX_BYTES: usize = LENGTH_BYTES + TAG_BYTES;

/// The ciphers for the records of one direction.
struct Ciphers {
    key: Key,
    record: u128,
}

impl Ciphers {
    const fn new(key: Key) -> Self {
        Self { key, record: 0 }
    }

    /// Returns the cipher for the next record.
    fn advance(&mut self) -> Aegis128X2<TAG_BYTES> {
        let nonce = self.record.to_le_bytes();
        self.record += 1;
        Aegis128X2::new(&self.key, &nonce)
    }
}

pub(in crate::transport) struct RecordWriter {
    socket: OwnedWriteHalf,
    ciphers: Ciphers,
}

impl RecordWriter {
    pub(super) const fn new(socket: OwnedWriteHalf, key: Key) -> Self {
        Self {
            socket,
            ciphers: Ciphers::new(key),
        }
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
        self.socket.write_all(&buffer[unused..]).await
    }

    fn seal(&mut self, content: &[u8], record: &mut [u8]) -> io::Result<()> {
        let length = u32::try_from(content.len()).map_err(io::Error::other)?;
        let (prefix, text) = record.split_at_mut(PREFIX_BYTES);
        let mut encryptor = self.ciphers.advance().encryptor(&[]);
        encryptor.update(content, text);
        prefix[..LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
        prefix[LENGTH_BYTES..].copy_from_slice(&encryptor.finalize());
        Ok(())
    }
}

pub(in crate::transport) struct RecordReader {
    socket: OwnedReadHalf,
    ciphers: Ciphers,
    /// The next record's prefix, which is read together with the end of the current record.
    prefix: [u8; PREFIX_BYTES],
    prefix_read: usize,
    current: Option<Record>,
}

/// A record that is being read.
#[derive(Clone, Copy)]
struct Record {
    length: usize,
    tag: [u8; TAG_BYTES],
    read: usize,
}

impl RecordReader {
    pub(super) const fn new(socket: OwnedReadHalf, key: Key) -> Self {
        Self {
            socket,
            ciphers: Ciphers::new(key),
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
        self.ciphers
            .advance()
            .decrypt_in_place(text, &record.tag, &[])
            .map_err(|_| io::Error::other("a record was altered on its way"))?;
        Ok(Some(record.length))
    }

    /// Like [`Self::read_some`], but drops the record unopened.
    pub(super) async fn skip_some(&mut self) -> io::Result<Option<usize>> {
        let record = self.current().await?;
        if !self.fill(record, &mut Buffer::new(record.length)).await? {
            return Ok(None);
        }
        self.ciphers.advance();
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
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    const KEY: Key = [7; 16];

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
    async fn sealed(first: u128, contents: &[&[u8]]) -> Vec<u8> {
        let (near, mut far) = connection().await;
        let mut writer = RecordWriter::new(near, KEY);
        writer.ciphers.record = first;
        writer.write(contents).await.unwrap();
        drop(writer);
        let mut wire = Vec::new();
        far.read_to_end(&mut wire).await.unwrap();
        wire
    }

    /// The contents that open before the first error, when `wire` arrives `step` bytes at a time.
    async fn opened(wire: Vec<u8>, step: usize) -> Vec<Vec<u8>> {
        let (mut near, far) = connection().await;
        tokio::spawn(async move {
            for chunk in wire.chunks(step) {
                // The reader hangs up at its first error.
                let _ = near.write_all(chunk).await;
                tokio::task::yield_now().await;
            }
        });
        let (mut reader, mut contents) = (RecordReader::new(far, KEY), Vec::new());
        while let Ok(content) = reader.read(&mut [0; 64]).await {
            contents.push(content.to_vec());
        }
        contents
    }

    #[tokio::test]
    async fn records_open_however_they_are_cut() {
        let contents: [&[u8]; 3] = [b"first", b"", b"the third"];
        let wire = sealed(0, &contents).await;
        for step in 1..=wire.len() {
            assert_eq!(opened(wire.clone(), step).await, contents);
        }
    }

    #[tokio::test]
    async fn altered_repeated_and_moved_records_fail() {
        let wire = sealed(0, &[b"first"]).await;
        for at in 0..wire.len() {
            let mut altered = wire.clone();
            altered[at] ^= 1;
            assert_eq!(opened(altered, 100).await.len(), 0, "byte {at}");
        }
        assert_eq!(opened(wire.repeat(2), 100).await.len(), 1);
        assert_eq!(opened(sealed(1, &[b"second"]).await, 100).await.len(), 0);
    }

    /// The expected bytes come from a second implementation of the cipher and the rules in docs/protocol.md.
    #[tokio::test]
    async fn records_have_the_documented_format() {
        let wire = sealed(255, &[b"one", b"two"]).await;
        assert_eq!(
            hex::encode(wire),
            "03000000ba5a355bf0125f88810274ddacaf876f1baaa003000000123b26dcafbae8c03b7b9859c86754959ccc03"
        );
    }
}

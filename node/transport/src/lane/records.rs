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

use dfnode_base::buffers::{ALIGNMENT, Buffer};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, Interest};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::time::Instant;

use super::cipher::{Cipher, RecordKind, TAG_BYTES, Tag};

/// The longest content of a record. Shorter ones cost more system calls and packets; longer ones would leave the
/// processor's cache before they are decrypted and hashed.
pub(super) const MAX_RECORD_BYTES: usize = 512 * 1024;
/// The content of a record on a slow link, because a block can be cancelled only between records.
const SHORT_RECORD_BYTES: usize = 128 * 1024;
/// After a write that takes this long, the link counts as slow for [`SLOW_FOR`].
const SLOW_WRITE: Duration = Duration::from_millis(100);
const SLOW_FOR: Duration = Duration::from_secs(30);
const LENGTH_BYTES: usize = 4;
pub(super) const PREFIX_BYTES: usize = LENGTH_BYTES + TAG_BYTES;

pub(crate) struct RecordWriter {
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

    /// The longest content of a record that suits the link.
    pub(super) fn content_bytes(&self) -> usize {
        match self.last_slow_write {
            Some(at) if at.elapsed() < SLOW_FOR => SHORT_RECORD_BYTES,
            Some(_) | None => MAX_RECORD_BYTES,
        }
    }

    /// Sends one record for each of `contents`, all in one write.
    pub(super) async fn write(&mut self, contents: &[(RecordKind, &[u8])]) -> io::Result<()> {
        let total: usize = contents
            .iter()
            .map(|(_, content)| PREFIX_BYTES + content.len())
            .sum();
        // The last content is the large one, so its ciphertext is aligned.
        let before_last = total - contents.last().map_or(0, |(_, last)| last.len());
        let unused = before_last.wrapping_neg() % ALIGNMENT;
        let mut buffer = Buffer::new(unused + total);
        let mut free = &mut buffer[unused..];
        for &(kind, content) in contents {
            let (record, rest) = free.split_at_mut(PREFIX_BYTES + content.len());
            seal(&mut self.cipher, kind, content, record)?;
            free = rest;
        }
        let began = Instant::now();
        self.socket.write_all(&buffer[unused..]).await?;
        if began.elapsed() >= SLOW_WRITE {
            self.last_slow_write = Some(Instant::now());
        }
        Ok(())
    }
}

/// Fills `record`, which is [`PREFIX_BYTES`] longer than `content`.
pub(super) fn seal(
    cipher: &mut Cipher,
    kind: RecordKind,
    content: &[u8],
    record: &mut [u8],
) -> io::Result<()> {
    let length = u32::try_from(content.len()).map_err(io::Error::other)?;
    let (prefix, text) = record.split_at_mut(PREFIX_BYTES);
    prefix[..LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
    prefix[LENGTH_BYTES..].copy_from_slice(&cipher.seal(kind, content, text)?);
    Ok(())
}

pub(crate) struct RecordReader {
    socket: OwnedReadHalf,
    cipher: Cipher,
    /// The next record's prefix, which is read together with the end of the current record.
    prefix: [u8; PREFIX_BYTES],
    prefix_read: usize,
    current: Option<Record>,
    /// The text of the current record, if it is being skipped.
    skipped: Option<Buffer>,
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
            skipped: None,
        }
    }

    /// Whether so many bytes can be read without waiting.
    pub(super) fn has_arrived(&self, bytes: usize) -> bool {
        rustix::io::ioctl_fionread(self.socket.as_ref()).is_ok_and(|unread| unread >= bytes as u64)
    }

    /// Reads a whole record into the start of `buffer`, and returns its content.
    pub(super) async fn read<'a>(
        &mut self,
        kind: RecordKind,
        buffer: &'a mut [u8],
    ) -> io::Result<&'a [u8]> {
        loop {
            if let Some(length) = self.read_some(kind, buffer).await? {
                return Ok(&buffer[..length]);
            }
        }
    }

    /// Continues to read a record into the start of `buffer`, which must be the same until the record ends. Returns the
    /// record's length once it is whole and authentic. Cancel safe.
    pub(super) async fn read_some(
        &mut self,
        kind: RecordKind,
        buffer: &mut [u8],
    ) -> io::Result<Option<usize>> {
        let record = self.current().await?;
        let text = buffer.get_mut(..record.length).ok_or_else(too_long)?;
        if !self.fill(record, text).await? {
            return Ok(None);
        }
        self.cipher.open(kind, text, record.tag)?;
        Ok(Some(record.length))
    }

    /// Saves the start of an unfinished record from the `buffer` of [`Self::read_some`], for [`Self::skip_some`].
    pub(super) fn abandon(&mut self, buffer: &[u8]) {
        if let Some(record) = self.current.filter(|record| record.read > 0) {
            let mut text = Buffer::new(record.length);
            text[..record.read].copy_from_slice(&buffer[..record.read]);
            self.skipped = Some(text);
        }
    }

    /// Like [`Self::read_some`], but drops the content. The record is opened all the same, because its length decides
    /// where the block ends. Not cancel safe.
    pub(super) async fn skip_some(&mut self, kind: RecordKind) -> io::Result<Option<usize>> {
        let length = self.current().await?.length;
        let mut text = self.skipped.take().unwrap_or_else(|| Buffer::new(length));
        let read = self.read_some(kind, &mut text).await?;
        self.skipped = read.is_none().then_some(text);
        Ok(read)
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
mod tests;

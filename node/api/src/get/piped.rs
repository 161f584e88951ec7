//! The reading end of a download that arrives through a pipe.

use std::fs::File;
use std::io;

use bytes::Bytes;
use dfnode_base::buffers::Buffer;
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe::Receiver;

/// As much as a pipe holds.
const CHUNK_BYTES: usize = 64 * 1024;

#[derive(Debug)]
pub(super) struct PipeReader {
    pipe: Receiver,
    /// The offset of the pipe's next byte in the content.
    pub(super) at: u64,
    /// Whether the node has closed the pipe. Its next event says why.
    pub(super) is_closed: bool,
    /// Whether the reader has got bytes from the pipe, which cannot be compared with any others.
    pub(super) has_delivered: bool,
    /// The hash of the pipe's copy of the bytes that the reader had got from a file.
    pub(super) repeated: blake3::Hasher,
}

impl PipeReader {
    pub(super) fn new(file: &File, first: u64) -> io::Result<Self> {
        Ok(Self {
            pipe: Receiver::from_file(file.try_clone()?)?,
            at: first,
            is_closed: false,
            has_delivered: false,
            repeated: blake3::Hasher::new(),
        })
    }

    /// Reads the next bytes before offset `end`. There are none if the pipe is closed. Cancel safe.
    pub(super) async fn read(&mut self, end: u64) -> io::Result<Bytes> {
        let most = usize::try_from(end - self.at).map_or(CHUNK_BYTES, |left| left.min(CHUNK_BYTES));
        let mut buffer = Buffer::new(CHUNK_BYTES);
        let count = self.pipe.read(&mut buffer[..most]).await?;
        self.is_closed = count == 0;
        self.at += count as u64;
        Ok(buffer.freeze(count))
    }
}

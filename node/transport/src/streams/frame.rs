//! Frames on a stream: length 4 (little endian) ‖ bytes.

use bytes::Bytes;
use quinn::{ReadError, ReadExactError, RecvStream};

pub(crate) const PREFIX_BYTES: usize = 4;
/// The limit on a frame's initial allocation, because the announced length is untrusted.
const FIRST_BYTES: usize = 64 * 1024;

/// Why no frame could be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FrameError {
    /// The stream or the connection ended, between frames or within one.
    #[error("the stream ended")]
    Ended,
    /// The sender exceeded the size limit.
    #[error("a frame of {0} bytes is longer than it may be")]
    TooLong(usize),
}

impl From<ReadError> for FrameError {
    fn from(_: ReadError) -> Self {
        Self::Ended
    }
}

impl From<ReadExactError> for FrameError {
    fn from(_: ReadExactError) -> Self {
        Self::Ended
    }
}

/// Encodes the length prefix of a frame.
pub(crate) fn prefix(length: usize) -> [u8; PREFIX_BYTES] {
    let length = u32::try_from(length).expect("the bounds on frames are far below 4 GiB");
    length.to_le_bytes()
}

/// Reads one frame of at most `limit` bytes. Not cancel safe.
pub(crate) async fn read(recv: &mut RecvStream, limit: usize) -> Result<Bytes, FrameError> {
    let mut prefix = [0; PREFIX_BYTES];
    recv.read_exact(&mut prefix).await?;
    let length = u32::from_le_bytes(prefix) as usize;
    if length > limit {
        return Err(FrameError::TooLong(length));
    }
    let mut frame = Vec::with_capacity(length.min(FIRST_BYTES));
    while frame.len() < length {
        let chunk = recv
            .read_chunk(length - frame.len(), true)
            .await?
            .ok_or(FrameError::Ended)?;
        frame.extend_from_slice(&chunk.bytes);
    }
    Ok(frame.into())
}

//! Collects and hashes the payload of an incoming block, whichever connection carries it.

use bytes::Bytes;
use dfnode_base::buffers::Buffer;
use dfnode_tracker::BlockDigest;

use crate::blocks::header::BlockHeader;
use crate::connection::close::Close;

/// Hashing advances in multiples of this, which is enough for BLAKE3 to use the processor's vector units.
const HASH_STRIDE: usize = 64 * 1024;

/// What a sender says before a block's payload.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BlockAnnouncement {
    pub(crate) header: BlockHeader,
    /// The payload's length, if the block is compressed.
    pub(crate) compressed: Option<u32>,
}

impl BlockAnnouncement {
    pub(crate) const fn plain(header: BlockHeader) -> Self {
        Self {
            header,
            compressed: None,
        }
    }

    pub(crate) fn payload_bytes(&self) -> usize {
        self.compressed.unwrap_or(self.header.length) as usize
    }
}

/// Where a block's bytes come from.
pub(crate) trait ChunkSource {
    /// Appends the next bytes to `body`. Cancel safe.
    fn next(&mut self, body: &mut Body) -> impl Future<Output = Result<(), BodyError>> + Send;

    /// Takes a body that stays incomplete. Its unfilled part may hold bytes that the source still has to verify.
    fn abandon(&mut self, _body: Body) {}
}

pub(crate) enum BodyError {
    /// The transfer was interrupted or stalled.
    Lost,
    /// The link must end.
    Fatal(Close),
}

impl From<Close> for BodyError {
    fn from(close: Close) -> Self {
        Self::Fatal(close)
    }
}

/// An incoming payload. A plain one is hashed as it arrives, while its bytes are in the processor's cache.
pub(crate) struct Body {
    buffer: Buffer,
    filled: usize,
    hasher: Option<blake3::Hasher>,
    hashed: usize,
}

impl Body {
    pub(crate) fn new(length: usize, is_plain: bool) -> Self {
        Self {
            buffer: Buffer::new(length),
            filled: 0,
            hasher: is_plain.then(blake3::Hasher::new),
            hashed: 0,
        }
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.filled == self.buffer.len()
    }

    /// Appends a chunk. Exceeding the announced length is a protocol violation.
    pub(crate) fn push(&mut self, chunk: &[u8]) -> Result<(), Close> {
        let target = self.unfilled().get_mut(..chunk.len());
        target.ok_or(Close::Violation)?.copy_from_slice(chunk);
        self.advance(chunk.len());
        Ok(())
    }

    /// The space for the missing bytes.
    pub(crate) fn unfilled(&mut self) -> &mut [u8] {
        &mut self.buffer[self.filled..]
    }

    /// Appends the first `count` bytes of [`Self::unfilled`].
    pub(crate) fn advance(&mut self, count: usize) {
        self.filled += count;
        // BLAKE3 is fastest on input that begins and ends at a multiple of a large power of two.
        self.hash_to(self.filled / HASH_STRIDE * HASH_STRIDE);
    }

    fn hash_to(&mut self, end: usize) {
        if let Some(hasher) = &mut self.hasher {
            hasher.update(&self.buffer[self.hashed..end]);
        }
        self.hashed = end;
    }

    /// Returns the payload and, if it is plain, its digest.
    pub(crate) fn finish(mut self) -> (Bytes, Option<BlockDigest>) {
        self.hash_to(self.filled);
        let digest = self
            .hasher
            .map(|hasher| BlockDigest(*hasher.finalize().as_bytes()));
        (self.buffer.freeze(self.filled), digest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_digest_is_independent_of_chunking() {
        let bytes: Vec<u8> = (0..300_000_u32).map(|i| (i % 251) as u8).collect();
        for piece in [1, 1350, 65_536, 300_000] {
            let mut body = Body::new(bytes.len(), true);
            for chunk in bytes.chunks(piece) {
                assert!(!body.is_complete());
                body.push(chunk).unwrap();
            }
            assert!(body.is_complete());
            assert_eq!(body.push(b"x"), Err(Close::Violation));
            let (whole, digest) = body.finish();
            assert_eq!(whole, bytes);
            assert_eq!(digest, Some(BlockDigest::of(&bytes)));
        }
    }
}

//! Reads a small file in one piece.

use bytes::{Bytes, BytesMut};
use dfnode_tracker::{BlockIndex, TaskId, VersionId};

use crate::{ReadError, Store};

impl Store {
    /// Reads the first `blocks` blocks like [`Self::read`], and appends `trailer`.
    ///
    /// # Errors
    /// As [`Self::read`].
    #[doc(hidden)]
    pub async fn read_all(
        &self,
        task: TaskId,
        version: VersionId,
        (blocks, trailer): &(u32, Vec<u8>),
    ) -> Result<Bytes, ReadError> {
        let mut parts = Vec::new();
        for block in (0..*blocks).map(BlockIndex) {
            parts.push(self.read(task, version, block).await?);
        }
        let length: usize = parts.iter().map(Bytes::len).sum();
        let mut all = BytesMut::with_capacity(length + trailer.len());
        for part in parts {
            all.extend_from_slice(&part);
        }
        all.extend_from_slice(trailer);
        Ok(all.freeze())
    }
}

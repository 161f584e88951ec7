//! The index's record formats, which later releases must keep reading.
//!
//! The store serializes its own types, defined in [`v1`]. Changing a tracker type therefore cannot alter stored bytes;
//! it causes a compile error in the conversions instead.
//!
//! There are two ways to store something new; docs/internals/compatibility.md says when to take which:
//! - A record of a new [`Kind`], in a table of its own, as [`PartialBlocksRecord`] is. Older releases ignore the table, and
//!   everything else stays as it is.
//! - The next version of a kind: raise its [`Record::VERSION`], and let [`Record::from_body`] read both. Releases that
//!   do not know that version keep the task and its file, but cannot read them.

mod frame;
mod partial_blocks;
mod spare_copy;
#[cfg(test)]
mod tests;
mod v1;

use dfnode_tracker::{Holds, Meta, SignedBatch, wire};

#[cfg(any(fuzzing, test))]
pub(super) use self::frame::framed;
pub(super) use self::frame::{frame, unframe};
pub(super) use self::partial_blocks::{PartialBlock, PartialBlocksRecord};
pub(super) use self::spare_copy::SpareCopyRecord;
use super::source_metadata::About;

/// The type of a record. The discriminants are stored on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// A [`TaskRecord`].
    Task = 1,
    /// The blocks of a task that are durable.
    Have = 2,
    /// A signed batch of digests.
    Batch = 3,
    /// A [`PartialBlocksRecord`].
    Begun = 4,
    /// A [`SpareCopyRecord`].
    SpareCopy = 5,
}

/// Something that the index stores in a record of its own.
pub(super) trait Record: Sized {
    const KIND: Kind;
    /// The version that this release writes. It reads all versions up to this one.
    const VERSION: u8 = 1;

    /// The bytes of a record of [`VERSION`](Self::VERSION).
    fn body(&self) -> Vec<u8>;

    /// Reads a record of `version`, which is at most [`VERSION`](Self::VERSION).
    fn from_body(version: u8, body: &[u8]) -> Result<Self, Unreadable>;
}

/// Why a record cannot be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum Unreadable {
    /// The record is corrupt or was not written by dfnode.
    #[error("a record of the index is damaged")]
    Damaged,
    /// The record is intact, but only newer releases know its version.
    #[error("a record of the index was written by a newer release")]
    Newer,
}

/// A task as the index keeps it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct TaskRecord {
    /// Names the task's file; never used twice.
    pub(super) generation: u64,
    /// The last-use time, in milliseconds since 1970.
    pub(super) used_at_ms: u64,
    /// Whether the whole file was verified.
    pub(super) complete: bool,
    pub(super) meta: Meta,
    pub(super) about: About,
}

impl Record for TaskRecord {
    const KIND: Kind = Kind::Task;

    fn body(&self) -> Vec<u8> {
        wire::encode_body(&v1::Task::from(self))
    }

    fn from_body(_version: u8, body: &[u8]) -> Result<Self, Unreadable> {
        decode::<v1::Task>(body)?.try_into()
    }
}

impl Record for Holds {
    const KIND: Kind = Kind::Have;

    fn body(&self) -> Vec<u8> {
        wire::encode_body(&v1::HeldBlocks::from(self))
    }

    fn from_body(_version: u8, body: &[u8]) -> Result<Self, Unreadable> {
        decode::<v1::HeldBlocks>(body).map(Into::into)
    }
}

impl Record for SignedBatch {
    const KIND: Kind = Kind::Batch;

    fn body(&self) -> Vec<u8> {
        wire::encode_body(&v1::SignedDigests::from(self))
    }

    fn from_body(_version: u8, body: &[u8]) -> Result<Self, Unreadable> {
        decode::<v1::SignedDigests>(body).map(Into::into)
    }
}

fn decode<T: serde::de::DeserializeOwned>(body: &[u8]) -> Result<T, Unreadable> {
    wire::decode_body(body).map_err(|_| Unreadable::Damaged)
}

//! Reads sources that can describe a file and read a range of it, but cannot make the read depend on a version.
//!
//! The file is described before and after each chunk. A chunk is delivered only if both descriptions are equal, so bytes
//! of two versions are never mixed.

pub(crate) mod reader;

use std::fs::Metadata;
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;

use bytes::Bytes;
use dfnode_tracker::VersionId;
use url::Url;

use super::listing::{Entry, version_of_tag};
use crate::response::failure::SourceFuture;

/// The usual length of a chunk. Each costs two requests, and is held in memory.
pub(crate) const MAX_CHUNK_BYTES: u64 = 8 * 1024 * 1024;

/// One state of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileStat {
    pub(crate) length: u64,
    /// Stands in for an entity tag.
    tag: String,
}

impl FileStat {
    /// Describes a file whose `version` is any text that changes with its content.
    pub fn new(length: u64, version: &str) -> Self {
        let hash = blake3::hash(format!("{length} {version}").as_bytes());
        let tag = hash.to_hex()[..32].to_owned();
        Self { length, tag }
    }

    /// Describes a file of a file system. Programs can set the time of modification, but not that of the last change.
    pub fn of_file(found: &Metadata) -> Self {
        let times = [
            found.mtime(),
            found.mtime_nsec(),
            found.ctime(),
            found.ctime_nsec(),
        ];
        Self::new(found.len(), &format!("{times:?}"))
    }

    /// The entry for this file in a listing.
    pub fn entry(self, path: &str, url: Url) -> Entry {
        Entry {
            length: Some(self.length),
            tag: Some(self.tag),
            ..Entry::new(path, url)
        }
    }

    pub(crate) fn version(&self) -> VersionId {
        version_of_tag(&self.tag)
    }
}

/// A file at such a source.
pub(crate) trait RangeReadable: Send + Sync {
    /// Describes the file as it is now.
    fn describe(&self) -> SourceFuture<'_, FileStat>;

    /// Reads a range of the file as it is now. This checks the right to read, which describing need not.
    fn read(&self, range: Range<u64>) -> SourceFuture<'_, Bytes>;

    /// The length of the longest range to read.
    fn chunk_bytes(&self) -> u64 {
        MAX_CHUNK_BYTES
    }
}

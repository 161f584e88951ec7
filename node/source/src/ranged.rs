//! Reads sources that can describe a file and read a range of it, but cannot make the read depend on a version.
//!
//! The file is described before and after each chunk. A chunk is delivered only if both descriptions are equal, so bytes
//! of two versions are never mixed.

use std::fs::Metadata;
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;

use bytes::Bytes;
use dfnode_tracker::{Extent, Freshness, SourceFailure, SourceHead, Validators, VersionId};
use url::Url;

use super::backend::Asked;
use super::body::{ReadError, Sink};
use super::failure::transient;
use super::http::PROBE_BYTES;
use super::listing::{Entry, version_of_tag};
use super::{Confirmed, HeadAt, ReadRequest, SourceEvent};

/// The usual length of a chunk. Each costs two requests, and is held in memory.
pub(crate) const MAX_CHUNK_BYTES: u64 = 8 * 1024 * 1024;

/// One state of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Description {
    pub(crate) length: u64,
    /// Stands in for an entity tag.
    tag: String,
}

impl Description {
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

    fn head(&self, request: &ReadRequest, offset: u64) -> SourceEvent {
        let head = SourceHead {
            length: Some(self.length),
            validators: Validators {
                etag: Some(format!("\"{}\"", self.tag)),
                last_modified: None,
            },
            ranges: true,
            public: request.secrets().is_empty(),
            ..SourceHead::default()
        };
        SourceEvent::Head(HeadAt {
            head,
            offset,
            is_chosen: false,
        })
    }
}

/// A file at such a source.
pub(crate) trait Ranged: Send + Sync {
    /// Describes the file as it is now.
    fn describe(&self) -> Asked<'_, Description>;

    /// Reads a range of the file as it is now. This checks the right to read, which describing need not.
    fn read(&self, range: Range<u64>) -> Asked<'_, Bytes>;

    /// The length of the longest range to read.
    fn chunk_bytes(&self) -> u64 {
        MAX_CHUNK_BYTES
    }
}

/// Sends the head and then the requested bytes to `sink`. Returns the number of bytes.
pub(crate) async fn read(
    file: &dyn Ranged,
    request: &ReadRequest,
    sink: &Sink,
) -> Result<u64, ReadError> {
    let found = file.describe().await?;
    let range = match request.extent() {
        Extent::Probe => 0..found.length.min(PROBE_BYTES),
        Extent::Blocks { meta, .. } if meta.version != found.version() => {
            return Err(SourceFailure::Changed.into());
        }
        Extent::Blocks { meta, run } => {
            let range = meta.layout.range_of_run(run);
            request.what.from.clamp(range.start, range.end)..range.end
        }
        Extent::Validate { meta } => {
            file.read(0..found.length.min(1)).await?;
            if meta.version != found.version() {
                sink.emit(found.head(request, 0)).await?;
                return Err(SourceFailure::Changed.into());
            }
            let confirmed = Confirmed {
                freshness: Freshness::default(),
                is_chosen: false,
            };
            sink.emit(SourceEvent::Unchanged(confirmed)).await?;
            return Ok(0);
        }
    };
    let mut at = range.start;
    loop {
        let end = range.end.min(at + file.chunk_bytes());
        let bytes = file.read(at..end).await;
        if file.describe().await? != found {
            return Err(SourceFailure::Changed.into());
        }
        let bytes = bytes?;
        if bytes.len() as u64 != end - at {
            let (sent, wanted) = (bytes.len(), end - at);
            return Err(transient(format!("it sent {sent} bytes instead of {wanted}")).into());
        }
        // A head authorizes the caller, so it follows the first read.
        if at == range.start {
            sink.emit(found.head(request, at)).await?;
        }
        sink.deliver(bytes).await?;
        at = end;
        if at == range.end {
            return Ok(range.end - range.start);
        }
    }
}

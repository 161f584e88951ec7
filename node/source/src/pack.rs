//! Packs: runs of a store's small files that travel as one task. A pack's content is that of its files, in order.
//!
//! This module says which files form a pack, and makes a read of one look like that of any file. The node supplies the
//! [`PackReader`] that gets the files.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::AtomicU64;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use dfnode_base::limits::Limiter;
use dfnode_tracker::{Extent, Freshness, Meta, SourceFailure, SourceHead, Validators, VersionId};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use url::Url;

use crate::ReadRequest;
use crate::events::{Confirmed, HeadAt, SourceEvent};
use crate::listing::{Entry, version_of_tag};
use crate::response::body::{ReadError, Sink};

/// The limit on the length of a packed file. One must fit into a member's reply.
pub const MAX_FILE_BYTES: u64 = 160 * 1024;
/// The limit on the [weight](PackedFile::weight) of a pack. It is one piece, so one host reads it.
const MAX_WEIGHT: u64 = 4 * 1024 * 1024;
/// The weight after which a pack ends on average, apart from that limit.
const MEAN_WEIGHT: u64 = MAX_WEIGHT / 2;
/// What a file weighs beside its content. It limits a pack to 1,024 files.
const FILE_WEIGHT: u64 = 4096;
/// The limit on a file's path and tag together, so that every pack fits into a request.
const MAX_NAME_BYTES: usize = 1024;
/// The end of a pack's name.
const EXTENSION: &str = ".dfnode-pack";
/// The size of the chunks in which a pack is delivered.
const CHUNK_BYTES: usize = 256 * 1024;
/// A folder with fewer small files has no packs.
pub const MIN_FILES: usize = 200;
/// After this many failed packs in a row, no more are tried.
pub const MAX_FAILURES_IN_A_ROW: usize = 4;
/// A pack is downloaded if the output, and the cache as well, lack at least one in this many of its files.
pub const WORTH_ONE_IN: usize = 4;

/// Whether `url` is in a store whose listings name each file's length and version.
pub fn is_in_store(url: &Url) -> bool {
    matches!(url.scheme(), "s3" | "gs" | "abs" | "oss" | "cos" | "obs")
}

/// Whether a URL without a query looks like that of a pack.
pub fn is_pack(url: &str) -> bool {
    url.ends_with(EXTENSION) && url.parse().is_ok_and(|url| is_in_store(&url))
}

/// A file as a listing names it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackedFile {
    /// The whole path of its URL.
    pub path: String,
    /// Its length.
    pub length: u64,
    /// Its entity tag, without quotes.
    pub tag: String,
}

impl PackedFile {
    /// Returns `None` unless `entry` can be in a pack.
    pub fn of(entry: &Entry) -> Option<Self> {
        let file = Self {
            path: entry.url.path().to_owned(),
            length: entry.length?,
            tag: entry.tag.clone()?,
        };
        let fits = (1..=MAX_FILE_BYTES).contains(&file.length)
            && file.path.len() + file.tag.len() <= MAX_NAME_BYTES;
        (fits && is_in_store(&entry.url) && !file.path.ends_with('/')).then_some(file)
    }

    const fn weight(&self) -> u64 {
        self.length.saturating_add(FILE_WEIGHT)
    }

    /// Whether a pack ends with this file. No other file has a say, so a new file changes few packs.
    pub fn ends_pack(&self) -> bool {
        let [a, b, c, d, ..] = *blake3::hash(self.path.as_bytes()).as_bytes();
        u64::from(u32::from_le_bytes([a, b, c, d])) % MEAN_WEIGHT < self.weight()
    }

    /// Its URL, at the endpoint of `folder`.
    pub fn url(&self, folder: &Url) -> Url {
        let mut url = folder.clone();
        url.set_path(&self.path);
        url
    }

    /// Its version.
    pub fn version(&self) -> VersionId {
        version_of_tag(&self.tag)
    }

    /// The metadata that it has as a task of its own.
    pub fn meta(&self, is_public: bool) -> Option<Meta> {
        Meta::of(&head(self.length, &self.tag, is_public), [0; 32])
    }
}

/// How many of the first `files` form a pack.
pub fn cut<'a>(files: impl IntoIterator<Item = &'a PackedFile>) -> usize {
    let (mut count, mut weight) = (0, 0_u64);
    for file in files {
        weight = weight.saturating_add(file.weight());
        if weight > MAX_WEIGHT {
            break;
        }
        count += 1;
        if file.ends_pack() {
            break;
        }
    }
    count
}

/// Divides files that are sorted by their paths into packs.
pub fn split<T>(files: impl IntoIterator<Item = (T, PackedFile)>) -> Vec<Vec<(T, PackedFile)>> {
    let (mut files, mut packs) = (VecDeque::from_iter(files), Vec::new());
    while !files.is_empty() {
        let count = cut(files.iter().map(|it| &it.1)).max(1);
        packs.push(files.drain(..count).collect());
    }
    packs
}

/// The URL that names the task of a pack with this `tag`. It lies in the innermost folder that has all `files`.
///
/// [`normalize`](crate::normalize) refuses its query, so no request for an object has the same task.
pub fn url_of(folder: &Url, files: &[PackedFile], tag: &str) -> Url {
    let mut common = files.first().map_or("/", |file| &file.path);
    while !common.ends_with('/') || !files.iter().all(|file| file.path.starts_with(common)) {
        let shorter = common.strip_suffix('/').unwrap_or(common).rfind('/');
        let Some(slash) = shorter else {
            common = "/";
            break;
        };
        common = &common[..=slash];
    }
    let mut url = folder.clone();
    url.set_path(&format!("{common}{}-files{EXTENSION}", files.len()));
    url.query_pairs_mut().append_pair("pack", tag);
    url
}

/// Makes a file's content fit for a member's JSON.
pub fn to_text(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// The inverse of [`to_text`].
pub fn from_text(text: &str) -> Option<Bytes> {
    STANDARD.decode(text).ok().map(Bytes::from)
}

/// A pack that one caller has asked for.
pub struct Pack {
    /// The folder that the caller has listed.
    pub folder: Url,
    /// The files.
    pub files: Vec<PackedFile>,
    /// Its entity tag, which is a hash of its files' tasks, versions and lengths.
    pub tag: String,
    /// The bytes of its reads that the source did not send.
    pub reused: ReusedBytes,
    /// The bytes that the source has sent so far. A read delivers none before it has all.
    pub gathered: AtomicU64,
    /// The files that the source has authorized so far without sending them.
    pub checked: AtomicU64,
    /// Gets its files with the caller's credentials.
    pub reader: Box<dyn PackReader>,
}

/// Counts the bytes that a pack's reader has found in the cluster.
#[derive(Debug, Default)]
pub struct ReusedBytes {
    /// Those from this host's cache.
    pub from_cache: AtomicU64,
    /// Those from peers.
    pub from_peers: AtomicU64,
}

/// What a read needs of a pack.
#[derive(Debug)]
pub struct PackRequest {
    /// The bytes. There may be none.
    pub range: Range<u64>,
    /// Whether the source must confirm the files, even if they are public and the cluster has them.
    pub is_validation: bool,
    /// Whether all files are known to be public.
    pub is_public: bool,
    /// Whether the read races slow peers.
    pub is_race: bool,
    /// The rate limits.
    pub limits: Vec<Limiter>,
}

/// The result of an [`PackRequest`].
#[derive(Debug)]
pub struct PackContent {
    /// The bytes of its range.
    pub bytes: Bytes,
    /// Whether every file is public.
    pub is_public: bool,
    /// The freshness of the file that expires first.
    pub freshness: Freshness,
}

/// Gets the files of a pack for one caller.
pub trait PackReader: Send + Sync {
    /// Succeeds only if the caller may read **every** file of `pack` in its listed version, whatever the range.
    fn gather<'a>(
        &'a self,
        pack: &'a Pack,
        pack_request: PackRequest,
    ) -> BoxFuture<'a, Result<PackContent, SourceFailure>>;
}

impl PartialEq for Pack {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for Pack {}

fn head(length: u64, tag: &str, public: bool) -> SourceHead {
    SourceHead {
        length: Some(length),
        validators: Validators {
            etag: Some(format!("\"{tag}\"")),
            last_modified: None,
        },
        ranges: true,
        public,
        ..SourceHead::default()
    }
}

/// Sends the head and then the requested bytes to `sink`. A head authorizes the caller, so it follows all files.
pub(crate) async fn read(
    pack: &Pack,
    request: &ReadRequest,
    sink: &Sink,
) -> Result<u64, ReadError> {
    let length: u64 = pack.files.iter().map(|file| file.length).sum();
    let is_own = |meta: &Meta| {
        meta.version == version_of_tag(&pack.tag) && meta.layout.length() == Some(length)
    };
    let (range, is_public) = match request.extent() {
        Extent::Probe => (0..length.min(request.probe_bytes()), false),
        Extent::Blocks { meta, .. } | Extent::Validate { meta } if !is_own(meta) => {
            return Err(SourceFailure::Changed.into());
        }
        Extent::Blocks { meta, run } => {
            (request.within(meta.layout.range_of_run(run)), meta.public)
        }
        Extent::Validate { meta } => (0..0, meta.public),
    };
    let is_validation = matches!(request.extent(), Extent::Validate { .. });
    let pack_request = PackRequest {
        range: range.clone(),
        is_validation,
        is_public,
        is_race: request.is_race,
        limits: request.what.limits.clone(),
    };
    let PackContent {
        mut bytes,
        is_public,
        freshness,
    } = pack.reader.gather(pack, pack_request).await?;
    let is_chosen = false;
    if is_validation {
        request.report_public(is_public);
        let confirmed = Confirmed {
            freshness,
            is_chosen,
        };
        sink.emit(SourceEvent::Unchanged(confirmed)).await?;
        return Ok(0);
    }
    let head = HeadAt {
        head: SourceHead {
            freshness,
            ..head(length, &pack.tag, is_public)
        },
        offset: range.start,
        is_chosen,
    };
    sink.emit(SourceEvent::Head(head)).await?;
    while !bytes.is_empty() {
        let chunk = bytes.split_to(bytes.len().min(CHUNK_BYTES));
        sink.emit(SourceEvent::Bytes(chunk)).await?;
    }
    Ok(range.end - range.start)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn file(path: &str) -> PackedFile {
        PackedFile {
            path: path.to_owned(),
            length: 5000,
            tag: "1".to_owned(),
        }
    }

    fn packs(mut files: &[PackedFile]) -> BTreeSet<Vec<String>> {
        let mut packs = BTreeSet::new();
        while !files.is_empty() {
            let (pack, rest) = files.split_at(cut(files));
            assert!(pack.iter().map(PackedFile::weight).sum::<u64>() <= MAX_WEIGHT);
            packs.insert(pack.iter().map(|it| it.path.clone()).collect());
            files = rest;
        }
        packs
    }

    #[test]
    fn a_new_file_changes_few_packs() {
        let mut files: Vec<_> = (0..20_000).map(|it| file(&format!("/{it:05}"))).collect();
        let before = packs(&files);
        assert!((60..140).contains(&before.len()), "{}", before.len());
        for at in (1000..20_000).step_by(2000) {
            files.insert(at, file(&format!("/{at:05}-new")));
        }
        assert!(packs(&files).difference(&before).count() <= 20);
    }

    #[test]
    fn the_tracker_recognizes_packs_and_their_files() {
        let of_pack = blake3::hash(b"files").to_hex();
        for (length, tag, is_repacked) in [
            (MAX_FILE_BYTES, "1", true),
            (MAX_WEIGHT, of_pack.as_str(), true),
            (MAX_WEIGHT, "1", false),
            (MAX_WEIGHT + 1, of_pack.as_str(), false),
        ] {
            let meta = Meta::of(&head(length, tag, true), [0; 32]).unwrap();
            assert_eq!(meta.may_be_repacked(), is_repacked, "{length} {tag}");
        }
    }

    #[test]
    fn no_object_has_the_url_of_a_pack() {
        let folder = "s3://b/a/?endpoint=e".parse().unwrap();
        let url = url_of(&folder, &[file("/a/b/cd/1"), file("/a/b/ce/2")], "ab");
        assert_eq!(
            url.as_str(),
            "s3://b/a/b/2-files.dfnode-pack?endpoint=e&pack=ab"
        );
        for scheme in ["s3", "gs", "abs", "oss", "cos", "obs"] {
            let mut url: Url = url.as_str().replacen("s3", scheme, 1).parse().unwrap();
            assert!(is_in_store(&url) && crate::normalize(&url).is_err());
            url.set_query(Some("endpoint=e"));
            assert!(crate::normalize(&url).is_ok());
        }
    }
}

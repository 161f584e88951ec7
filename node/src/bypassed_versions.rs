//! Remembers which versions of a URL this host has begun to give past its cache.
//!
//! The cluster learns nothing of such a response, so it may still count an older version as confirmed. A later caller
//! gets another version only after a newer confirmation. An entry thus costs at most a validation, and may be imprecise:
//! it covers every query, tag and credential of its URL, and its version may be unknown.

use std::time::Duration;

use dfnode_api::get::Fetch;
use dfnode_http::ExpiringMap;
use dfnode_tracker::VersionId;
use parking_lot::Mutex;
use tokio::time::Instant;
use url::{Position, Url};

/// The limit on remembered URLs. The oldest go first.
const MAX_URLS: usize = 16_384;

/// The last response for a URL.
#[derive(Debug, Clone, Copy)]
struct Response {
    version: Option<VersionId>,
    at: Instant,
    /// When the last response with another version came.
    other_at: Option<Instant>,
}

impl Response {
    fn last_other_than(self, version: VersionId) -> Option<Instant> {
        if self.version == Some(version) {
            self.other_at
        } else {
            Some(self.at)
        }
    }
}

/// The responses that went past the cache.
#[derive(Debug)]
pub(crate) struct UncachedResponses(Mutex<ExpiringMap<[u8; 32], Response>>);

impl UncachedResponses {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(ExpiringMap::with_limit(Duration::MAX, MAX_URLS)))
    }

    /// Notes a response. Call this before its caller gets a byte.
    pub(crate) fn add(&self, url: &Url, version: Option<VersionId>) {
        let (key, responses) = (key_of(url), self.0.lock());
        let last = responses.get(&key);
        let response = Response {
            version,
            at: Instant::now(),
            other_at: last.and_then(|last| last.last_other_than(version?)),
        };
        responses.insert(key, response);
    }

    /// Like [`Self::add`], for a download. A pack counts for each of its files.
    pub(crate) fn add_download(&self, request: &Fetch, version: VersionId) {
        if let Some(pack) = request.pack() {
            for file in &pack.files {
                self.add(&file.url(&pack.folder), Some(file.version()));
            }
        } else if request.content.is_none() {
            self.add(&request.url, Some(version));
        }
    }

    /// When the last response came that may have had another version.
    pub(crate) fn last_other_than(&self, url: &Url, version: VersionId) -> Option<Instant> {
        self.0.lock().get(&key_of(url))?.last_other_than(version)
    }
}

fn key_of(url: &Url) -> [u8; 32] {
    blake3::hash(url[Position::BeforeHost..Position::AfterPath].as_bytes()).into()
}

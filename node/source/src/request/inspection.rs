//! Asks a source about a file without reading it.

use dfnode_tracker::SourceFailure;
use hyper::header::{CONTENT_ENCODING, CONTENT_LENGTH, ETAG, HeaderMap, HeaderValue, RANGE};
use hyper::{Method, StatusCode};
use serde::{Deserialize, Serialize};

use crate::listing::Entry;
use crate::request::metadata_requests::Requester;
use crate::response::head::{ContentRange, number, text};

/// What the head of a response says about a file.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Inspection {
    /// The length of the whole file, as it is sent.
    pub length: Option<u64>,
    /// A weak entity tag, without `W/` and quotes.
    weak_tag: Option<String>,
    /// The length that Google has stored, if that is compressed.
    packed_length: Option<u64>,
    is_encoded: bool,
}

impl Inspection {
    /// It asks for one byte, because a URL that is signed for GET refuses HEAD.
    pub(crate) async fn of(requester: &Requester<'_>) -> Result<Self, SourceFailure> {
        let url = requester.backend.resolve(requester.url())?;
        let range = HeaderMap::from_iter([(RANGE, HeaderValue::from_static("bytes=0-0"))]);
        let mut answer = requester.send(Method::GET, url.clone(), &range).await;
        // Some web servers refuse only ranges.
        if crate::is_web(requester.url()) && matches!(answer, Err(SourceFailure::Refused { .. })) {
            answer = requester.send(Method::GET, url, &HeaderMap::new()).await;
        }
        let answer = answer?;
        let headers = answer.response.headers();
        let length = if answer.response.status() == StatusCode::PARTIAL_CONTENT {
            ContentRange::of(headers).and_then(|it| it.total)
        } else {
            // Some servers send the one byte with status 200.
            text(headers, CONTENT_LENGTH)
                .and_then(number)
                .filter(|it| *it != 1)
        };
        let weak_tag = text(headers, ETAG).and_then(|it| it.strip_prefix("W/"));
        let is_packed = text(headers, "x-goog-stored-content-encoding") == Some("gzip");
        let stored = text(headers, "x-goog-stored-content-length").and_then(number);
        Ok(Self {
            length,
            weak_tag: weak_tag.map(|it| it.trim_matches('"').to_owned()),
            packed_length: stored.filter(|_| is_packed),
            is_encoded: text(headers, CONTENT_ENCODING).is_some_and(|it| it != "identity"),
        })
    }

    /// Whether the store unpacks the `listed` object on the way, so that it may arrive with `length` bytes.
    pub fn is_unpacked(&self, listed: &Entry, length: u64) -> bool {
        let is_listed = self.weak_tag.is_some() && self.weak_tag == listed.tag
            || self.packed_length.is_some() && self.packed_length == listed.length;
        is_listed && !self.is_encoded && self.length.is_none_or(|it| it == length)
    }
}

//! Checks that the node and the upstream deliver the same content.

use dfnode_http::Body;
use dfnode_node::get::{GetError, StreamError};
use dfnode_node::source::held;
use hyper::Response;
use hyper::header::{CONTENT_ENCODING, ETAG, HeaderValue, LAST_MODIFIED};

/// Identifies the content that a response started with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Validator {
    /// The URL contains the content's digest.
    Digest,
    /// A strong `ETag`.
    Etag(HeaderValue),
    /// A `Last-Modified` date that was old enough to be a strong validator.
    Date(HeaderValue),
    /// Nothing identifies the content.
    Unknown,
}

impl Validator {
    /// Whether `error` means that the bytes already sent are corrupt or outdated.
    ///
    /// For a digest, another version is the same content from another authority.
    pub(super) fn is_invalidated_by(&self, error: &StreamError) -> bool {
        match error {
            StreamError::Get(GetError::DigestMismatch { .. }) | StreamError::Untrue => true,
            StreamError::Changed => *self != Self::Digest,
            StreamError::Get(_) | StreamError::Stalled(_) | StreamError::Read(_) => false,
        }
    }

    /// Whether a response has the same content, with a total of `length` bytes.
    ///
    /// A precondition in the request is not enough, because many servers ignore it.
    pub(super) fn holds(&self, answer: &Response<Body>, length: u64) -> bool {
        let headers = answer.headers();
        let told = held(answer.status(), headers).total();
        let is_whole = told == Some(length) && !headers.contains_key(CONTENT_ENCODING);
        match self {
            Self::Digest => {
                told.is_none_or(|told| told == length) && !headers.contains_key(CONTENT_ENCODING)
            }
            Self::Etag(etag) => is_whole && headers.get(ETAG) == Some(etag),
            Self::Date(date) => is_whole && headers.get(LAST_MODIFIED) == Some(date),
            Self::Unknown => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_changes_invalidate_files_but_not_blobs() {
        let date = Validator::Date(HeaderValue::from_static("Wed, 21 Oct 2015 07:28:00 GMT"));
        assert!(date.is_invalidated_by(&StreamError::Changed));
        assert!(!Validator::Digest.is_invalidated_by(&StreamError::Changed));
    }
}

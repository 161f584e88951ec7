//! What a response says about the content that was requested. Every entry point asks here, so that they all agree.

use hyper::StatusCode;
use hyper::header::HeaderMap;

/// The meaning of a response's status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResponseClass {
    /// The source gives the content, or confirms the caller's copy.
    Content,
    /// The source withholds the content from this credential.
    Denied,
    /// The source has no such content, or does not admit to it.
    Missing,
    /// The source is alive, but a rate limit or a quota is used up. This says nothing about who may read.
    Throttled,
    /// The source, or a gateway before it, has failed. This says nothing about who may read either.
    Unavailable,
    /// Neither a verdict nor an outage, such as a redirect, a malformed request, or a proxy's demand for a login.
    Other,
}

impl ResponseClass {
    /// Whether the response ends whatever the source has granted to the same request before.
    pub const fn is_refusal(self) -> bool {
        matches!(self, Self::Denied | Self::Missing)
    }

    /// Whether the cluster may serve what was last known to be public instead.
    pub const fn is_outage(self) -> bool {
        matches!(self, Self::Throttled | Self::Unavailable)
    }
}

/// Classifies a response of a web server, a store, a registry or a hub.
pub fn classify(status: StatusCode, headers: &HeaderMap) -> ResponseClass {
    let code = headers.get("x-error-code");
    match status.as_u16() {
        // With 202, the content is not ready.
        200 | 201 | 203..=299 | 304 => ResponseClass::Content,
        401 | 403 | 410 | 451 => ResponseClass::Denied,
        // A hub hides a private repository from those who may not read it.
        404 if code.is_some_and(|code| code == "RepoNotFound") => ResponseClass::Denied,
        404 => ResponseClass::Missing,
        402 | 429 => ResponseClass::Throttled,
        408 | 425 | 500..=599 => ResponseClass::Unavailable,
        _ => ResponseClass::Other,
    }
}

pub(crate) fn is_throttled(status: StatusCode) -> bool {
    classify(status, &HeaderMap::new()) == ResponseClass::Throttled
}

//! Serves URLs that match a rule. They are shared like downloads of `dfnode get`.

use std::sync::Arc;
use std::time::Duration;

use dfnode_node::get::GetRequest;
use dfnode_node::source::{is_chosen, is_credentialed, named_version, validated_version};
use dfnode_tracker::{Signature, VersionId};
use hyper::header::{
    ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_ENCODING, CONTENT_LANGUAGE,
    CONTENT_TYPE, ETAG, EXPIRES, HOST, HeaderMap, HeaderName, HeaderValue, LAST_MODIFIED, RANGE,
    VARY,
};
use hyper::{Request, Response, StatusCode};
use tokio::time::Instant;
use tracing::debug;

use crate::authorize;
use crate::body::Body;
use crate::credential::{for_source, is_plain};
use crate::download::{Whole, open, part, url_of};
use crate::error_response;
use crate::failover::Validator;
use crate::origin::Origin;
use crate::range::RequestedRange;
use crate::relay;
use crate::shared::Shared;
use crate::upstream::{UpstreamError, copy, head};

/// Content headers copied from the upstream's response.
const CONTENT_HEADERS: &[HeaderName] = &[
    CACHE_CONTROL,
    CONTENT_DISPOSITION,
    CONTENT_LANGUAGE,
    CONTENT_TYPE,
    ETAG,
    EXPIRES,
    LAST_MODIFIED,
    VARY,
];

/// Whether a rule matches the request's URL.
pub(crate) fn is_shared(shared: &Shared, origin: &Origin, request: &Request<Body>) -> bool {
    !shared.rules.is_empty()
        && url_of(origin, request)
            .is_some_and(|url| shared.rules.iter().any(|rule| rule.matches(&url)))
}

/// Serves a file request.
pub(crate) async fn serve(
    shared: &Arc<Shared>,
    origin: &Origin,
    request: Request<Body>,
) -> Response<Body> {
    let headers = request.headers();
    let wanted = match RequestedRange::of(headers) {
        Some(wanted @ (RequestedRange::All | RequestedRange::From(..))) if is_plain(headers) => {
            wanted
        }
        Some(_) | None => return relay::relay(shared, origin, request).await,
    };
    let Some(url) = url_of(origin, &request) else {
        return relay::relay(shared, origin, request).await;
    };
    // Request one byte with the client's headers, to authorize the client and get the metadata.
    let mut question = copy(&request);
    question.headers_mut().remove(HOST);
    question
        .headers_mut()
        .insert(RANGE, HeaderValue::from_static("bytes=0-0"));
    question
        .headers_mut()
        .insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
    shared.stats.authorisations.add(1);
    let (about, told) = match relay::ask(shared, origin, question).await {
        Ok(answer) if can_be_shared(&answer, wanted) => {
            (answer.headers().clone(), authorize::length_of(&answer))
        }
        // A slow upstream may still answer the original request. The client would wait without a proxy too.
        Ok(_) | Err(UpstreamError::Silent(_)) => {
            return relay::relay(shared, origin, request).await;
        }
        Err(error) => {
            shared.stats.failures.add(1);
            return error_response::unreachable(&error.to_string());
        }
    };
    let mut get = GetRequest::new(url);
    get.headers = for_source(request.headers());
    get.max_age = Some(Duration::ZERO);
    let is_private = is_credentialed(&get.url, &get.headers) || Signature::of(&get.url).is_there();
    // The source just confirmed this version to this client. A node that has it need not revalidate or wait for the
    // coordinator.
    let seen = named_version(&about);
    get.seen = seen
        .or_else(|| validated_version(&about, told?).filter(|_| !is_private))
        .filter(|_| !is_chosen(&about, &get.headers))
        .map(|version| (version, Instant::now()));
    let started = match open(shared, get.clone(), wanted).await {
        Ok(started) => started,
        Err(error) => {
            debug!(host = %origin.authority, %error, "the node cannot serve the file; relaying the request");
            shared.stats.fallbacks.add(1);
            return relay::relay(shared, origin, request).await;
        }
    };
    get.seen = None;
    let found = started.stream.version();
    let known = match (started.length, told) {
        (Some(length), told) => {
            let is_it = told.is_none_or(|told| told == length)
                && is_version(&about, length, found, is_private);
            is_it.then_some((length, found))
        }
        // A node that is not ready can take over later only if the version is already identified.
        (None, Some(told)) => seen.map(|_| (told, seen)),
        (None, None) => None,
    };
    let Some((length, version)) = known else {
        shared.stats.fallbacks.add(1);
        return relay::relay(shared, origin, request).await;
    };
    let mut kept = HeaderMap::new();
    for name in CONTENT_HEADERS {
        for value in about.get_all(name) {
            kept.append(name, value.clone());
        }
    }
    let whole = Whole {
        length,
        validator: validator(&about, length, version),
        version,
        about: kept,
    };
    match part(shared, origin, head(&request), get, started, wanted, whole).await {
        Some(answer) => answer,
        None => relay::relay(shared, origin, request).await,
    }
}

/// Whether the node can serve the content that a response describes.
///
/// A file without a validator can only be read whole, and only concurrent requests share it.
fn can_be_shared(answer: &Response<Body>, wanted: RequestedRange) -> bool {
    let headers = answer.headers();
    let is_content = matches!(
        answer.status(),
        StatusCode::OK | StatusCode::PARTIAL_CONTENT
    );
    let has_name = strong_etag(headers).is_some() || headers.contains_key(LAST_MODIFIED);
    let is_whole = wanted == RequestedRange::All && authorize::length_of(answer).is_some();
    is_content && (has_name || is_whole) && !headers.contains_key(CONTENT_ENCODING)
}

/// Returns the `ETag` if it is strong.
fn strong_etag(headers: &HeaderMap) -> Option<&str> {
    let etag = headers.get(ETAG)?.to_str().ok()?.trim();
    etag.starts_with('"').then_some(etag)
}

/// Whether the node's version matches the upstream's headers, as far as they identify one.
///
/// A date distinguishes neither two versions within one second nor per-user content. A client with credentials
/// therefore only gets a version identified by the date in its own response.
fn is_version(
    about: &HeaderMap,
    length: u64,
    version: Option<VersionId>,
    is_private: bool,
) -> bool {
    if about.contains_key("repr-digest") {
        return true;
    }
    if let Some(etag) = strong_etag(about) {
        return version == Some(VersionId::derive("etag", etag.as_bytes()));
    }
    !is_private || matches_date(about, length, version)
}

/// Whether the node's version id derives from the upstream's `Last-Modified`, rather than from a single read.
fn matches_date(about: &HeaderMap, length: u64, version: Option<VersionId>) -> bool {
    let date = about.get(LAST_MODIFIED).and_then(|date| date.to_str().ok());
    date.is_some_and(|date| {
        let name = format!("{}|{length}", date.trim());
        version == Some(VersionId::derive("modified", name.as_bytes()))
    })
}

/// Chooses the validator for failover.
fn validator(about: &HeaderMap, length: u64, version: Option<VersionId>) -> Validator {
    let etag = about.get(ETAG).filter(|_| strong_etag(about).is_some());
    let date = about
        .get(LAST_MODIFIED)
        .filter(|_| matches_date(about, length, version));
    match (etag, date) {
        (Some(etag), _) => Validator::Etag(etag.clone()),
        (None, Some(date)) => Validator::Date(date.clone()),
        (None, None) => Validator::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentialed_clients_require_a_matching_dated_version() {
        const DATE: &str = "Wed, 21 Oct 2015 07:28:00 GMT";
        let mut about = HeaderMap::new();
        about.insert(LAST_MODIFIED, HeaderValue::from_static(DATE));
        let dated = |length: u64| {
            let name = format!("{DATE}|{length}");
            Some(VersionId::derive("modified", name.as_bytes()))
        };
        assert!(is_version(&about, 10, dated(10), true));
        assert!(!is_version(&about, 10, dated(11), true));
        assert!(!is_version(
            &about,
            10,
            Some(VersionId::derive("read", b"1")),
            true
        ));
        assert!(!is_version(&about, 10, None, true));
        assert!(is_version(
            &about,
            10,
            Some(VersionId::derive("read", b"1")),
            false
        ));
    }
}

//! Serves URLs that match a rule. They are shared like downloads of `dfnode get`.
//!
//! A `--proxy-rule` file may have only a date as its validator. A client with credentials then gets the cached copy
//! only if the response to its own request has the same date and length. Two users' files can have both in common, so
//! the node also validates the copy with that client's credentials, and compares any checksum.
//!
//! The proxy's check also validates the URL, so a cached file needs no coordinator. For a just changed file of 1 MiB,
//! the proxy waits for a strong validator, so that hosts share it. On the lease's holder the check also brings a small
//! file. It takes no whole piece, because the node's own request shows a source that contradicts itself before the
//! client has a byte.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use dfnode_content::registry::authorize::holds_for_any_range;
use dfnode_content::registry::content_probe;
use dfnode_content::upstream::credential::{for_source, is_plain};
use dfnode_content::upstream::{UpstreamError, head, url_of};
use dfnode_http::{Body, FallbackTimeout, ResponseClass, classify, copy};
use dfnode_node::get::{ByteStream, Fetch, GetRequest, NO_VALIDATOR, SourcePolicy};
use dfnode_node::source::{held, is_credentialed, named_version, validated_version, varies};
use dfnode_source::{is_for_one_user, is_from_own_url, is_placeholder_tag};
use dfnode_tracker::{MAX_SMALL_FILE_BYTES, Signature, VersionId};
use hyper::header::{
    ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_ENCODING, CONTENT_LANGUAGE,
    CONTENT_TYPE, ETAG, EXPIRES, HOST, HeaderMap, HeaderName, HeaderValue, LAST_MODIFIED, RANGE,
    VARY, WARNING,
};
use hyper::{Request, Response, StatusCode};
use tokio::select;
use tracing::{debug, warn};
use url::Url;

use crate::bypass::{Bypass, check_for_content};
use crate::context::ProxyContext;
use crate::error_response;
use crate::origin::Origin;
use crate::serve::authorizing_request::AuthorizationOutcome;
use crate::serve::download::{ResourceMetadata, open, open_within, part};
use crate::serve::failover::Validator;
use crate::serve::range::RequestedRange;
use crate::serve::{refusal_invalidation, relay, sparse_range_bypass};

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

/// The `Warning` of a response that the cluster gives in its source's place.
pub(crate) const UNCONFIRMED: HeaderValue =
    HeaderValue::from_static("111 dfnode \"unconfirmed: the source is down\"");

/// Whether a rule matches the request's URL.
pub(crate) fn is_shared(shared: &ProxyContext, origin: &Origin, request: &Request<()>) -> bool {
    let rules = shared.rules.borrow();
    !rules.is_empty()
        && url_of(origin, request).is_some_and(|url| rules.iter().any(|rule| rule.matches(&url)))
}

/// What happens to the ranges of a sparse reader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SparseRangePolicy {
    MayPass,
    /// The cluster may have the file under the URL to which this one redirects.
    Shared,
}

/// Serves a file request.
pub(crate) async fn serve(
    shared: &Arc<ProxyContext>,
    origin: &Origin,
    request: &Request<()>,
) -> Result<Response<Body>, Bypass> {
    let answer = serve_or_redirect(shared, origin, request, SparseRangePolicy::MayPass).await?;
    if answer.status().is_redirection() {
        return Err(Bypass::Redirect);
    }
    Ok(answer)
}

/// Like [`serve`], but returns the upstream's redirect. That answers the proxy's own request, so it is not for the client.
pub(crate) async fn serve_or_redirect(
    shared: &Arc<ProxyContext>,
    origin: &Origin,
    request: &Request<()>,
    ranges: SparseRangePolicy,
) -> Result<Response<Body>, Bypass> {
    let wanted = RequestedRange::of(request.headers()).ok_or(Bypass::Range)?;
    check_for_content(request.headers())?;
    if !is_plain(request.headers()) {
        return Err(Bypass::Header);
    }
    let url = url_of(origin, request).ok_or(Bypass::OtherTarget)?;
    let mut get = GetRequest::new(url);
    get.headers = for_source(request.headers());
    if ranges == SparseRangePolicy::MayPass && !shared.without_ranges.has(&name_of(&get.url)) {
        sparse_range_bypass::check(shared, wanted, || get.clone().into()).await?;
    }
    let wanted = wanted.without_suffix(None).ok_or(Bypass::Range)?;
    let is_private = has_login(&get.url, request.headers());
    let AuthorizationOutcome {
        asked,
        answer,
        claim,
    } = match ask_or_serve_stale(shared, origin, request, &get, wanted, is_private).await {
        ControlFlow::Continue(first) => first,
        ControlFlow::Break(response) => return Ok(response),
    };
    let (about, told) = match answer {
        Ok(answer)
            if can_be_shared(&answer, wanted)
                && !varies_on_dropped(answer.headers(), request.headers(), &get) =>
        {
            let told = (answer.headers().clone(), content_probe::length_of(&answer));
            if let Some(claim) = &claim {
                claim.response().put(answer);
            }
            told
        }
        Ok(answer) if holds_for_any_range(&answer) && gets_the_same(request.headers()) => {
            shared.bypasses.add(&origin.authority, Bypass::Refused);
            let mut answer = relay::respond(shared, Ok(answer), None);
            answer.extensions_mut().insert(Bypass::Refused);
            return Ok(answer);
        }
        Ok(answer) if answer.status().is_client_error() => return Err(Bypass::Refused),
        Ok(answer) if answer.status().is_redirection() => return Ok(answer),
        // A slow upstream may still answer the original request. The client would wait without a proxy too.
        Ok(_) | Err(UpstreamError::Silent(_)) => return Err(Bypass::Response),
        Err(error) => {
            shared.stats.failures.add(1);
            return Ok(error_response::unreachable(&error.to_string()));
        }
    };
    get.max_age = Some(Duration::ZERO);
    // The source just confirmed this version to this client. A node that has it need not revalidate or wait for the
    // coordinator.
    let seen = named_version(&about);
    let dated = || validated_version(&about, told?);
    let is_tag = |it: &HeaderValue| !it.to_str().is_ok_and(is_placeholder_tag);
    let has_validator = about.get(ETAG).is_some_and(is_tag) || about.contains_key(LAST_MODIFIED);
    get.seen = seen
        .or_else(|| dated().filter(|_| !is_private))
        .or_else(|| (!has_validator).then_some(NO_VALIDATOR))
        .filter(|_| !varies(&about, &get.headers))
        .map(|version| (version, asked));
    let named = seen.or_else(dated);
    let fetch = Fetch::from(get.clone()).with_claim(claim);
    let started = match open_within(shared, fetch, wanted, Duration::MAX, asked.elapsed()).await {
        Ok(started) => started,
        Err(error) => {
            debug!(host = %origin.authority, %error, "the node cannot serve the file");
            shared.stats.fallbacks.add(1);
            return Err(Bypass::NodeFailed);
        }
    };
    get.seen = None;
    let found = started.stream.version();
    let known = if let Some(length) = started.length {
        let is_it = told.is_none_or(|told| told == length)
            && is_version(&about, length, named, found, is_private);
        is_it.then_some((length, found))
    } else {
        // A node that is not ready can take over later only if the version is already identified. A length that equals
        // that of the first request's range may be only the range's.
        let told = told.filter(|told| ![1, MAX_SMALL_FILE_BYTES].contains(told));
        told.zip(seen.or_else(|| named.filter(|_| !is_private)).map(Some))
    };
    let Some((length, version)) = known else {
        shared.stats.fallbacks.add(1);
        return Err(Bypass::NodeFailed);
    };
    note_for_pods(shared, &started.stream);
    if !is_private {
        note_given(shared, &get.url, version);
    }
    let whole = ResourceMetadata {
        length,
        validator: validator(&about, length, version),
        date: about.get(LAST_MODIFIED).cloned(),
        version,
        about: content_headers(&about),
    };
    let answer = part(shared, origin, head(request), get, started, wanted, whole);
    answer.await.ok_or(Bypass::NodeFailed)
}

/// Sends the first request. Breaks with the cluster's version of a public file if the source is down.
async fn ask_or_serve_stale(
    shared: &Arc<ProxyContext>,
    origin: &Origin,
    request: &Request<()>,
    get: &GetRequest,
    wanted: RequestedRange,
    is_private: bool,
) -> ControlFlow<Response<Body>, AuthorizationOutcome> {
    let standing_in = after_silence(shared, origin, request, get, wanted);
    let first = select! {
        biased;
        first = AuthorizationOutcome::send(shared, origin, request, get) => first,
        Some(response) = standing_in, if !is_private => return ControlFlow::Break(response),
    };
    let answer = first.answer.as_ref();
    let class = answer.map(|it| classify(it.status(), it.headers()));
    if class.is_ok_and(ResponseClass::is_refusal) {
        Box::pin(refusal_invalidation::note(shared, get, is_private)).await;
    }
    if !is_private
        && let Some(response) =
            without_source(shared, origin, head(request), get, wanted, class).await
    {
        return ControlFlow::Break(response);
    }
    ControlFlow::Continue(first)
}

/// Waits until the source counts as down, and then returns the cluster's version of a public file.
async fn after_silence(
    shared: &Arc<ProxyContext>,
    origin: &Origin,
    request: &Request<()>,
    get: &GetRequest,
    wanted: RequestedRange,
) -> Option<Response<Body>> {
    let (connections, path) = (&shared.client.connections, request.uri().path());
    connections
        .outage_reason(origin, path, FallbackTimeout::PATIENT)
        .await;
    let silence = UpstreamError::Silent(origin.authority.to_string());
    Box::pin(without_source(
        shared,
        origin,
        head(request),
        get,
        wanted,
        Err(&silence),
    ))
    .await
}

/// Relays the `original` request for a sparse range. If the source is down, the cluster's version of a public file stands
/// in, as for a shared range. Its holder may be one that the coordinator does not know.
///
/// A server that ignores ranges would send all of the file for each, so the cache serves them instead.
pub(crate) async fn relay_sparse(
    shared: &Arc<ProxyContext>,
    origin: &Origin,
    request: &Request<()>,
    original: Request<Body>,
) -> Response<Body> {
    let again = copy(&original);
    let relaying = relay::relay(shared, origin, original, Bypass::Sparse);
    let relaying = async {
        let answer = relaying.await;
        let is_shareable = can_be_shared(&answer, RequestedRange::From(0, None));
        let url = url_of(origin, request);
        let Some(url) = url.filter(|_| is_shareable && answer.status() == StatusCode::OK) else {
            return answer;
        };
        drop(answer);
        shared.without_ranges.insert(name_of(&url), ());
        match Box::pin(serve(shared, origin, request)).await {
            Ok(answer) => answer,
            Err(why) => Box::pin(relay::relay(shared, origin, again, why)).await,
        }
    };
    let url = url_of(origin, request).filter(|url| !has_login(url, request.headers()));
    let Some((url, wanted)) = url.zip(RequestedRange::of(request.headers())) else {
        return relaying.await;
    };
    let mut get = GetRequest::new(url);
    get.headers = for_source(request.headers());
    let placed = wanted.without_suffix(None);
    let standing_in = async { after_silence(shared, origin, request, &get, placed?).await };
    let answer = select! {
        biased;
        answer = relaying => answer,
        Some(response) = standing_in => return response,
    };
    let (status, about) = (answer.status(), answer.headers());
    if status.is_success() || status.is_redirection() {
        let dated = || validated_version(about, held(status, about).total()?);
        let version = named_version(about).or_else(dated);
        note_given(shared, &get.url, version);
    }
    let class = classify(status, about);
    let Some(wanted) = placed.filter(|_| !error_response::is_left_to_the_client(&answer)) else {
        return answer;
    };
    let stale = without_source(shared, origin, head(request), &get, wanted, Ok(class));
    Box::pin(stale).await.unwrap_or(answer)
}

/// Remembers which version of a file a client gets, or forgets the last one if this one is unknown.
pub(crate) fn note_given(shared: &ProxyContext, url: &Url, version: Option<VersionId>) {
    match version {
        Some(version) => shared.last_given.insert(name_of(url), version),
        None => shared.last_given.remove(&name_of(url)),
    }
}

/// The version of a file that a client has got last, if that is known.
pub(crate) fn last_given(shared: &ProxyContext, url: &Url) -> Option<VersionId> {
    shared.last_given.get(&name_of(url))
}

/// A short name for a URL.
fn name_of(url: &Url) -> [u8; 32] {
    *blake3::hash(url.as_str().as_bytes()).as_bytes()
}

/// Whether a request has a credential or a signed URL, which makes its file and that file's name private.
pub(crate) fn has_login(url: &Url, headers: &HeaderMap) -> bool {
    is_credentialed(url, &for_source(headers)) || Signature::of(url).is_there()
}

fn content_headers(about: &HeaderMap) -> HeaderMap {
    let mut kept = HeaderMap::new();
    for name in CONTENT_HEADERS {
        for value in about.get_all(name) {
            kept.append(name, value.clone());
        }
    }
    kept
}

/// Serves the newest public version in the cluster if the source is down.
/// Returns `None` if the source's answer stands.
async fn without_source(
    shared: &Arc<ProxyContext>,
    origin: &Origin,
    request: Request<()>,
    get: &GetRequest,
    wanted: RequestedRange,
    answer: Result<ResponseClass, &UpstreamError>,
) -> Option<Response<Body>> {
    match answer {
        Ok(class) if class.is_outage() => {}
        Err(error) if !error.is_tls() && !error.is_forbidden() => {}
        Ok(_) | Err(_) => return None,
    }
    // A client that resumes may have the beginning of another version.
    if matches!(wanted, RequestedRange::From(1.., None)) {
        return None;
    }
    let mut get = get.clone();
    (get.source, get.max_age) = (SourcePolicy::Never, Some(Duration::ZERO));
    let mut started = open(shared, get.clone(), wanted).await.ok()?;
    let length = started.length?;
    // A coordinator may know the length of a file that no host has any more.
    started.stream.wait_for_content().await.ok()?;
    // So may a reader of ranges, unless this is the version that the proxy gave out last.
    let given = last_given(shared, &get.url);
    let is_last_given = given.is_some() && given == started.stream.version();
    if !is_last_given && matches!(wanted, RequestedRange::From(1.., _)) {
        return None;
    }
    if shared.client.allowlist.is_some() && !is_from_listed_host(shared, &started.stream)? {
        warn!(host = %origin.authority, "the source is down, and a pod does not get the cached file: a redirect may have led beyond --pod-upstream");
        return None;
    }
    if !is_last_given {
        // This version is not noted, because a client that repeats its first range may have later ones of another.
        note_given(shared, &get.url, None);
    }
    warn!(host = %origin.authority, "the source is down; serving an unconfirmed version of a file from the cluster");
    let whole = ResourceMetadata {
        length,
        validator: Validator::Unknown,
        date: None,
        version: started.stream.version(),
        about: HeaderMap::from_iter([(WARNING, UNCONFIRMED)]),
    };
    part(shared, origin, request, get, started, wanted, whole).await
}

/// Remembers that the source has given the version of a pod's download without a redirect.
fn note_for_pods(shared: &ProxyContext, stream: &ByteStream) {
    if let (Some(_), Some(task), Some(version)) =
        (&shared.client.allowlist, stream.task(), stream.version())
    {
        shared.given_to_pods.insert(task, version);
    }
}

/// Whether the version of a pod's download is known to come from its URL's own host. `None` if it has no version.
fn is_from_listed_host(shared: &ProxyContext, stream: &ByteStream) -> Option<bool> {
    let (task, version) = stream.task().zip(stream.version())?;
    let meta = shared.node.hooks().store()?.summary(task)?.meta;
    Some(
        shared.given_to_pods.get(&task) == Some(version)
            || meta.version == version && is_from_own_url(&meta),
    )
}

/// Whether the response depends on a header of the client that the node does not send.
fn varies_on_dropped(answer: &HeaderMap, own: &HeaderMap, get: &GetRequest) -> bool {
    let values = answer.get_all(VARY).into_iter();
    let names = values.flat_map(|value| value.to_str().unwrap_or_default().split(','));
    let mut names = names.filter_map(|name| name.trim().parse::<HeaderName>().ok());
    names.any(|name| {
        let is_sent = get.headers.iter().any(|(sent, _)| name == sent.as_str());
        own.contains_key(&name) && !is_sent && ![ACCEPT_ENCODING, HOST, RANGE].contains(&name)
    })
}

/// Whether a client with these headers would get the refusal that the proxy's request got. A source may have only a
/// compressed variant, and a signature may cover the client's range.
fn gets_the_same(headers: &HeaderMap) -> bool {
    let mut encodings = headers.get_all(ACCEPT_ENCODING).iter();
    !headers.contains_key(RANGE) && encodings.all(|encoding| encoding == "identity")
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
    let is_dated = headers.contains_key(LAST_MODIFIED) && !is_for_one_user(headers);
    let has_name = strong_etag(headers).is_some() || is_dated;
    let is_whole = wanted == RequestedRange::All && content_probe::length_of(answer).is_some();
    is_content && (has_name || is_whole) && !headers.contains_key(CONTENT_ENCODING)
}

/// Returns the `ETag` if it is strong.
fn strong_etag(headers: &HeaderMap) -> Option<&str> {
    let etag = headers.get(ETAG)?.to_str().ok()?.trim();
    (etag.starts_with('"') && !is_placeholder_tag(etag)).then_some(etag)
}

/// Whether the version that the node `found` is the one that the upstream's headers `named`, if they name one.
///
/// A response without a strong validator does not tell per-user contents apart, so a client with credentials gets none.
fn is_version(
    about: &HeaderMap,
    length: u64,
    named: Option<VersionId>,
    found: Option<VersionId>,
    is_private: bool,
) -> bool {
    match named {
        Some(_) => named == found,
        None => !is_private || matches_date(about, length, found),
    }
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
    let is_strong = strong_etag(about).is_some() && named_version(about).is_some();
    let etag = about.get(ETAG).filter(|_| is_strong);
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
        let single = Some(VersionId::derive("read", b"1"));
        assert!(is_version(&about, 10, None, dated(10), true));
        assert!(!is_version(&about, 10, None, dated(11), true));
        assert!(!is_version(&about, 10, None, single, true));
        assert!(is_version(&about, 10, None, single, false));
        assert!(!is_version(&about, 10, dated(10), single, false));
    }
}

//! Blob GETs: the registry authorizes the client, and the node supplies the bytes.
//!
//! The proxy sends a GET for one byte of the same path, with the client's headers. With a [`claim`], that request is the
//! node's first read too, and asks for more. The proxy requires a 200 or 206 that states the length of the node's copy.
//! It follows redirects without the credential, so a login page does not authorize. If a response neither authorizes
//! nor refuses, the proxy forwards it unchanged. A 416 authorizes only the empty blob, which the proxy makes itself.
//!
//! The proxy caches an authorization for as long as the node does. It applies only to requests with the same
//! credential, unknown headers, origin, path and query. The proxy relays a request with a header that may rewrite it,
//! like `X-Original-URL`, because the registry might authorize another blob than the path names.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use dfnode_content::registry::ContentPath;
use dfnode_content::registry::authorization_cache::Key;
use dfnode_content::registry::authorize::{self, AuthorizationResult};
use dfnode_content::registry::content_probe::DIGEST;
use dfnode_content::upstream::credential::{for_source, may_identify, route_of};
use dfnode_content::upstream::{body, head, set, url_of};
use dfnode_http::{Body, FallbackTimeout};
use dfnode_node::get::{Claim, Fetch, GetRequest, SourcePolicy};
use dfnode_tracker::{Layout, MIN_BLOCK_BYTES, TaskId};
use hyper::header::{
    ACCEPT, CONTENT_TYPE, ETAG, HeaderMap, HeaderName, HeaderValue, LOCATION, USER_AGENT,
};
use hyper::{Request, Response};
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::debug;

use crate::bypass::{Bypass, check_for_content};
use crate::context::ProxyContext;
use crate::origin::Origin;
use crate::serve::authorizing_request::is_like_a_probe;
use crate::serve::download::{ResourceMetadata, open_within, part};
use crate::serve::failover::Validator;
use crate::serve::range::RequestedRange;
use crate::serve::{checked_blob, multipart, relay, sparse_range_bypass};

const API_VERSION: HeaderName = HeaderName::from_static("docker-distribution-api-version");
/// The `max-age` of a blob that the node shares by its URL, because it cannot name content by that kind of digest.
const IMMUTABLE: Duration = Duration::from_hours(365 * 24);
/// How long the head waits for the node after a slow authorization.
const LATE_HEAD_DELAY: Duration = Duration::from_millis(500);

/// A blob that the registry lets one client read.
pub(crate) struct Blob {
    shared: Arc<ProxyContext>,
    origin: Origin,
    request: Request<()>,
    get: GetRequest,
    digest: String,
    authorization: Key,
    /// The lease for the first read, with the response to the authorization.
    claim: Mutex<Option<Claim>>,
    /// How long the authorization took.
    delay: Duration,
    pub(crate) length: u64,
}

/// Serves a blob request.
pub(crate) async fn serve(
    shared: &Arc<ProxyContext>,
    origin: &Origin,
    request: &Request<()>,
    path: ContentPath<'_>,
) -> Result<Response<Body>, Bypass> {
    let headers = request.headers();
    check_for_content(headers)?;
    let wanted = RequestedRange::all_of(headers).ok_or(Bypass::Range)?;
    let url = url_of(origin, request).ok_or(Bypass::OtherTarget)?;
    let wants_location = wants_location(headers);
    if wants_location && headers.keys().any(may_identify) {
        return Err(Bypass::WantsRedirect);
    }
    let target = request.uri().path_and_query();
    let target = target.map_or("", |target| target.as_str());
    let authorization = shared.authorization_of(origin, request);
    let mut get = GetRequest::new(url);
    get.headers = for_source(headers);
    get.content = path
        .digest()
        .map(|digest| path.content(digest, &get.url, headers));
    let asked = Instant::now();
    let claim = Box::pin(claim(shared, origin, request, path, &get)).await;
    let verdict = authorize::check(
        &shared.registries,
        origin,
        request,
        path,
        authorization,
        claim.as_ref(),
    );
    let (length, source, claim) = match Box::pin(verdict).await {
        AuthorizationResult::Allowed { length } => (length, SourcePolicy::Auto, claim),
        AuthorizationResult::Noted { length } => (length, SourcePolicy::Never, None),
        AuthorizationResult::Denied(answer) => {
            shared.stats.refusals.add(1);
            return Ok(*answer);
        }
        AuthorizationResult::Failed(error) => return Ok(relay::failure(shared, &error)),
        AuthorizationResult::Unclear => return Err(Bypass::Response),
    };
    get.source = source;
    if get.content.is_none() {
        // Engines differ in `Accept`, which is part of a URL's task.
        get.headers.retain(|(name, _)| ACCEPT != name.as_str());
        (get.tag, get.max_age) = (route_of(headers), Some(IMMUTABLE));
        if shared.corrupt_blobs.contains(path.reference) {
            return Err(Bypass::NodeFailed);
        }
    }
    let blob = Blob {
        shared: Arc::clone(shared),
        origin: origin.clone(),
        request: head(request),
        get,
        digest: path.reference.to_owned(),
        authorization,
        claim: Mutex::new(claim),
        delay: asked.elapsed(),
        length,
    };
    if let ([only], false) = (&wanted[..], wants_location)
        && let Some(answer) = blob.pass_if_sparse(*only).await
    {
        return Ok(answer);
    }
    let within = wanted.iter().filter_map(|wanted| wanted.within(length));
    let ranges: Vec<_> = within.map(|(first, end)| first..end).collect();
    let mut answer = match (&wanted[..], &ranges[..]) {
        ([RequestedRange::All], _) if length == 0 && path.is_empty_blob() => {
            shared.stats.blobs.add(1);
            let mut empty = Response::new(body::empty());
            *empty.headers_mut() = blob.headers();
            Ok(empty)
        }
        _ if path.is_empty_blob() => Err(Bypass::Response),
        (&[only @ (RequestedRange::All | RequestedRange::From(..))], _) => blob.respond(only).await,
        (_, [only]) => {
            let wanted = RequestedRange::From(only.start, Some(only.end - 1));
            blob.respond(wanted).await
        }
        _ => multipart::respond(blob, ranges).await,
    }?;
    if wants_location {
        set(answer.headers_mut(), LOCATION, target.to_owned());
    }
    Ok(answer)
}

/// Asks for the first read of a blob that no host has, so that its authorization can bring its beginning too.
///
/// That costs a round trip to the coordinator, so a repository whose last claim has failed gets none for a while.
async fn claim(
    shared: &ProxyContext,
    origin: &Origin,
    request: &Request<()>,
    path: ContentPath<'_>,
    get: &GetRequest,
) -> Option<Claim> {
    let repository = (origin.clone(), path.repository.to_owned());
    let (task, store) = (
        TaskId::of_digest(&path.digest()?),
        shared.node.hooks().store()?,
    );
    let is_fit = !store.has_any(task) && is_like_a_probe(request.headers(), get);
    if !is_fit || path.is_empty_blob() || shared.unclaimed.has(&repository) {
        return None;
    }
    let claim = shared.node.claim(get.clone().into()).await;
    if claim.is_none() {
        shared.unclaimed.insert(repository, ());
    }
    claim
}

/// Whether the client asks only to learn `Location`, from which it then reads ranges without its login.
fn wants_location(headers: &HeaderMap) -> bool {
    let agent = headers.get(USER_AGENT);
    agent.is_some_and(|agent| agent.as_bytes().starts_with(b"ollama/"))
}

impl Blob {
    fn headers(&self) -> HeaderMap {
        let mut about = HeaderMap::new();
        about.insert(
            CONTENT_TYPE,
            HeaderValue::from_static("application/octet-stream"),
        );
        about.insert(API_VERSION, HeaderValue::from_static("registry/2.0"));
        set(&mut about, DIGEST, self.digest.clone());
        set(&mut about, ETAG, format!("\"{}\"", self.digest));
        about
    }

    /// Responds with all of the blob, or a range that is no suffix.
    pub(crate) async fn respond(&self, wanted: RequestedRange) -> Result<Response<Body>, Bypass> {
        let (shared, digest, length) = (&self.shared, &self.digest, self.length);
        // A client that has already waited must not wait for the head as long again, because it may give up.
        let patience = if self.delay < FallbackTimeout::LATE {
            Duration::MAX
        } else {
            LATE_HEAD_DELAY
        };
        let claim = self.claim.lock().take();
        let started = open_within(
            shared,
            Fetch::from(self.get.clone()).with_claim(claim),
            wanted,
            patience,
            self.delay,
        )
        .await;
        let started = started.map_err(|error| {
            debug!(digest, %error, "the node cannot serve the blob");
            shared.stats.fallbacks.add(1);
            Bypass::NodeFailed
        })?;
        if started.length.is_some_and(|found| found != length) {
            debug!(digest, "the registry authorized a blob of another length");
            shared.registries.authorizations.remove(self.authorization);
            shared.stats.fallbacks.add(1);
            return Err(Bypass::NodeFailed);
        }
        let whole = ResourceMetadata {
            length,
            validator: Validator::Digest,
            date: None,
            version: started.stream.version(),
            about: self.headers(),
        };
        let (request, get) = (head(&self.request), self.get.clone());
        let answer = part(shared, &self.origin, request, get, started, wanted, whole);
        let answer = answer.await.ok_or(Bypass::NodeFailed)?;
        if self.get.content.is_some() {
            return Ok(answer);
        }
        let (corrupt, name) = (shared.corrupt_blobs.clone(), digest.clone());
        Ok(checked_blob::response(answer, digest, move || {
            corrupt.add(name.clone());
        }))
    }

    /// Reads a range from the registry alone.
    pub(crate) async fn read_upstream(&self, range: &Range<u64>) -> Option<Body> {
        let got = sparse_range_bypass::read(
            &self.shared,
            &self.origin,
            &self.request,
            range,
            self.length,
        );
        Some(got.await?.answer.into_body())
    }

    /// Responds from the registry to a sparse reader on a host without peers. In a cluster, the other hosts of a lazy image
    /// want the same ranges. The smallest blocks waste too little to go without the cache.
    async fn pass_if_sparse(&self, wanted: RequestedRange) -> Option<Response<Body>> {
        let (shared, length) = (&self.shared, self.length);
        let mut asked = sparse_range_bypass::asked(shared, wanted, Some(length))?;
        asked.is_popular = true;
        let (range, hooks) = (asked.bytes.clone(), shared.node.hooks());
        if Layout::of_length(length)?.block_bytes() == MIN_BLOCK_BYTES
            || !hooks.is_sparse(self.get.clone().into(), asked).await
        {
            return None;
        }
        let body = self.read_upstream(&range).await?;
        Some(sparse_range_bypass::respond(
            shared,
            body,
            self.headers(),
            &range,
            length,
        ))
    }
}

//! Serves the clients of S3 stores.
//!
//! `request` says which object a request reads, or why it must be relayed. `authorize` sends the client's own signed
//! request to the store, at the cost of few bytes. `source_request` chooses the credential with which the node then reads
//! that version, under the same name as `dfnode get`. `read_ahead` fetches the ranges that a client will ask for next.
//! `listing` tells the catalogue what a client has listed, and `stale_if_error` serves public objects while the store is
//! down.

mod authorize;
mod grants;
mod listing;
mod read_ahead;
mod request;
mod sequential_readers;
mod source_request;
mod stale_if_error;

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use dfnode_content::upstream::{head, strip};
use dfnode_http::{Body, classify};
use dfnode_node::get::Fetch;
use hyper::header::{AUTHORIZATION, HeaderMap};
use hyper::{Method, Request, Response, StatusCode};
use tokio::time::Instant;
use tracing::debug;

use self::authorize::Verdict;
pub(crate) use self::grants::Grants;
pub(crate) use self::listing::ListingRequest;
use self::request::GetParameters;
pub(crate) use self::request::{Object, StoreHost, is_signed};
pub(crate) use self::sequential_readers::Readers;
use self::stale_if_error::OutageRequest;
use crate::bypass::Bypass;
use crate::context::ProxyContext;
use crate::origin::Origin;
use crate::serve::download::{ResourceMetadata, open_within, part};
use crate::serve::failover::Validator;
use crate::serve::{bypassed_versions, relay, sparse_range_bypass};
use crate::user_accounting::Account;

/// How long the head of a response waits for the node. Run:ai's streamer asks again after 4 s without one.
const HEAD_DELAY: Duration = Duration::from_secs(1);

/// Serves a request for an object.
pub(crate) async fn serve(
    shared: &Arc<ProxyContext>,
    origin: &Origin,
    object: &Object,
    request: Request<Body>,
) -> Response<Body> {
    let url = object.url(None).filter(|_| request.method() == Method::GET);
    let is_latest = GetParameters::of(&request).is_ok_and(|read| read.version.is_none());
    let is_anonymous = !request.headers().contains_key(AUTHORIZATION);
    let stale = OutageRequest::of(shared, origin, object, &request);
    let answering = Box::pin(share_or_relay(shared, origin, object, request));
    let answer = match &stale {
        Some(stale) => match Box::pin(stale.unless_down(answering)).await {
            ControlFlow::Break(cached) => return cached,
            ControlFlow::Continue(answer) => answer,
        },
        None => answering.await,
    };
    // Even a shared response may come from another copy than that of the object's `s3://` URL.
    if let Some(url) = url.and_then(|url| dfnode_source::normalize(&url).ok()) {
        let class = classify(answer.status(), answer.headers());
        if class.is_refusal() && is_anonymous && is_latest {
            let plain = Fetch::new(url.clone()).with_allowlist(shared.client.allowlist.clone());
            Box::pin(shared.node.hooks().confirm_refusal(plain, class)).await;
        }
        let version = bypassed_versions::note(shared, &url, answer.status(), answer.headers());
        // A range may leave the cache without a whole copy of its version.
        let may_be_uncached = answer.extensions().get::<Bypass>().is_some()
            || answer.status() == StatusCode::PARTIAL_CONTENT;
        if let Some(version) = version.filter(|_| is_latest && may_be_uncached) {
            shared
                .node
                .hooks()
                .note_relayed(Fetch::new(url), version)
                .await;
        }
    }
    answer
}

async fn share_or_relay(
    shared: &Arc<ProxyContext>,
    origin: &Origin,
    object: &Object,
    request: Request<Body>,
) -> Response<Body> {
    let account = request.extensions().get::<Account>().cloned();
    let why = match GetParameters::of(&request) {
        Ok(read) => {
            let client = CacheableGet {
                shared,
                origin,
                request: as_sent(&request),
                read,
            };
            match client.serve(object, account.unwrap_or_default()).await {
                Ok(answer) => return answer,
                Err(why) => why,
            }
        }
        Err(why) => why,
    };
    relay::relay(shared, origin, request, why).await
}

/// The head of a request with all that its signature may cover.
fn as_sent(request: &Request<Body>) -> Request<()> {
    let mut sent = head(request);
    strip(sent.headers_mut());
    sent
}

/// A GET that can be shared.
struct CacheableGet<'a> {
    shared: &'a Arc<ProxyContext>,
    origin: &'a Origin,
    request: Request<()>,
    read: GetParameters,
}

impl CacheableGet<'_> {
    async fn serve(self, object: &Object, account: Account) -> Result<Response<Body>, Bypass> {
        let (shared, origin) = (self.shared, self.origin);
        let (fetch, public) = Box::pin(source_request::choose(&self, object)).await?;
        sparse_range_bypass::check(shared, self.read.wanted, || fetch.clone()).await?;
        let asked = Instant::now();
        let grant = match Box::pin(authorize::check(&self, public.clone())).await? {
            Verdict::Granted(grant) => grant,
            Verdict::Answered(answer, why) => {
                shared
                    .bypasses
                    .add(&shared.client.hosts.public_name(&origin.authority), why);
                let mut answer = relay::respond(shared, Ok(answer), None);
                answer.extensions_mut().insert(why);
                return Ok(answer);
            }
        };
        let (version, length) = (grant.version, grant.length);
        let wanted = self.read.wanted.without_suffix(Some(length));
        let wanted = wanted.ok_or(Bypass::Range)?;
        let range = wanted.within(length).ok_or(Bypass::Refused)?;
        // The node takes the store's answer as one to its own request, which then has no credential.
        if public.is_some_and(|it| it.version != version) {
            shared
                .s3_grants
                .granted
                .remove(&Grants::key_of_public(&fetch.url));
            return Err(Bypass::Response);
        }
        let mut fetch = Box::pin(source_request::or_on_web(&self, fetch, version)).await;
        (fetch.seen, fetch.max_age) = (Some((version, Instant::now())), Some(Duration::ZERO));
        let failed = || {
            shared.stats.fallbacks.add(1);
            Bypass::NodeFailed
        };
        let started = open_within(shared, fetch.clone(), wanted, HEAD_DELAY, asked.elapsed()).await;
        let started = started.map_err(|error| {
            debug!(host = %origin.authority, %error, "the node cannot serve the object");
            failed()
        })?;
        // The client may read only the version that the store gave to it. If the node has not started yet, the response
        // body checks the version later.
        let found = (started.stream.version(), started.length);
        if found.0.is_some() && found != (Some(version), Some(length)) {
            return Err(failed());
        }
        read_ahead::follow(shared, &fetch, &grant, range.0..range.1, account);
        let whole = ResourceMetadata {
            length,
            validator: Validator::Etag(grant.etag.clone()),
            date: None,
            version: Some(version),
            about: HeaderMap::clone(&grant.about),
        };
        let answer = part(shared, origin, self.request, fetch, started, wanted, whole);
        answer.await.ok_or(Bypass::NodeFailed)
    }
}

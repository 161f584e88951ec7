//! Checks with the registry that a client is authorized to read a blob or manifest.

use std::ops::Range;
use std::time::Duration;

use dfnode_base::backoff::Backoff;
use dfnode_http::{HttpError, drain};
use dfnode_node::ambient;
use dfnode_node::source::{Held, held};
use hyper::header::{ACCEPT_ENCODING, HeaderValue, RANGE, RETRY_AFTER};
use hyper::{Request, Response, StatusCode};
use tokio::time::{Instant, sleep};
use tracing::debug;

use crate::body::Body;
use crate::error_response;
use crate::origin::Origin;
use crate::registry::authorization_cache::Key;
use crate::serve::redirect::{self, FinalResponse};
use crate::serve::relay;
use crate::shared::ProxyContext;
use crate::upstream::{UpstreamError, copy, head};

/// Backoff between retries. The proxy retries because engines abort a pull at the first 5xx on a blob.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(330), Duration::from_secs(1));
const MAX_RETRIES: usize = 2;
/// How long a registry's `Retry-After` is waited out in all. containerd gives up on a response after 30 s.
const MAX_BUSY_TIME: Duration = Duration::from_secs(20);
/// A random time of this range is added to a `Retry-After`, so that hosts do not come back together.
const JITTER_MS: Range<u64> = 100..600;

/// The result of an authorization check.
pub(crate) enum Verdict {
    /// The client is authorized.
    Allowed {
        /// The blob's length.
        length: u64,
    },
    /// The client is refused, at least for now, and gets this response.
    Denied(Box<Response<Body>>),
    /// The check was inconclusive, so the original request must be relayed.
    Unclear,
}

/// Authorizes a request from the cache or with the registry. Checks for the same key run one at a time.
pub(crate) async fn check(
    shared: &ProxyContext,
    origin: &Origin,
    request: &Request<()>,
    key: Key,
) -> Verdict {
    if let Some(length) = shared.authorizations.fresh(key) {
        return Verdict::Allowed { length };
    }
    let deadline = busy_deadline();
    let _guard = shared.authorizing.enter(key).await;
    if let Some(length) = shared.authorizations.fresh(key) {
        return Verdict::Allowed { length };
    }
    shared.stats.authorisations.add(1);
    let known = shared.authorizations.known(key);
    let deadline = known.map_or(deadline, |_| Instant::now());
    let mut answered = request_first_byte(shared, origin, request, deadline).await;
    for pause in BACKOFF.delays().take(MAX_RETRIES) {
        if !is_transient(&answered) || known.is_some() {
            break;
        }
        sleep(pause).await;
        answered = request_first_byte(shared, origin, request, deadline).await;
    }
    match (answered, known) {
        (Ok(last), Some(length)) if is_unavailable(last.answer.status()) => {
            Verdict::Allowed { length }
        }
        (Ok(last), _) => interpret(shared, key, last).await,
        (Err(error), Some(length)) => {
            debug!(host = %origin.authority, %error, "the registry is down; using a cached authorization");
            Verdict::Allowed { length }
        }
        // A slow registry may still answer the original request. The client would wait without a proxy too.
        (Err(UpstreamError::Silent(_)), None) => Verdict::Unclear,
        (Err(error), None) => {
            shared.stats.failures.add(1);
            Verdict::Denied(Box::new(error_response::unreachable(&error.to_string())))
        }
    }
}

fn is_unavailable(status: StatusCode) -> bool {
    status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS
}

/// Whether a status refuses the content, whatever the method and range.
pub(crate) const fn is_refusal(status: StatusCode) -> bool {
    matches!(
        status,
        StatusCode::UNAUTHORIZED | StatusCode::NOT_FOUND | StatusCode::TOO_MANY_REQUESTS
    )
}

/// Whether the registry is reachable but failed in a way that a retry may fix.
fn is_transient(answered: &Result<FinalResponse, UpstreamError>) -> bool {
    match answered {
        Ok(last) => last.answer.status().is_server_error(),
        Err(error) => matches!(error, UpstreamError::Http(HttpError::Broken { .. })),
    }
}

async fn interpret(shared: &ProxyContext, key: Key, last: FinalResponse) -> Verdict {
    let FinalResponse {
        mut answer,
        was_redirected,
    } = last;
    match answer.status() {
        StatusCode::OK | StatusCode::PARTIAL_CONTENT => {
            // A login page also has status 200.
            let Some(length) = length_of(&answer) else {
                return Verdict::Unclear;
            };
            shared.authorizations.add(key, length);
            drain(answer).await;
            Verdict::Allowed { length }
        }
        status => {
            shared.authorizations.remove(key);
            // The client must see redirects itself. Other statuses may apply only to the one-byte range.
            if was_redirected || !is_refusal(status) {
                return Verdict::Unclear;
            }
            shared.stats.refusals.add(1);
            relay::strip(answer.headers_mut());
            Verdict::Denied(Box::new(answer))
        }
    }
}

/// Requests the blob's first byte. HEAD is unsuitable: some registries treat it differently, and a refusal needs its
/// body. Redirects are followed, because they may lead to either the blob or a login page.
async fn request_first_byte(
    shared: &ProxyContext,
    origin: &Origin,
    request: &Request<()>,
    deadline: Instant,
) -> Result<FinalResponse, UpstreamError> {
    let mut question = head(request);
    question
        .headers_mut()
        .insert(RANGE, HeaderValue::from_static("bytes=0-0"));
    question
        .headers_mut()
        .insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
    ask(shared, origin, &question, deadline).await
}

/// Until when a client that comes now may wait for a busy registry.
pub(crate) fn busy_deadline() -> Instant {
    Instant::now() + MAX_BUSY_TIME
}

/// Sends a check and follows its redirects. Waits for a busy registry, because the cluster may have the content.
pub(crate) async fn ask(
    shared: &ProxyContext,
    origin: &Origin,
    question: &Request<()>,
    deadline: Instant,
) -> Result<FinalResponse, UpstreamError> {
    loop {
        let last = redirect::send(shared, origin, copy(question)).await?;
        let jitter = JITTER_MS.start + ambient::seed() % (JITTER_MS.end - JITTER_MS.start);
        let pause = retry_after(&last.answer).map(|pause| pause + Duration::from_millis(jitter));
        let Some(pause) = pause.filter(|pause| Instant::now() + *pause <= deadline) else {
            return Ok(last);
        };
        drain(last.answer).await;
        sleep(pause).await;
    }
}

fn retry_after(answer: &Response<Body>) -> Option<Duration> {
    let seconds = answer.headers().get(RETRY_AFTER)?.to_str().ok()?;
    let seconds: u32 = seconds.trim().parse().ok()?;
    let is_busy = answer.status() == StatusCode::TOO_MANY_REQUESTS;
    is_busy.then(|| Duration::from_secs(seconds.max(1).into()))
}

/// Returns the resource's length from the response to a first-byte request, if given.
pub(crate) fn length_of(answer: &Response<Body>) -> Option<u64> {
    let held = held(answer.status(), answer.headers());
    let begins = matches!(held, Held::Whole { .. } | Held::Part { first: 0, .. });
    held.total().filter(|_| begins)
}

//! Checks with the registry that a client is authorized to read a blob.

use std::sync::Arc;
use std::time::Duration;

use dfnode_http::origin::Origin;
use dfnode_http::{AUTHORIZATION_TTL, Body, HttpError, ResponseClass, classify, copy, drain};
use dfnode_node::get::Claim;
use dfnode_node::source::{Held, held};
use dfnode_tracker::TaskId;
use hyper::header::RANGE;
use hyper::{Request, Response, StatusCode};
use tokio::time::{Instant, timeout};
use tracing::debug;

use super::authorization_cache::Key;
use super::content_probe::ProbeResponse;
use super::stale_if_error::{AnsweredBy, HasAlternative, WasAuthorized};
use super::timeouts::ArrivalTime;
use super::{ContentPath, RegistrySession, content_probe, note_recording};
use crate::upstream::redirect::{self, FinalResponse};
use crate::upstream::{Client, Event, UpstreamError, is_unavailable, set, strip, url_of};

/// Pulls that begin within this time share one check.
const TOGETHER: Duration = Duration::from_millis(500);

/// The result of an authorization check.
pub enum AuthorizationResult {
    /// The client is authorized.
    Allowed {
        /// The blob's length.
        length: u64,
    },
    /// The registry is down, and the client may have the cluster's copy.
    Noted {
        /// The blob's length.
        length: u64,
    },
    /// The client is refused, at least for now, and gets this response.
    Denied(Box<Response<Body>>),
    /// The registry did not respond.
    Failed(UpstreamError),
    /// The check was inconclusive, so the original request must be relayed.
    Unclear,
}

/// Authorizes a request from the cache or with the registry. Checks for the same key take turns.
///
/// Redirects are followed, because they may lead to either the blob or a login page. With a `claim`, the check asks for the
/// blob's beginning instead of one byte, and leaves the response to the node.
#[dfnode_base::compiled_once]
pub async fn check(
    registries: &Arc<RegistrySession>,
    origin: &Origin,
    request: &Request<()>,
    path: ContentPath<'_>,
    key: Key,
    claim: Option<&Claim>,
) -> AuthorizationResult {
    let max_age = max_age(registries, origin, request, path);
    if let Some(length) = registries.authorizations.fresh(key, max_age) {
        return AuthorizationResult::Allowed { length };
    }
    let deadline = content_probe::busy_deadline();
    let came = ArrivalTime(Instant::now());
    let turn = registries.authorizing.enter(key);
    let _turn = timeout(registries.client.config.turn_timeout, turn).await;
    if let Some(length) = registries
        .authorizations
        .fresh(key, max_age + came.0.elapsed())
    {
        return AuthorizationResult::Allowed { length };
    }
    registries.client.report(Event::AuthorizationCheck);
    let known = registries.authorizations.known(key);
    let insists = known.is_none() && request.extensions().get::<HasAlternative>().is_none();
    let question = content_probe::about(request, path);
    let mut marked = request.clone();
    marked.extensions_mut().get_or_insert(came);
    if known.is_some() {
        marked.extensions_mut().insert(WasAuthorized);
    }
    let deadline = insists.then_some(deadline);
    let send = || send(&registries.client, origin, &question, path, claim);
    let asking = content_probe::ask(registries, origin, &marked, deadline, send);
    let answered = match Box::pin(asking).await {
        AnsweredBy::Registry(answered) => *answered,
        AnsweredBy::Notes(content) => {
            return AuthorizationResult::Noted {
                length: content.length,
            };
        }
    };
    match (answered, known) {
        (Ok(last), Some(length)) if is_unavailable(last.answer.status()) => {
            AuthorizationResult::Allowed { length }
        }
        (Ok(last), _) => {
            let Some(content) = content_probe::granted(&last.answer, path) else {
                return refuse(registries, key, last);
            };
            let length = content.length;
            registries.authorizations.add(key, length);
            note_recording::saw(registries, origin, request, Some(content));
            let held = held(last.answer.status(), last.answer.headers());
            let has_one_byte = length > 1 && matches!(held, Held::Part { last: 0, .. });
            match claim.filter(|_| !has_one_byte) {
                Some(claim) => claim.response().put_redirected(last.answer, last.redirects),
                None => drain(last.answer).await,
            }
            AuthorizationResult::Allowed { length }
        }
        (Err(error), Some(length)) => {
            debug!(host = %origin.authority, %error, "the registry is down; using a cached authorization");
            AuthorizationResult::Allowed { length }
        }
        // A slow registry may still answer the original request. The client would wait without a proxy too.
        (Err(UpstreamError::Silent(_)), None) => AuthorizationResult::Unclear,
        (Err(error), None) => AuthorizationResult::Failed(error),
    }
}

/// Sends the `question` for one byte, unless a request for the range of the `claim` gets a response that holds for it too.
async fn send(
    client: &Client,
    origin: &Origin,
    question: &Request<()>,
    path: ContentPath<'_>,
    claim: Option<&Claim>,
) -> ProbeResponse {
    if let Some(claim) = claim.filter(|it| !it.has_ended()) {
        let mut first_read = copy(question);
        set(first_read.headers_mut(), RANGE, claim.range());
        let answered = redirect::follow(client, origin, first_read, true).await;
        let is_conclusive = match &answered {
            Ok(last) if content_probe::granted(&last.answer, path).is_some() => return answered,
            Ok(last) => {
                holds_for_any_range(&last.answer)
                    || last.leads_to_outage
                    || last.answer.status() == StatusCode::SERVICE_UNAVAILABLE
            }
            Err(error) => !matches!(error, UpstreamError::Http(HttpError::Broken { .. })),
        };
        if is_conclusive {
            claim.give_way();
            return answered;
        }
    }
    redirect::follow(client, origin, copy(question), true).await
}

/// How old an authorization may be. It includes the blob's length, which the registry may have given wrongly. So a pull
/// of a whole blob asks again, unless the cache has all of it and the two lengths can be compared.
fn max_age(
    registries: &RegistrySession,
    origin: &Origin,
    request: &Request<()>,
    path: ContentPath<'_>,
) -> Duration {
    let store = registries.client.node.hooks().store();
    let (Some(store), Some(digest), Some(url)) = (store, path.digest(), url_of(origin, request))
    else {
        return AUTHORIZATION_TTL;
    };
    let headers = request.headers();
    if headers.contains_key(RANGE)
        || store.has_all(TaskId::of_digest(&digest))
        || store.has_all(path.content(digest, &url, headers).own_task())
    {
        AUTHORIZATION_TTL
    } else {
        TOGETHER
    }
}

/// Whether an error answers any request for the content, whatever its method and range.
pub fn holds_for_any_range(answer: &Response<Body>) -> bool {
    match classify(answer.status(), answer.headers()) {
        // Some servers forbid only ranges.
        ResponseClass::Denied => answer.status() != StatusCode::FORBIDDEN,
        ResponseClass::Missing | ResponseClass::Throttled => true,
        ResponseClass::Content | ResponseClass::Unavailable | ResponseClass::Other => false,
    }
}

fn refuse(registries: &RegistrySession, key: Key, mut last: FinalResponse) -> AuthorizationResult {
    registries.authorizations.remove(key);
    // The client must see redirects itself. Other statuses may apply only to the one-byte range.
    if last.was_redirected() || !holds_for_any_range(&last.answer) {
        return AuthorizationResult::Unclear;
    }
    strip(last.answer.headers_mut());
    AuthorizationResult::Denied(Box::new(last.answer))
}

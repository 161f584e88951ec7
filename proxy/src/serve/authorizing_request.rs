//! The request that authorizes the client of a shared file and names the version.
//!
//! On the host that holds the lease it also brings a small file, or the beginning of a larger one. Every other host
//! asks for one byte.

use dfnode_content::registry::content_probe;
use dfnode_content::upstream::redirect::{FinalResponse, in_turn};
use dfnode_content::upstream::{UpstreamError, head, set};
use dfnode_http::{Body, copy};
use dfnode_node::get::{Claim, GetRequest, HeaderRole};
use dfnode_node::source::settles_in;
use dfnode_source::Urgency;
use dfnode_tracker::MAX_SMALL_FILE_BYTES;
use hyper::header::{ACCEPT_ENCODING, HOST, HeaderMap, HeaderValue, RANGE};
use hyper::{Request, Response, StatusCode};
use tokio::time::{Instant, sleep};

use crate::context::ProxyContext;
use crate::origin::Origin;

/// From this length on, a file that has just changed is requested once its validator is strong, so that hosts share it.
const WORTH_SETTLING_BYTES: u64 = 1024 * 1024;

/// The outcome of the request.
pub(super) struct AuthorizationOutcome {
    pub(super) asked: Instant,
    pub(super) answer: Result<Response<Body>, UpstreamError>,
    /// The lease, if the node may read the body of `answer`.
    pub(super) claim: Option<Claim>,
}

impl AuthorizationOutcome {
    /// Asks with the client's headers. `get` is the download that will follow.
    pub(super) async fn send(
        shared: &ProxyContext,
        origin: &Origin,
        request: &Request<()>,
        get: &GetRequest,
    ) -> Self {
        let mut claim = None;
        if is_like_a_probe(request.headers(), get) {
            claim = shared.node.claim(get.clone().into()).await;
        }
        let first = Self::once(shared, origin, request, claim).await;
        let is_worth = |answer: &&Response<Body>| {
            answer.status() == StatusCode::PARTIAL_CONTENT
                && content_probe::length_of(answer) >= Some(WORTH_SETTLING_BYTES)
        };
        let answer = first.answer.as_ref().ok().filter(is_worth);
        let Some(delay) = answer.and_then(|answer| settles_in(answer.headers())) else {
            return first;
        };
        drop(first);
        sleep(delay).await;
        Self::once(shared, origin, request, None).await
    }

    async fn once(
        shared: &ProxyContext,
        origin: &Origin,
        request: &Request<()>,
        claim: Option<Claim>,
    ) -> Self {
        let last = claim.as_ref().map_or(0, |_| MAX_SMALL_FILE_BYTES - 1);
        let mut question = head(request);
        let headers = question.headers_mut();
        headers.remove(HOST);
        set(headers, RANGE, format!("bytes=0-{last}"));
        headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        shared.stats.authorisations.add(1);
        let asked = Instant::now();
        let (client, urgency) = (&shared.client, Urgency::Question);
        let send = || async {
            let answer = client.send_in_time(origin, copy(&question)).await;
            answer.map(FinalResponse::first)
        };
        let answer = in_turn(client, origin, &question, urgency, send).await;
        let answer = answer.map(|last| last.answer);
        let has_content = matches!(&answer, Ok(answer) if answer.status().is_success());
        Self {
            asked,
            answer,
            claim: claim.filter(|_| has_content),
        }
    }
}

/// Whether the client wants the whole file, and the node knows of every header that may select or unlock content.
/// Otherwise the cache would give this client's response to callers that the source treats differently.
pub(super) fn is_like_a_probe(headers: &HeaderMap, get: &GetRequest) -> bool {
    let is_kept = |name: &str, value: &HeaderValue| {
        let mut kept = get.headers.iter();
        kept.any(|(kept, text)| kept == name && value == text)
    };
    !headers.contains_key(RANGE)
        && headers.iter().all(|(name, value)| {
            is_kept(name.as_str(), value) || HeaderRole::of(name.as_str()) == HeaderRole::Neutral
        })
}

#[cfg(test)]
mod tests {
    use dfnode_content::upstream::credential::for_source;

    use super::*;

    #[test]
    fn headers_unknown_to_the_node_prevent_a_claim() {
        for (name, value, expected) in [
            ("authorization", &b"Bearer x"[..], true),
            ("x-request-id", b"1", true),
            ("cookie", b"name=\xe9", false),
            ("referer", b"http://a.example/", false),
            ("range", b"bytes=5-", false),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(name, HeaderValue::from_bytes(value).unwrap());
            let mut get = GetRequest::new("http://h/f".parse().unwrap());
            get.headers = for_source(&headers);
            assert_eq!(is_like_a_probe(&headers, &get), expected, "{name}");
        }
    }
}

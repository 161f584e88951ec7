//! The requests that learn whether a registry gives a manifest or blob, without fetching it.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfnode_base::backoff::Backoff;
use dfnode_http::origin::Origin;
use dfnode_http::{Body, HttpError, drain};
use dfnode_node::ambient;
use dfnode_node::source::{Held, held};
use dfnode_source::Urgency;
use dfnode_source::hubs::is_plain_404;
use hyper::header::{
    ACCEPT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, HeaderName, HeaderValue, RANGE, RETRY_AFTER,
};
use hyper::{Method, Request, Response, StatusCode};
use ring::digest::{SHA256, digest};
use tokio::time::{Instant, sleep, timeout};

use super::image_notes::ContentDescriptor;
use super::stale_if_error::{self, AnsweredBy};
use super::{ContentPath, RegistrySession};
use crate::upstream::redirect::{self, FinalResponse};
use crate::upstream::{ANSWER_LIMIT, Client, UpstreamError, body, head};

/// The header in which a registry names a digest.
pub const DIGEST: HeaderName = HeaderName::from_static("docker-content-digest");
/// The size that registries must accept. A manifest is held in memory, to be verified before it is sent.
pub const MAX_MANIFEST_BYTES: u64 = 4 * 1024 * 1024;
/// Backoff between retries. The proxy retries because engines abort a pull at the first 5xx on a blob.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(330), Duration::from_secs(1));
const MAX_RETRIES: usize = 2;
/// How long a registry's `Retry-After` is waited out in all. containerd gives up on a response after 30 s.
const MAX_BUSY_TIME: Duration = Duration::from_secs(20);
/// A quota is waited for until this long after the registry has served this host, with these pauses.
const QUOTA_TIME: Duration = Duration::from_secs(6);
const QUOTA_PAUSE: Duration = Duration::from_secs(1);
/// A random time of this range is added to a `Retry-After`, so that hosts do not come back together.
const JITTER_MS: Range<u64> = 100..600;

/// How a registry responded.
pub type ProbeResponse = Result<FinalResponse, UpstreamError>;

/// A HEAD for a manifest. For a blob, a GET of its first byte: some registries treat HEAD differently, and a refusal
/// needs its body.
pub(crate) fn about(request: &Request<()>, path: ContentPath<'_>) -> Request<()> {
    let mut question = head(request);
    let headers = question.headers_mut();
    headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
    if path.is_manifest {
        *question.method_mut() = Method::HEAD;
    } else {
        headers.insert(RANGE, HeaderValue::from_static("bytes=0-0"));
        *question.method_mut() = Method::GET;
    }
    question
}

/// The content that the response to a question grants. A page for logins or maintenance has status 200 too, but
/// names no digest.
pub fn granted(answer: &Response<Body>, path: ContentPath<'_>) -> Option<ContentDescriptor> {
    let text = |name| answer.headers().get(name)?.to_str().ok();
    if !path.is_manifest {
        let is_page = text(CONTENT_TYPE).is_some_and(|it| it.starts_with("text/html"));
        let length = match answer.status() {
            // Its length would replace the one that the cluster has noted for an outage.
            StatusCode::OK if is_page && text(DIGEST).is_none() => return None,
            StatusCode::OK | StatusCode::PARTIAL_CONTENT => length_of(answer)?,
            // An empty blob has no first byte.
            StatusCode::RANGE_NOT_SATISFIABLE if path.is_empty_blob() => 0,
            _ => return None,
        };
        return Some(ContentDescriptor {
            digest: path.reference.to_owned(),
            length,
            media_type: String::new(),
        });
    }
    let (reference, length) = (text(DIGEST)?, text(CONTENT_LENGTH)?.parse().ok()?);
    ContentPath { reference, ..path }.digest()?;
    let is_asked_for = reference == path.reference || path.is_tag();
    let is_granted = answer.status() == StatusCode::OK && is_asked_for;
    (is_granted && (1..=MAX_MANIFEST_BYTES).contains(&length)).then(|| ContentDescriptor {
        digest: reference.to_owned(),
        length,
        media_type: text(CONTENT_TYPE).unwrap_or_default().to_owned(),
    })
}

/// Reads and hashes the manifest in the response to a GET. A registry need not name the digest.
pub(crate) async fn manifest_in(answer: Response<Body>) -> Option<(ContentDescriptor, Bytes)> {
    let media_type = answer.headers().get(CONTENT_TYPE);
    let media_type = media_type.and_then(|it| it.to_str().ok());
    let media_type = media_type.unwrap_or_default().to_owned();
    let limit = usize::try_from(MAX_MANIFEST_BYTES).unwrap_or(usize::MAX);
    let read = timeout(ANSWER_LIMIT, body::within(answer.into_body(), limit)).await;
    let bytes = read.ok()?.ok()?;
    let content = ContentDescriptor {
        digest: format!("sha256:{}", hex::encode(digest(&SHA256, &bytes))),
        length: bytes.len() as u64,
        media_type,
    };
    Some((content, bytes))
}

/// Whether even `/v2/` gets a plain 404, so that something else than the registry of `request` answers.
pub(crate) async fn is_replaced(client: &Client, origin: &Origin, request: &Request<()>) -> bool {
    let prefix = ContentPath::of(request.uri().path()).map_or("", |path| path.prefix);
    let Ok(ping) = Request::get(format!("{prefix}/v2/")).body(body::empty()) else {
        return false;
    };
    match client.send_in_time(origin, ping).await {
        Ok(answer) => {
            is_plain_404(answer.status(), answer.headers()) || answer.status().is_server_error()
        }
        Err(error) => error.is_outage(),
    }
}

/// Returns the resource's length from the response to a first-byte request, if given.
pub fn length_of(answer: &Response<Body>) -> Option<u64> {
    let held = held(answer.status(), answer.headers());
    let begins = matches!(held, Held::Whole { .. } | Held::Part { first: 0, .. });
    held.total().filter(|_| begins)
}

/// Has `attempt` ask the registry the question that stands for a client's `request`, unless the cluster has to stand in.
///
/// The node's own questions count towards a quota. If a registry that has just served this host names no end of its
/// refusal, and the cluster cannot help, the quota may renew soon, and is therefore waited for.
pub async fn ask<F: Future<Output = ProbeResponse>>(
    registries: &Arc<RegistrySession>,
    origin: &Origin,
    request: &Request<()>,
    deadline: Option<Instant>,
    attempt: impl Fn() -> F,
) -> AnsweredBy {
    let client = &registries.client;
    let urgency = deadline.map_or(Urgency::Prompt, |_| Urgency::Question);
    let send = || redirect::in_turn(client, origin, request, urgency, &attempt);
    let asked = Box::pin(stale_if_error::ask(
        registries,
        origin,
        request,
        insist(deadline, send),
    ))
    .await;
    let is_over_quota = |answered: &ProbeResponse| {
        answered.as_ref().is_ok_and(|last| {
            last.answer.status() == StatusCode::TOO_MANY_REQUESTS
                && retry_after(&last.answer).is_none()
        })
    };
    let gate = redirect::gate(client, origin, request, urgency);
    let may_renew = || {
        gate.as_ref()
            .is_some_and(|it| it.has_served_within(QUOTA_TIME))
            && deadline.is_some_and(|end| Instant::now() < end)
    };
    if !matches!(&asked, AnsweredBy::Registry(answered) if is_over_quota(answered)) || !may_renew()
    {
        return asked;
    }
    let waiting = async {
        loop {
            sleep(QUOTA_PAUSE).await;
            let answered = send().await;
            if !is_over_quota(&answered) || !may_renew() {
                break answered;
            }
        }
    };
    Box::pin(stale_if_error::ask(registries, origin, request, waiting)).await
}

/// Until when a client that comes now may wait for a busy registry.
pub fn busy_deadline() -> Instant {
    Instant::now() + MAX_BUSY_TIME
}

/// Runs `ask` again after a passing failure, and waits for a busy registry, because the cluster may have the content.
/// Without a `deadline` it asks once.
async fn insist<F: Future<Output = ProbeResponse>>(
    deadline: Option<Instant>,
    ask: impl Fn() -> F,
) -> ProbeResponse {
    let mut pauses = BACKOFF.delays().take(MAX_RETRIES);
    loop {
        let answered = ask().await;
        let pause = match &answered {
            Ok(last) if last.answer.status().is_server_error() => pauses.next(),
            Ok(last) => retry_after(&last.answer),
            Err(UpstreamError::Http(HttpError::Broken { .. })) => pauses.next(),
            Err(_) => None,
        };
        let Some(pause) = pause.filter(|pause| Some(Instant::now() + *pause) <= deadline) else {
            return answered;
        };
        if let Ok(last) = answered {
            drain(last.answer).await;
        }
        sleep(pause).await;
    }
}

fn retry_after(answer: &Response<Body>) -> Option<Duration> {
    let seconds = answer.headers().get(RETRY_AFTER)?.to_str().ok()?;
    let seconds: u32 = seconds.trim().parse().ok()?;
    let jitter = JITTER_MS.start + ambient::seed() % (JITTER_MS.end - JITTER_MS.start);
    let is_busy = answer.status() == StatusCode::TOO_MANY_REQUESTS;
    is_busy.then(|| Duration::from_secs(seconds.max(1).into()) + Duration::from_millis(jitter))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_web_page_grants_no_blob() {
        let path = format!("/v2/a/blobs/sha256:{}", "1".repeat(64));
        for (kind, length) in [("text/html; charset=utf-8", None), ("text/plain", Some(9))] {
            let answer = Response::builder()
                .header(CONTENT_TYPE, kind)
                .header(CONTENT_LENGTH, 9);
            let answer = answer.body(body::empty()).unwrap();
            let content = granted(&answer, ContentPath::of(&path).unwrap());
            assert_eq!(content.map(|it| it.length), length, "{kind}");
        }
    }

    #[test]
    fn a_416_grants_only_the_empty_blob() {
        for (blob, status, length) in [("", 416, Some(0)), ("", 401, None), ("a", 416, None)] {
            let sum = hex::encode(digest(&SHA256, blob.as_bytes()));
            let path = format!("/v2/a/blobs/sha256:{sum}");
            let mut answer = Response::new(body::empty());
            *answer.status_mut() = StatusCode::from_u16(status).unwrap();
            let content = granted(&answer, ContentPath::of(&path).unwrap());
            assert_eq!(content.map(|it| it.length), length, "{blob:?} {status}");
        }
    }
}

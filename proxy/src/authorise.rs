//! Asks a registry whether this client may have this blob.

use std::time::Duration;

use dfnode_node::outbound::HttpError;
use dfnode_node::source::{Held, held};
use hyper::header::{ACCEPT_ENCODING, CONTENT_LENGTH, HeaderValue, RANGE};
use hyper::{Request, Response, StatusCode};
use tokio::time::{sleep, timeout};
use tracing::debug;

use crate::answer;
use crate::authorization_cache::Key;
use crate::body::Body;
use crate::origin::Origin;
use crate::proxy::Shared;
use crate::redirect::{self, Led};
use crate::relay;
use crate::upstream::{UpstreamError, copy};

/// The longest body of a yes that is read so that its connection can be used again.
const MAX_DRAINED_BYTES: u64 = 4096;
/// How long that may take: the client waits meanwhile.
const DRAIN_PATIENCE: Duration = Duration::from_millis(500);

/// Pauses before a registry that fails is asked again: engines give a pull up at the first 5xx on a blob.
const PAUSES: [Duration; 2] = [Duration::from_millis(200), Duration::from_millis(800)];

/// What a registry says of a blob, whatever part of it is asked for.
const IS_NO: &[StatusCode] = &[
    StatusCode::UNAUTHORIZED,
    StatusCode::NOT_FOUND,
    StatusCode::TOO_MANY_REQUESTS,
];

/// What the registry said.
pub(crate) enum Verdict {
    /// This client may have it.
    Yes {
        /// Of the blob.
        length: u64,
    },
    /// It may not, or not now: this is the answer for it.
    No(Box<Response<Body>>),
    /// The question cannot be asked in this way: only the request itself can.
    Unclear,
}

/// Asks, unless the answer is known. Of several who ask alike, one does.
pub(crate) async fn ask(
    shared: &Shared,
    origin: &Origin,
    request: &Request<()>,
    key: Key,
) -> Verdict {
    if let Some(length) = shared.authorizations.fresh(key) {
        return Verdict::Yes { length };
    }
    let _flight = shared.asking.enter(key).await;
    if let Some(length) = shared.authorizations.fresh(key) {
        return Verdict::Yes { length };
    }
    shared.stats.authorisations.add(1);
    let known = shared.authorizations.known(key);
    let mut answered = question(shared, origin, request).await;
    for pause in PAUSES {
        if !may_pass(&answered) || known.is_some() {
            break;
        }
        sleep(pause).await;
        answered = question(shared, origin, request).await;
    }
    match (answered, known) {
        (Ok(led), Some(length)) if led.answer.status().is_server_error() => Verdict::Yes { length },
        (Ok(led), _) => understand(shared, key, led).await,
        (Err(error), Some(length)) => {
            debug!(host = %origin.authority, %error, "the registry is down; an earlier yes counts on");
            Verdict::Yes { length }
        }
        // Who answers so late may answer the request itself: without us the client would wait for it, too.
        (Err(UpstreamError::Silent(_)), None) => Verdict::Unclear,
        (Err(error), None) => {
            shared.stats.failures.add(1);
            Verdict::No(Box::new(answer::unreachable(&error.to_string())))
        }
    }
}

/// Whether a registry that is there failed, and may answer the next time.
fn may_pass(answered: &Result<Led, UpstreamError>) -> bool {
    match answered {
        Ok(led) => led.answer.status().is_server_error(),
        Err(error) => matches!(error, UpstreamError::Http(HttpError::Broken { .. })),
    }
}

async fn understand(shared: &Shared, key: Key, led: Led) -> Verdict {
    let Led { mut answer, is_led } = led;
    match answer.status() {
        StatusCode::OK | StatusCode::PARTIAL_CONTENT => {
            // A page that asks who one is comes with a 200 too.
            let Some(length) = length_of(&answer) else {
                return Verdict::Unclear;
            };
            shared.authorizations.add(key, length);
            drain(answer).await;
            Verdict::Yes { length }
        }
        status => {
            shared.authorizations.remove(key);
            // Where the registry has sent us is for the client to see. Anything else may be said of the one byte alone.
            if is_led || !IS_NO.contains(&status) {
                return Verdict::Unclear;
            }
            shared.stats.refusals.add(1);
            relay::strip(answer.headers_mut());
            Verdict::No(Box::new(answer))
        }
    }
}

/// Asks for one byte of the very thing: a question by HEAD some registries answer otherwise, and a refusal shall come
/// with its body. Where the registry sends for it is asked too: a redirect may lead to the blob or to a login page.
async fn question(
    shared: &Shared,
    origin: &Origin,
    request: &Request<()>,
) -> Result<Led, UpstreamError> {
    let mut question = copy(request);
    question
        .headers_mut()
        .insert(RANGE, HeaderValue::from_static("bytes=0-0"));
    question
        .headers_mut()
        .insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
    redirect::send(shared, origin, question).await
}

/// The length of the whole that an answer to the question is about, if it tells one.
pub(crate) fn length_of(answer: &Response<Body>) -> Option<u64> {
    let held = held(answer.status(), answer.headers());
    let begins = matches!(held, Held::Whole { .. } | Held::Part { first: 0, .. });
    held.total().filter(|_| begins)
}

async fn drain(answer: Response<Body>) {
    use http_body_util::BodyExt as _;
    let length = answer.headers().get(CONTENT_LENGTH);
    let length = length.and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
    if length.is_some_and(|length| length <= MAX_DRAINED_BYTES) {
        // Only the connection is at stake.
        let _ = timeout(DRAIN_PATIENCE, answer.into_body().collect()).await;
    }
}

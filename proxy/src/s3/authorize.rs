//! Has the store judge each request of a client, without sending its content.
//!
//! A range that is not signed is replaced with the first byte. A signed one is sent as it is, and the response is cut
//! off. That gives a grant, under which later requests go with `If-None-Match`: the 304 proves their signature. A 304
//! alone proves no right, because some stores check conditions first.
//!
//! `MinIO` before May 2024 is such a store. A grant lasts a minute, so a revocation can take that long there.

use std::sync::Arc;

use dfnode_content::upstream::{body, strip};
use dfnode_http::{Body, copy, drain};
use dfnode_node::source::{Held, held, named_version};
use hyper::header::{
    CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE, DATE, ETAG, HOST, HeaderValue, IF_NONE_MATCH,
    RANGE, SET_COOKIE,
};
use hyper::{Request, Response, StatusCode};
use tokio::time::timeout;
use url::{Position, Url};

use super::grants::Grant;
use super::{CacheableGet, is_signed, request};
use crate::bypass::Bypass;

/// A response up to this length is under way before it can be cut off, so the client gets it.
const MAX_PASSED_BYTES: u64 = 256 * 1024;

pub(super) enum Verdict {
    Granted(Arc<Grant>),
    /// The store's response to the client's unchanged request, and why the client gets that.
    Answered(Response<Body>, Bypass),
}

/// Asks the store. On an error the client's request must be relayed. A `public` version needs no right, so its grant
/// serves every client.
pub(super) async fn check(
    client: &CacheableGet<'_>,
    public: Option<Arc<Grant>>,
) -> Result<Verdict, Bypass> {
    if !is_signed(&client.request, &RANGE) {
        return with_first_byte(client).await;
    }
    let grants = &client.shared.s3_grants;
    let key = request::identity(client.origin, &client.request);
    // Clients ask for many ranges at once. One is cut off, and the others find its grant.
    let turn = timeout(client.shared.timeouts.response, grants.asking.enter(key)).await;
    let covers = |grant: &Arc<Grant>| {
        !client.read.has_condition
            && request::matches(&client.request, grant.etag.as_bytes())
            && client.read.wanted.within(grant.length).is_some()
    };
    let mut question = copy(&client.request);
    let known = grants.granted.get(&key).or(public).filter(covers);
    let _turn = known.is_none().then_some(turn);
    if let Some(grant) = &known {
        let etag = grant.etag.clone();
        question.headers_mut().insert(IF_NONE_MATCH, etag);
    }
    let answer = send(client, question).await?;
    match (answer.status(), known) {
        (StatusCode::NOT_MODIFIED, Some(grant)) => {
            let etag = answer.headers().get(ETAG);
            let is_same = etag.is_none_or(|etag| *etag == grant.etag);
            return is_same
                .then_some(Verdict::Granted(grant))
                .ok_or(Bypass::Response);
        }
        (status, _) if status.is_success() => {}
        (_, Some(_)) => return Err(refusal(client, answer).await),
        (_, None) => return Ok(Verdict::Answered(answer, Bypass::Refused)),
    }
    let Some(grant) = grant_of(&answer) else {
        return Ok(Verdict::Answered(answer, Bypass::Response));
    };
    grants.granted.insert(key, Arc::clone(&grant));
    let range = client.read.wanted.within(grant.length);
    if range.is_none_or(|(first, end)| end - first <= MAX_PASSED_BYTES) {
        return Ok(Verdict::Answered(answer, Bypass::Short));
    }
    Ok(Verdict::Granted(grant))
}

async fn with_first_byte(client: &CacheableGet<'_>) -> Result<Verdict, Bypass> {
    let mut question = copy(&client.request);
    let first_byte = HeaderValue::from_static("bytes=0-0");
    question.headers_mut().insert(RANGE, first_byte);
    let answer = send(client, question).await?;
    if !answer.status().is_success() {
        return Err(refusal(client, answer).await);
    }
    let grant = grant_of(&answer);
    if answer.status() == StatusCode::PARTIAL_CONTENT {
        drain(answer).await;
    }
    grant.map(Verdict::Granted).ok_or(Bypass::Response)
}

/// What the store gives at `url` to a request without any credential.
pub(super) async fn anonymously(
    client: &CacheableGet<'_>,
    url: &Url,
) -> Result<Arc<Grant>, Option<StatusCode>> {
    let mut question = Request::get(&url[Position::BeforePath..]).header(RANGE, "bytes=0-0");
    if let Some(host) = client.request.headers().get(HOST) {
        question = question.header(HOST, host);
    }
    let question = question.body(body::empty()).map_err(|_| None)?;
    let answer = send(client, question).await.map_err(|_| None)?;
    let status = answer.status();
    let grant = grant_of(&answer).filter(|_| status.is_success());
    if status != StatusCode::OK {
        drain(answer).await;
    }
    grant.ok_or(Some(status))
}

async fn send(
    client: &CacheableGet<'_>,
    question: Request<Body>,
) -> Result<Response<Body>, Bypass> {
    client.shared.stats.authorisations.add(1);
    let answer = client
        .shared
        .client
        .send_in_time(client.origin, question)
        .await;
    answer.map_err(|_| Bypass::Response)
}

/// The response to a changed request is not the client's, so the store must get the original too.
async fn refusal(client: &CacheableGet<'_>, answer: Response<Body>) -> Bypass {
    client.shared.stats.refusals.add(1);
    drain(answer).await;
    Bypass::Refused
}

fn grant_of(answer: &Response<Body>) -> Option<Arc<Grant>> {
    let headers = answer.headers();
    let held = held(answer.status(), headers);
    // A store may decode such an object for one client and not for another.
    let is_plain = !headers.contains_key(CONTENT_ENCODING);
    let has_content = matches!(held, Held::Whole { .. } | Held::Part { .. });
    let mut about = headers.clone();
    strip(&mut about);
    for name in headers.keys() {
        let is_of_this_body = [CONTENT_LENGTH, CONTENT_RANGE, DATE, SET_COOKIE].contains(name)
            || name == "content-md5"
            || name.as_str().starts_with("x-amz-checksum-");
        if is_of_this_body {
            about.remove(name);
        }
    }
    Some(Arc::new(Grant {
        etag: headers.get(ETAG)?.clone(),
        version: named_version(headers).filter(|_| is_plain && has_content)?,
        length: held.total()?,
        about,
    }))
}

//! Sends a request to a source and follows its redirects.

use std::time::Duration;

use bytes::Bytes;
use dfnode_http::{FallbackTimeout, RedirectChain, RedirectPolicy, drain};
use dfnode_tracker::SourceFailure;
use http_body_util::{BodyExt as _, Full};
use hyper::Method;
use hyper::header::{HeaderMap, LOCATION};
use tokio::select;
use tokio::time::{sleep, timeout};
use url::Url;

use super::auth::has_user_info;
use super::timeouts::Patience;
use crate::backends::url_parts::is_web;
use crate::client::Client;
use crate::redact::host_of;
use crate::response::failure::{final_, transient};
use crate::response::refusal_reasons::ReasonOwner;
use crate::response::{Response, read_text};
use crate::sign::Signer;

/// The limit on the body of an error.
const MAX_ERROR_BYTES: usize = 64 * 1024;
/// How long that body may take.
const ERROR_TIMEOUT: Duration = Duration::from_secs(5);

/// A URL and the headers that may be sent to it.
#[derive(Debug, Clone)]
pub(crate) struct RequestTarget {
    pub(crate) url: Url,
    pub(crate) headers: HeaderMap,
    /// Whether the way here led through another origin, so that the credential is not sent.
    pub(crate) has_left_origin: bool,
}

/// The response at the end of a redirect chain, and its host.
pub(crate) struct FinalResponse {
    pub(crate) response: Response,
    pub(crate) host: String,
    /// The final redirect target, if there was a redirect.
    pub(crate) redirect: Option<RequestTarget>,
    pub(crate) hops: Vec<RedirectHop>,
}

/// A redirect that was followed.
pub(crate) struct RedirectHop {
    /// The headers of the redirect itself.
    pub(crate) headers: HeaderMap,
    pub(crate) to: Url,
}

/// Sends a request with `extra` headers, following redirects.
#[dfnode_base::compiled_once]
pub(crate) async fn send(
    client: &Client,
    patience: Patience,
    method: Method,
    start: &RequestTarget,
    extra: &HeaderMap,
    signer: Signer<'_>,
    recipient: ReasonOwner<'_>,
) -> Result<FinalResponse, SourceFailure> {
    let RequestTarget {
        url,
        headers,
        has_left_origin,
    } = start.clone();
    let (backend, signer) = (signer.backend, (!has_left_origin).then_some(signer));
    let has_credential = signer.is_some_and(|it| it.auth.is_some()) || has_user_info(&url);
    let mut chain = RedirectChain::new(RedirectPolicy::SOURCE, url, headers, has_credential);
    let mut hops = Vec::new();
    let may_serve_stale = recipient.request.may_serve_stale();
    loop {
        let host = host_of(chain.url());
        let mut headers = chain.headers();
        headers.extend(extra.clone());
        let signer = signer.filter(|_| !chain.has_left_origin());
        let mut response = select! {
            biased;
            sent = client.send(method.clone(), chain.url(), &headers, signer) => sent?,
            _ = client.outage_reason(chain.url(), FallbackTimeout::PATIENT), if may_serve_stale => {
                return Err(transient(format!("{host} does not answer")));
            }
            () = sleep(patience.answer) => {
                let seconds = patience.answer.as_secs_f32();
                return Err(transient(format!("{host} did not answer within {seconds} s")));
            }
        };
        let body = read_error(recipient, &mut response).await;
        if let Some(signer) = signer {
            let outcome = backend.inspect(signer, &response, &body);
            outcome.inspect_err(|failure| recipient.note_region(&failure.to_string()))?;
        }
        let followed = if backend.is_answer(&method, response.headers()) {
            Ok(false)
        } else {
            chain.follow(response.status(), response.headers())
        };
        if !followed.map_err(|error| final_(format!("{host} {error}")))? {
            let redirect = (!hops.is_empty()).then(|| RequestTarget {
                url: chain.url().clone(),
                headers: chain.headers(),
                has_left_origin: has_left_origin || chain.has_left_origin(),
            });
            return Ok(FinalResponse {
                response,
                host,
                redirect,
                hops,
            });
        }
        hops.push(RedirectHop {
            headers: response.headers().clone(),
            to: chain.url().clone(),
        });
        drain(response).await;
    }
}

/// Returns the body of a store's or hub's error, and keeps the reason in it for the caller.
async fn read_error(recipient: ReasonOwner<'_>, response: &mut Response) -> String {
    let status = response.status().as_u16();
    let is_error = status >= 400 || status == 301 && !response.headers().contains_key(LOCATION);
    if !is_error || is_web(&recipient.request.what.url) {
        return String::new();
    }
    let body = timeout(ERROR_TIMEOUT, read_text(response, MAX_ERROR_BYTES)).await;
    let body = body.ok().flatten().unwrap_or_default();
    recipient.note_error(status, response.headers(), &body);
    *response.body_mut() = Full::new(Bytes::from(body.clone()))
        .map_err(Into::into)
        .boxed_unsync();
    body
}

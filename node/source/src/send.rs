//! Sends a request and follows redirects, without leaking credentials to other origins.

use std::time::Duration;

use dfnode_http::Cookies;
use dfnode_tracker::SourceFailure;
use http_body_util::BodyExt as _;
use hyper::body::Body as _;
use hyper::header::{self, HeaderMap, HeaderValue};
use hyper::{Method, StatusCode};
use tokio::time::timeout;
use url::Url;

use super::client::Client;
use super::failure::{final_, transient};
use super::headers::{is_for_one_origin, leave_origin};
use super::redact::host_of;
use super::response::Response;
use super::timeouts::Patience;

/// Maximum number of redirects followed.
const MAX_REDIRECTS: usize = 10;
/// Maximum size of an unwanted body that is drained to reuse its connection.
const MAX_DRAINED_BYTES: u64 = 16 * 1024;
/// Timeout for draining a body.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// A URL and the headers that may be sent to it.
#[derive(Debug, Clone)]
pub(super) struct Target {
    pub(super) url: Url,
    pub(super) headers: HeaderMap,
}

/// The response at the end of a redirect chain, and its host.
pub(super) struct FinalResponse {
    pub(super) response: Response,
    pub(super) host: String,
    /// The final redirect target, if there was a redirect.
    pub(super) redirect: Option<Target>,
    pub(super) hops: Vec<Hop>,
}

/// A redirect that was followed.
pub(super) struct Hop {
    /// The headers of the redirect itself.
    pub(super) headers: HeaderMap,
    pub(super) to: Url,
}

/// Sends a request with `extra` headers, following redirects.
pub(super) async fn send(
    client: &Client,
    patience: Patience,
    method: Method,
    start: &Target,
    extra: &HeaderMap,
) -> Result<FinalResponse, SourceFailure> {
    let Target {
        mut url,
        mut headers,
    } = start.clone();
    let is_own = is_for_one_origin(&url, &headers);
    let mut cookies = Cookies::default();
    let mut seen = Vec::new();
    let mut hops = Vec::new();
    for _ in 0..=MAX_REDIRECTS {
        check_scheme(&url)?;
        let host = host_of(&url);
        let mut shown = headers.clone();
        if let Some(cookie) = cookies.header(&url, headers.get(header::COOKIE)) {
            shown.insert(header::COOKIE, cookie);
        }
        // The same URL with different cookies is not a loop.
        let asked = (url.clone(), shown.get(header::COOKIE).cloned());
        if seen.contains(&asked) {
            return Err(final_(format!("{host} redirects in a circle")));
        }
        seen.push(asked);
        let mut sent = shown.clone();
        sent.extend(extra.clone());
        let sent = client.send(method.clone(), &url, &sent);
        let Ok(answered) = timeout(patience.answer, sent).await else {
            let seconds = patience.answer.as_secs_f32();
            return Err(transient(format!(
                "{host} did not answer within {seconds} s"
            )));
        };
        let response = answered?;
        let Some(next) = next_url(&url, &response) else {
            let headers = shown;
            return Ok(FinalResponse {
                response,
                host,
                redirect: (!hops.is_empty()).then_some(Target { url, headers }),
                hops,
            });
        };
        let next = next.map_err(|()| final_(format!("{host} redirects to an invalid URL")))?;
        cookies.take(&url, response.headers());
        hops.push(Hop {
            headers: response.headers().clone(),
            to: next.clone(),
        });
        drain(response).await;
        if is_own && url.scheme() == "https" && next.scheme() == "http" {
            return Err(final_(format!(
                "{host} redirects from https to http; the redirect is not followed because the request has private headers"
            )));
        }
        if next.origin() != url.origin() {
            leave_origin(&mut headers);
        }
        url = next;
    }
    Err(final_(format!(
        "{} redirects more than {MAX_REDIRECTS} times",
        host_of(&start.url)
    )))
}

/// Allows redirects only to HTTP(S), whichever other schemes are supported.
fn check_scheme(url: &Url) -> Result<(), SourceFailure> {
    if super::http::SCHEMES.contains(&url.scheme()) && url.has_host() {
        return Ok(());
    }
    Err(final_(format!(
        "the source redirects to a {}: URL, which is not followed",
        url.scheme()
    )))
}

fn next_url(from: &Url, response: &Response) -> Option<Result<Url, ()>> {
    let is_redirect = matches!(
        response.status(),
        StatusCode::MOVED_PERMANENTLY
            | StatusCode::FOUND
            | StatusCode::SEE_OTHER
            | StatusCode::TEMPORARY_REDIRECT
            | StatusCode::PERMANENT_REDIRECT
    );
    if !is_redirect {
        return None;
    }
    let location = response.headers().get(header::LOCATION);
    let next = location.map(|location| from.join(&in_ascii(location)));
    Some(match next {
        Some(Ok(mut next)) => {
            next.set_fragment(None);
            Ok(next)
        }
        Some(Err(_)) | None => Err(()),
    })
}

/// Percent-encodes the non-ASCII bytes of a `Location`, without assuming a character encoding. Many servers send raw
/// file names.
pub fn in_ascii(location: &HeaderValue) -> String {
    let bytes = location.as_bytes().iter();
    bytes
        .map(|byte| {
            if byte.is_ascii() {
                char::from(*byte).to_string()
            } else {
                format!("%{byte:02X}")
            }
        })
        .collect()
}

/// Reads and discards a small body so that its connection can be reused.
pub(super) async fn drain(response: Response) {
    if response
        .size_hint()
        .exact()
        .is_some_and(|length| length <= MAX_DRAINED_BYTES)
    {
        // A failure only loses the connection.
        let _ = timeout(DRAIN_TIMEOUT, response.collect()).await;
    }
}

//! Follows redirects without leaking the client's credentials to other origins.

use dfnode_node::source::{in_ascii, leave_origin};
use hyper::header::{HOST, LOCATION};
use hyper::{Request, Response};
use tracing::debug;
use url::Url;

use crate::body::Body;
use crate::origin::{Origin, Scheme};
use crate::relay;
use crate::shared::Shared;
use crate::upstream::{UpstreamError, copy};

/// Maximum number of redirects followed.
const MAX_REDIRECTS: usize = 5;

/// The end of a redirect chain.
pub(crate) struct FinalResponse {
    /// The last response. It is a redirect if that could not be followed.
    pub(crate) answer: Response<Body>,
    /// Whether a redirect was followed.
    pub(crate) was_redirected: bool,
}

/// Sends a request without a body and follows redirects. Each hop has a timeout.
pub(crate) async fn send(
    shared: &Shared,
    origin: &Origin,
    mut request: Request<Body>,
) -> Result<FinalResponse, UpstreamError> {
    let path = request
        .uri()
        .path_and_query()
        .map_or("/", |path| path.as_str());
    let mut url = origin.url(path);
    let mut origin = origin.clone();
    request.headers_mut().remove(HOST);
    let mut answer = relay::ask(shared, &origin, copy(&request)).await?;
    for hop in 0..MAX_REDIRECTS {
        let was_redirected = hop > 0;
        let next = url.as_ref().and_then(|url| target(url, &answer));
        let Some((next, target)) = next else {
            return Ok(FinalResponse {
                answer,
                was_redirected,
            });
        };
        if target != origin {
            leave_origin(request.headers_mut());
        }
        let uri = target.uri(&path_of(&next));
        let is_downgrade = (origin.scheme, target.scheme) == (Scheme::Https, Scheme::Http);
        let Some(uri) = uri.filter(|_| !is_downgrade) else {
            return Ok(FinalResponse {
                answer,
                was_redirected,
            });
        };
        *request.uri_mut() = uri;
        (url, origin) = (Some(next), target);
        match relay::ask(shared, &origin, copy(&request)).await {
            Ok(next) => answer = next,
            Err(error) => {
                debug!(host = %origin.authority, %error, "cannot follow a redirect");
                return Ok(FinalResponse {
                    answer,
                    was_redirected,
                });
            }
        }
    }
    Ok(FinalResponse {
        answer,
        was_redirected: true,
    })
}

/// Returns the redirect target of a response from `url`.
fn target(url: &Url, answer: &Response<Body>) -> Option<(Url, Origin)> {
    if !answer.status().is_redirection() {
        return None;
    }
    let next = url.join(&in_ascii(answer.headers().get(LOCATION)?)).ok()?;
    let origin = Origin::of_url(&next)?;
    Some((next, origin))
}

fn path_of(url: &Url) -> String {
    match url.query() {
        Some(query) => format!("{}?{query}", url.path()),
        None => url.path().to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use hyper::StatusCode;
    use hyper::header::HeaderValue;

    use super::*;
    use crate::body;

    #[test]
    fn locations_in_any_encoding_are_followed() {
        let from = Url::parse("https://h.example/a/b").unwrap();
        for (location, expected) in [
            (
                "/caf\u{e9}/x?y=\u{e9}".as_bytes(),
                "https://h.example/caf%C3%A9/x?y=%C3%A9",
            ),
            (b"caf\xe9", "https://h.example/a/caf%E9"),
            (b"https://c.example/%C3%A9", "https://c.example/%C3%A9"),
        ] {
            let mut answer = Response::new(body::empty());
            *answer.status_mut() = StatusCode::FOUND;
            let location = HeaderValue::from_bytes(location).unwrap();
            answer.headers_mut().insert(LOCATION, location);
            let (next, _) = target(&from, &answer).unwrap();
            assert_eq!(next.as_str(), expected);
        }
    }
}

//! Probes whether a host is a registry.

use std::time::Duration;

use dfnode_content::upstream::known_hosts::{IsRegistry, is_registry_response};
use dfnode_content::upstream::{Connections, body, is_unavailable};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use hyper::header::{HeaderMap, HeaderValue, USER_AGENT, WWW_AUTHENTICATE};
use hyper::{Method, Request, Response};
use tokio::time::timeout;

use crate::origin::Origin;

/// How long a client waits for the verdict. It then gets a tunnel, and the probe goes on for later clients.
pub(crate) const CLIENT_WAIT: Duration = Duration::from_secs(3);
/// The limit on the head of the response, and on its body.
const TIMEOUT: Duration = Duration::from_mins(1);
/// Maximum body size inspected. A registry sends a few dozen bytes.
const MAX_BODY_BYTES: usize = 4096;
/// A header that most registries send.
const API_VERSION: &str = "docker-distribution-api-version";

/// Classifies `origin` by its response to `GET /v2/`.
pub(crate) async fn classify(upstream: Connections, origin: Origin) -> IsRegistry {
    let Some(uri) = origin.uri("/v2/") else {
        return IsRegistry::Other;
    };
    let mut request = Request::new(body::empty());
    *request.method_mut() = Method::GET;
    *request.uri_mut() = uri;
    request.headers_mut().insert(
        USER_AGENT,
        HeaderValue::from_static(concat!("dfnode/", env!("CARGO_PKG_VERSION"))),
    );
    match timeout(TIMEOUT, upstream.send(request)).await {
        Ok(Ok(answer)) if is_registry(answer.headers()) => IsRegistry::Registry,
        Ok(Ok(answer)) if !is_unavailable(answer.status()) => classify_by_body(answer).await,
        Ok(_) | Err(_) => IsRegistry::Unclear,
    }
}

/// Classifies a response without the API version header, which is optional.
async fn classify_by_body(answer: Response<Incoming>) -> IsRegistry {
    let status = answer.status();
    let body = Limited::new(answer.into_body(), MAX_BODY_BYTES).collect();
    match timeout(TIMEOUT, body).await {
        Ok(body) => {
            let is_theirs = body.is_ok_and(|body| is_registry_response(status, &body.to_bytes()));
            if is_theirs {
                IsRegistry::Registry
            } else {
                IsRegistry::Other
            }
        }
        Err(_elapsed) => IsRegistry::Unclear,
    }
}

pub(crate) fn is_registry(headers: &HeaderMap) -> bool {
    headers.contains_key(API_VERSION)
        || headers
            .get_all(WWW_AUTHENTICATE)
            .iter()
            .filter_map(|value| value.to_str().ok())
            .any(|value| {
                let value = value.trim().to_ascii_lowercase();
                value.starts_with("bearer ") && value.contains("service=")
            })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registries_are_recognized_by_their_headers() {
        let with = |name: &'static str, value: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(name, HeaderValue::from_static(value));
            is_registry(&headers)
        };
        assert!(with(API_VERSION, "registry/2.0"));
        assert!(with(
            "www-authenticate",
            "Bearer realm=\"https://a/t\",service=\"r\""
        ));
        assert!(!with("www-authenticate", "Bearer realm=\"x\""));
        assert!(!with("www-authenticate", "Basic realm=\"service=\""));
        assert!(!with("server", "nginx"));
    }
}

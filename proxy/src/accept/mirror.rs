//! Registry mirror mode: clients request paths and may name the registry in the `ns` query parameter.

use std::net::IpAddr;
use std::sync::Arc;

use hyper::header::{HOST, HeaderMap, HeaderValue, ORIGIN};
use hyper::{Request, Response, StatusCode, Uri};
use url::{Url, form_urlencoded};

use crate::accept::exchange;
use crate::accept::mirror_links::Links;
use crate::body::Body;
use crate::error_response;
use crate::origin::{Authority, Origin, Scheme};
use crate::registry::base::Base;
use crate::shared::ProxyContext;

/// Aliases of Docker Hub, and its registry host.
const HUB_NAMES: &[&str] = &["docker.io", "index.docker.io", "registry.hub.docker.com"];
const HUB: &str = "registry-1.docker.io";
/// Names the registry's URL in the `hosts.toml` files that Dragonfly writes.
const DRAGONFLY_REGISTRY: &str = "x-dragonfly-registry";

/// Serves a request addressed to the proxy itself.
pub(crate) async fn serve(
    shared: &Arc<ProxyContext>,
    mut request: Request<Body>,
) -> Response<Body> {
    let host = request.headers().get(HOST);
    let mirror = host.and_then(|host| Authority::parse(host.to_str().ok()?, Some(80)));
    // This protects a loopback listener from DNS rebinding.
    if shared.listen.ip().is_loopback() && !mirror.as_ref().is_some_and(is_loopback) {
        return error_response::error(
            StatusCode::MISDIRECTED_REQUEST,
            "this is the proxy of this host alone",
        );
    }
    if is_of_a_web_page(request.headers()) {
        return error_response::error(
            StatusCode::FORBIDDEN,
            "a web page may not use the mirror of this host",
        );
    }
    let named = request.headers_mut().remove(DRAGONFLY_REGISTRY);
    let uri = request.uri();
    if uri.path() != "/v2" && !uri.path().starts_with("/v2/") {
        return error_response::error(
            StatusCode::NOT_FOUND,
            "this is a proxy; its status page is elsewhere (dfnode status)",
        );
    }
    let (namespace, query) = split(uri.query().unwrap_or_default());
    // Only containerd names the registry.
    let fallback = namespace.is_some().then_some(exchange::HasFallback);
    let base = match (named, &namespace) {
        (Some(url), _) => base_of(&url),
        (None, Some(namespace)) => upstream_of(namespace).map(|origin| Base {
            origin,
            prefix: String::new(),
        }),
        (None, None) => Some(shared.mirror.clone()),
    };
    let Some(Base { origin, prefix }) = base else {
        let what = "`ns` or `X-Dragonfly-Registry` names no registry";
        return error_response::error(StatusCode::NOT_FOUND, what);
    };
    let separator = if query.is_empty() { "" } else { "?" };
    let path = format!("{prefix}{}{separator}{query}", uri.path());
    let (Some(asked), Ok(path)) = (origin.url(&path), path.parse::<Uri>()) else {
        return error_response::error(StatusCode::BAD_REQUEST, "the path is invalid");
    };
    *request.uri_mut() = path;
    request.headers_mut().remove(HOST);
    if let Some(fallback) = fallback {
        request.extensions_mut().insert(fallback);
    }
    let mut answer = exchange::serve(shared, &origin, request).await;
    let links = Links {
        asked,
        prefix,
        namespace,
        mirror,
    };
    if links.translate(answer.headers_mut()).is_none() {
        shared.stats.failures.add(1);
        let what = format!(
            "{} refers to an invalid URL, or to this mirror",
            origin.authority
        );
        answer = error_response::unreachable(&what);
    }
    if answer.status() == StatusCode::BAD_GATEWAY {
        // Clients fall back to the registry sooner on a 503.
        let (mut head, body) = answer.into_parts();
        head.status = StatusCode::SERVICE_UNAVAILABLE;
        return Response::from_parts(head, body);
    }
    answer
}

/// Splits a query into the value of `ns` and the other parameters.
pub(crate) fn split(query: &str) -> (Option<String>, String) {
    let mut namespace = None;
    let mut rest = Vec::new();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        if pair.starts_with("ns=") {
            let decoded = form_urlencoded::parse(pair.as_bytes()).next();
            namespace = decoded.map(|(_, value)| value.into_owned());
        } else {
            rest.push(pair);
        }
    }
    (namespace, rest.join("&"))
}

fn base_of(value: &HeaderValue) -> Option<Base> {
    let mut url = Url::parse(value.to_str().ok()?).ok()?;
    if HUB_NAMES.contains(&url.host_str()?) {
        url.set_host(Some(HUB)).ok()?;
    }
    Base::of_url(&url)
}

pub(crate) fn upstream_of(namespace: &str) -> Option<Origin> {
    let namespace = if HUB_NAMES.contains(&namespace) {
        HUB
    } else {
        namespace
    };
    let authority = Authority::parse(namespace, Some(443))?;
    // Like container engines, assume plain HTTP for registries on loopback.
    let scheme = if is_loopback(&authority) {
        Scheme::Http
    } else {
        Scheme::Https
    };
    Some(Origin { scheme, authority })
}

/// Whether `authority` is a loopback name or address.
pub(crate) fn is_loopback(authority: &Authority) -> bool {
    authority.host() == "localhost"
        || authority
            .host()
            .parse::<IpAddr>()
            .is_ok_and(|ip| ip.is_loopback())
}

/// Whether a browser sent the request for a web page. Container engines send neither of these headers.
fn is_of_a_web_page(headers: &HeaderMap) -> bool {
    let of_the_user = |site: &HeaderValue| site == "none" || site == "same-origin";
    let mut sites = headers.get_all("sec-fetch-site").iter();
    headers.contains_key(ORIGIN) || sites.any(|site| !of_the_user(site))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_registry_is_taken_out_of_the_query() {
        let of = |query| split(query);
        assert_eq!(
            of("ns=r.example%3A5000"),
            (Some("r.example:5000".to_owned()), String::new())
        );
        assert_eq!(
            of("a=1&ns=r&b=2"),
            (Some("r".to_owned()), "a=1&b=2".to_owned())
        );
        assert_eq!(of(""), (None, String::new()));
    }

    #[test]
    fn a_namespace_is_a_registry() {
        let of = |text| upstream_of(text).map(|origin| origin.to_string());
        assert_eq!(
            of("docker.io").as_deref(),
            Some("https://registry-1.docker.io:443")
        );
        assert_eq!(
            of("r.example:5000").as_deref(),
            Some("https://r.example:5000")
        );
        assert_eq!(
            of("localhost:5000").as_deref(),
            Some("http://localhost:5000")
        );
        assert_eq!(of("a/b"), None);
    }
}

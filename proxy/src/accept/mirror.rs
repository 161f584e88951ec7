//! Registry mirror mode: clients request paths and may name the registry in the `ns` query parameter.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use dfnode_content::registry::BaseUrl;
use dfnode_content::registry::stale_if_error::HasAlternative;
use dfnode_content::registry::timeouts::ArrivalTime;
use dfnode_content::upstream::head;
use dfnode_http::{Body, copy};
use dfnode_node::outbound::ConnectionLogins;
use hyper::body::Body as _;
use hyper::header::{HOST, HeaderMap, HeaderValue, ORIGIN};
use hyper::{Method, Request, Response, StatusCode, Uri};
use tokio::time::{Instant, timeout};
use url::{Url, form_urlencoded};

use crate::accept::hub_endpoint::Endpoint;
use crate::accept::mirror_links::LinkRewriter;
use crate::accept::{blocklist, mirror_chain, routing};
use crate::bypass::Bypass;
use crate::context::ProxyContext;
use crate::error_response;
use crate::origin::{Authority, Origin, Scheme};
use crate::serve::{relay, shared_image};
use crate::user_accounting::Account;

/// How long a server on loopback has to show that it speaks TLS. One that does not may wait for a line's end.
const LOCAL_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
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
    if let Some(endpoint) = Endpoint::of(shared, request.uri()) {
        return endpoint.serve(shared, request).await;
    }
    let named = request.headers_mut().remove(DRAGONFLY_REGISTRY);
    let uri = request.uri();
    if uri.path() != "/v2" && !uri.path().starts_with("/v2/") {
        return error_response::error(
            StatusCode::NOT_FOUND,
            "this is a proxy; its status page is elsewhere (dfnode status)",
        );
    }
    let (namespace, _) = split(uri.query().unwrap_or_default());
    let base = match (&named, &namespace) {
        (Some(url), _) => base_of(url),
        (None, Some(namespace)) => upstream_of(namespace).map(|origin| BaseUrl {
            origin,
            prefix: String::new(),
        }),
        (None, None) => Some(shared.mirror.clone()),
    };
    let (Some(base), Some(mut mirrors)) = (base, mirror_chain::take(request.headers_mut())) else {
        let what = "`ns`, `X-Dragonfly-Registry` or `X-Dfnode-Mirror` names no registry";
        return error_response::error(StatusCode::NOT_FOUND, what);
    };
    let is_shared = |origin: &Origin| shared_image::is_registry(&origin.authority);
    let base = match namespace.as_deref().and_then(upstream_of).filter(is_shared) {
        Some(origin) => BaseUrl {
            origin,
            prefix: String::new(),
        },
        None => base,
    };
    // No other server may hear of a shared image, or answer for it.
    if is_shared(&base.origin) {
        mirrors.clear();
    }
    request.headers_mut().remove(HOST);
    // Only containerd names the registry.
    let has_fallback = namespace.is_some();
    let registry = Registry {
        guesses_scheme: has_fallback && named.is_none() && base.origin.scheme == Scheme::Http,
        base,
        mirror,
    };
    let is_read =
        matches!(*request.method(), Method::GET | Method::HEAD) && request.body().is_end_stream();
    let mut answer = if is_read {
        // The engine's mirrors have the registry's content under other URLs.
        let site = format!("{}{}", registry.base.origin, registry.base.prefix);
        if !mirrors.is_empty()
            && let Err(block) = blocklist::check(shared, &site, request.uri())
        {
            return error_response::blocked(block);
        }
        let (mut asked, logins) = (
            head(&request),
            request.extensions().get::<ConnectionLogins>().cloned(),
        );
        let account = request.extensions().get::<Account>().cloned();
        asked.extensions_mut().insert(account.unwrap_or_default());
        asked.extensions_mut().insert(ArrivalTime(Instant::now()));
        let ask = |alternative| registry.read(shared, &asked, logins.clone(), alternative);
        Box::pin(mirror_chain::serve(shared, &mirrors, &asked, ask)).await
    } else {
        registry
            .ask(shared, &registry.origin(shared), request)
            .await
    };
    if has_fallback && error_response::is_left_to_the_client(&answer) {
        // containerd would report any other status in the place of the registry's own response.
        *answer.status_mut() = StatusCode::NOT_FOUND;
    } else if answer.status() == StatusCode::BAD_GATEWAY {
        // Clients fall back to the registry sooner on a 503.
        *answer.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    }
    answer
}

/// The registry that a request to the mirror means.
struct Registry {
    base: BaseUrl,
    /// Whether it is on loopback, where engines try both TLS and plain HTTP.
    guesses_scheme: bool,
    /// The address by which the client knows the mirror.
    mirror: Option<Authority>,
}

impl Registry {
    fn origin(&self, shared: &ProxyContext) -> Origin {
        let mut origin = self.base.origin.clone();
        if self.guesses_scheme && shared.client.hosts.has_recent_handshake(&origin.authority) {
            origin.scheme = Scheme::Https;
        }
        origin
    }

    /// Sends a request without a body, and again with TLS if the server turns out to need that.
    async fn read(
        &self,
        shared: &Arc<ProxyContext>,
        request: &Request<()>,
        logins: Option<ConnectionLogins>,
        alternative: Option<HasAlternative>,
    ) -> Response<Body> {
        let request = || {
            let (extensions, mut request) = (request.extensions().clone(), copy(request));
            *request.extensions_mut() = extensions;
            if let Some(logins) = &logins {
                request.extensions_mut().insert(logins.clone());
            }
            if let Some(alternative) = alternative {
                request.extensions_mut().insert(alternative);
            }
            request
        };
        let origin = self.origin(shared);
        let answer = self.ask(shared, &origin, request()).await;
        let may_need_tls = matches!(
            answer.status(),
            StatusCode::BAD_REQUEST | StatusCode::BAD_GATEWAY
        );
        if !(may_need_tls && self.guesses_scheme && origin.scheme == Scheme::Http) {
            return answer;
        }
        let shaking = shared.client.connections.handshake(&origin.authority);
        match timeout(LOCAL_HANDSHAKE_TIMEOUT, shaking).await {
            Ok(Ok(())) => shared.client.hosts.record_handshake(origin.authority),
            Ok(Err(error)) if error.is_untrusted() => {
                shared
                    .bypasses
                    .add(&origin.authority, Bypass::UntrustedHost);
                return relay::failure(shared, &error);
            }
            Ok(Err(_)) | Err(_) => return answer,
        }
        self.ask(shared, &self.origin(shared), request()).await
    }

    async fn ask(
        &self,
        shared: &Arc<ProxyContext>,
        origin: &Origin,
        mut request: Request<Body>,
    ) -> Response<Body> {
        let whole = request.uri().query().unwrap_or_default();
        let (namespace, mut query) = split(whole);
        // A server that stands for other registries must learn which one is meant.
        let meant = namespace.as_deref().and_then(upstream_of);
        if meant.is_some_and(|meant| meant.authority.host() != origin.authority.host()) {
            whole.clone_into(&mut query);
        }
        let separator = if query.is_empty() { "" } else { "?" };
        let path = format!(
            "{}{}{separator}{query}",
            self.base.prefix,
            request.uri().path()
        );
        let (Some(asked), Ok(path)) = (origin.url(&path), path.parse::<Uri>()) else {
            return error_response::error(StatusCode::BAD_REQUEST, "the path is invalid");
        };
        *request.uri_mut() = path;
        if namespace.is_some() {
            request.extensions_mut().insert(routing::HasFallback);
        }
        let mut answer = Box::pin(routing::serve(shared, origin, request)).await;
        let links = LinkRewriter {
            asked,
            prefix: Some(self.base.prefix.clone()),
            namespace,
            mirror: self.mirror.clone(),
        };
        if links.translate(answer.headers_mut()).is_none() {
            shared.stats.failures.add(1);
            let host = &origin.authority;
            return error_response::unreachable(&format!(
                "{host} refers to an invalid URL, or to this mirror"
            ));
        }
        answer
    }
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

fn base_of(value: &HeaderValue) -> Option<BaseUrl> {
    let mut url = Url::parse(value.to_str().ok()?).ok()?;
    if HUB_NAMES.contains(&url.host_str()?) {
        url.set_host(Some(HUB)).ok()?;
    }
    BaseUrl::of_url(&url)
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

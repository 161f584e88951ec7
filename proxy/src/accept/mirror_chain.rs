//! Reads through the mirrors that an engine had, in their order, and then from the registry.
//!
//! The engine has one login for the node, which is the registry's. So mirrors are asked without one.

use std::sync::Arc;
use std::time::Duration;

use dfnode_api::policy::Blocked;
use dfnode_content::registry::stale_if_error::HasAlternative;
use dfnode_content::registry::timeouts::ArrivalTime;
use dfnode_content::registry::{ContentPath, anonymous};
use dfnode_content::upstream::credential::remove_login;
use dfnode_content::upstream::{body, head, is_unavailable};
use dfnode_http::{Body, FallbackTimeout};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use hyper::header::HeaderMap;
use hyper::http::uri::PathAndQuery;
use hyper::{Request, Response, StatusCode};
use tokio::select;
use tokio::time::timeout;
use url::Url;

use crate::accept::mirror_links::LinkRewriter;
use crate::accept::routing::{self, HasFallback, ToUpstreamMirror};
use crate::bypass::Bypass;
use crate::context::ProxyContext;
use crate::error_response;
use crate::origin::Origin;
use crate::serve::relay;

/// Lists the roots of the mirrors' APIs. `;digests` follows one that may not resolve tags.
const HEADER: &str = "x-dfnode-mirror";
/// Maximum number of mirrors of one request.
const MAX_MIRRORS: usize = 16;
/// How long the notes of a mirror are waited for before those of the next upstream are tried as well.
const HEAD_START: Duration = Duration::from_millis(500);

/// One of an engine's mirrors.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Mirror {
    origin: Origin,
    /// What stands in the place of `/v2`.
    root: String,
    resolves_tags: bool,
}

/// Takes the mirrors out of a request's headers. Returns `None` if one is invalid.
pub(super) fn take(headers: &mut HeaderMap) -> Option<Vec<Mirror>> {
    let mut mirrors = Vec::new();
    for value in headers.get_all(HEADER) {
        for text in value.to_str().ok()?.split(',').map(str::trim) {
            let root = text.strip_suffix(";digests");
            let url = Url::parse(root.unwrap_or(text)).ok()?;
            mirrors.push(Mirror {
                origin: Origin::of_url(&url)?,
                root: url.path().trim_end_matches('/').to_owned(),
                resolves_tags: root.is_none(),
            });
        }
    }
    headers.remove(HEADER);
    (mirrors.len() <= MAX_MIRRORS).then_some(mirrors)
}

/// Serves a GET or HEAD as the client sent it. `registry` asks the last upstream, and is told whether others remain.
pub(super) async fn serve<F: Future<Output = Response<Body>>>(
    shared: &Arc<ProxyContext>,
    mirrors: &[Mirror],
    request: &Request<()>,
    registry: impl Fn(Option<HasAlternative>) -> F,
) -> Response<Body> {
    let is_tag = ContentPath::of(request.uri().path()).is_some_and(|path| path.is_tag());
    let mut down = Vec::new();
    for mirror in mirrors {
        let is_forbidden = shared
            .client
            .connections
            .check(&mirror.origin)
            .await
            .is_err();
        if is_forbidden || (is_tag && !mirror.resolves_tags) {
            continue;
        }
        let answer = ask(
            shared,
            mirror,
            request,
            Some(HasAlternative(FallbackTimeout::BRIEF)),
        )
        .await;
        match answer.status() {
            // The block may apply only to this mirror, so try the next upstream.
            _ if answer.extensions().get::<Blocked>().is_some() => {}
            // The engine may have the login or certificate that this mirror needs.
            _ if error_response::is_left_to_the_client(&answer) => return answer,
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                let host = &mirror.origin.authority;
                shared.bypasses.add(host, Bypass::MirrorLogin);
                return error_response::left_to_the_client(&format!("{host} wants a login"));
            }
            status if is_unavailable(status) => down.push(mirror),
            status if status.is_client_error() && status != StatusCode::RANGE_NOT_SATISFIABLE => {}
            _ => return answer,
        }
    }
    if down.is_empty() {
        return registry(None).await;
    }
    let answer = registry(Some(HasAlternative(FallbackTimeout::PATIENT))).await;
    if !is_unavailable(answer.status()) {
        return answer;
    }
    // All are down, so their notes may stand in for them. A silent one without notes must not hold up the next.
    let mut asking = FuturesUnordered::new();
    for mirror in down {
        asking.push(ask(shared, mirror, request, None));
        if let Ok(Some(answer)) = timeout(HEAD_START, first_success(&mut asking)).await {
            return answer;
        }
    }
    let answer = select! {
        biased;
        Some(answer) = first_success(&mut asking) => answer,
        answer = registry(None) => answer,
    };
    if !is_unavailable(answer.status()) {
        return answer;
    }
    first_success(&mut asking).await.unwrap_or(answer)
}

async fn first_success<F: Future<Output = Response<Body>>>(
    asking: &mut FuturesUnordered<F>,
) -> Option<Response<Body>> {
    loop {
        let answer = asking.next().await?;
        if answer.status().is_success() {
            return Some(answer);
        }
    }
}

async fn ask(
    shared: &Arc<ProxyContext>,
    mirror: &Mirror,
    request: &Request<()>,
    alternative: Option<HasAlternative>,
) -> Response<Body> {
    let target = request.uri().path_and_query().map(PathAndQuery::as_str);
    let rest = target.and_then(|target| target.strip_prefix("/v2"));
    let target = format!("{}{}", mirror.root, rest.unwrap_or_default());
    let (Some(asked), Ok(uri)) = (mirror.origin.url(&target), target.parse()) else {
        return error_response::error(StatusCode::BAD_REQUEST, "the path is invalid");
    };
    if ContentPath::of(request.uri().path()).is_some() && ContentPath::of(asked.path()).is_none() {
        shared
            .bypasses
            .add(&mirror.origin.authority, Bypass::OtherTarget);
    }
    let came = request.extensions().get::<ArrivalTime>().copied();
    let mut request = head(request);
    *request.uri_mut() = uri;
    remove_login(request.headers_mut());
    if let Some(alternative) = alternative {
        request.extensions_mut().insert(alternative);
    }
    let send = |request: Request<()>| async move {
        let mut request = request.map(|()| body::empty());
        request.extensions_mut().insert(HasFallback);
        request.extensions_mut().insert(ToUpstreamMirror);
        if let Some(came) = came {
            request.extensions_mut().insert(came);
        }
        if let Some(alternative) = alternative {
            request.extensions_mut().insert(alternative);
        }
        Ok(Box::pin(routing::serve(shared, &mirror.origin, request)).await)
    };
    let answer = anonymous::send(&shared.client, &mirror.origin, &request, send).await;
    let mut answer = answer.unwrap_or_else(|error| relay::failure(shared, &error));
    match LinkRewriter::absolute(asked).translate(answer.headers_mut()) {
        Some(()) => answer,
        None => error_response::unreachable("a mirror refers to an invalid URL"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn taken(values: &[&str]) -> Option<Vec<(String, bool)>> {
        let mut headers = HeaderMap::new();
        for value in values {
            headers.append(HEADER, value.parse().unwrap());
        }
        let mirrors = take(&mut headers)?.into_iter();
        assert!(headers.is_empty());
        Some(
            mirrors
                .map(|one| (format!("{}{}", one.origin, one.root), one.resolves_tags))
                .collect(),
        )
    }

    #[test]
    fn mirrors_keep_their_order_and_roots() {
        let expected = [
            ("https://a:443/v2", true),
            ("http://b:80/v2/hub", false),
            ("https://c:1", true),
        ];
        assert_eq!(
            taken(&["https://a/v2/, http://b/v2/hub;digests", "https://c:1"]).unwrap(),
            expected.map(|(root, resolves)| (root.to_owned(), resolves))
        );
        assert_eq!(taken(&["ftp://a"]), None);
        assert_eq!(taken(&["https://a"; MAX_MIRRORS + 1]), None);
    }
}

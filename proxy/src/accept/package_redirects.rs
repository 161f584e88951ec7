//! Serves a package, also from behind redirects.
//!
//! Package servers send their clients to stores whose hosts and paths say nothing about a package. The proxy goes there
//! in the client's place, and serves the target as a file under the target's own URL. Versions, authorization and
//! failover therefore never span a redirect.

use std::sync::Arc;

use dfnode_content::upstream::redirect::target;
use dfnode_content::upstream::{head, url_of};
use dfnode_http::{Body, RedirectChain, RedirectPolicy};
use hyper::header::{CONTENT_TYPE, HOST, SET_COOKIE};
use hyper::{Request, Response};

use crate::accept::blocklist;
use crate::bypass::Bypass;
use crate::context::ProxyContext;
use crate::origin::Origin;
use crate::serve::file::{SparseRangePolicy, has_login, serve_or_redirect};

/// Serves the package, or has the request relayed, so that the client sees the first redirect itself.
pub(super) async fn serve(
    shared: &Arc<ProxyContext>,
    origin: &Origin,
    request: &Request<()>,
) -> Result<Response<Body>, Bypass> {
    let answer = Box::pin(serve_or_redirect(
        shared,
        origin,
        request,
        SparseRangePolicy::Shared,
    ))
    .await?;
    if !answer.status().is_redirection() {
        return Ok(answer);
    }
    let followed = follow(shared, origin, head(request), answer).await;
    // A download of the first URL has a copy of its own.
    if let Some(url) = url_of(origin, request) {
        shared.node.hooks().note_uncached(&url, None);
    }
    followed.filter(is_package).ok_or(Bypass::Redirect)
}

async fn follow(
    shared: &Arc<ProxyContext>,
    origin: &Origin,
    mut request: Request<()>,
    mut answer: Response<Body>,
) -> Option<Response<Body>> {
    request.headers_mut().remove(HOST);
    let url = url_of(origin, &request)?;
    let is_private = has_login(&url, request.headers());
    let mut chain = RedirectChain::new(
        RedirectPolicy::PROXY,
        url,
        request.headers().clone(),
        is_private,
    );
    while chain.follow(answer.status(), answer.headers()).ok()? {
        let (next, uri) = target(chain.url())?;
        shared.client.connections.check(&next).await.ok()?;
        blocklist::check(shared, &next.to_string(), &uri).ok()?;
        (*request.uri_mut(), *request.headers_mut()) = (uri, chain.headers());
        // Such a URL may be the secret, and other users would see it in the cache.
        let turns_public = is_private && !has_login(chain.url(), request.headers());
        let needs_cookie = next == *origin && answer.headers().contains_key(SET_COOKIE);
        if turns_public || needs_cookie {
            return None;
        }
        answer = Box::pin(serve_or_redirect(
            shared,
            &next,
            &request,
            SparseRangePolicy::Shared,
        ))
        .await
        .ok()?;
    }
    Some(answer)
}

/// An error or a sign-in page must reach the client from its own URL.
fn is_package(answer: &Response<Body>) -> bool {
    let kind = answer.headers().get(CONTENT_TYPE);
    answer.status().is_success() && !kind.is_some_and(|it| it.as_bytes().starts_with(b"text/html"))
}

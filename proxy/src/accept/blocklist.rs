//! Refuses what an operator has blocked. Every request that the proxy can read passes here, whether it is then shared
//! or relayed.

use dfnode_api::policy::{Blocked, Policy};
use dfnode_http::Body;
use dfnode_tracker::Digest;
use hyper::header::{HOST, HeaderMap};
use hyper::{Method, Request, Response, Uri};
use url::Url;

use crate::context::ProxyContext;
use crate::error_response;
use crate::origin::Origin;

/// Lets `serve` respond, unless the request or the head of its response names blocked content.
pub(super) async fn guard<F: Future<Output = Response<Body>>>(
    shared: &ProxyContext,
    origin: &Origin,
    request: Request<Body>,
    serve: impl FnOnce(Request<Body>) -> F,
) -> Response<Body> {
    let (policy, mut urls) = (shared.node.hooks().policy(), Vec::new());
    if policy.has_blocks() && matches!(*request.method(), Method::GET | Method::HEAD) {
        // The server chooses the site by this header.
        let hosts = request.headers().get_all(HOST).iter();
        let sites = hosts.filter_map(|host| host.to_str().ok());
        let sites = sites.filter(|host| !origin.is_named(host));
        let sites = sites.map(|host| format!("https://{host}"));
        urls.extend(
            sites
                .chain([origin.to_string()])
                .filter_map(|site| url_at(&site, request.uri())),
        );
    }
    let refuse = if request.uri().path().starts_with("/v2/") {
        error_response::blocked_image
    } else {
        error_response::blocked
    };
    if let Err(blocked) = urls.iter().try_for_each(|url| policy.check_url(url)) {
        return refuse(blocked);
    }
    let answer = serve(request).await;
    let check = |url| check_response(policy, url, answer.headers());
    urls.iter()
        .try_for_each(check)
        .map_or_else(refuse, |()| answer)
}

/// Checks a path and its query at `site`, for a front that must decide before it has a request to [`guard`].
pub(super) fn check(shared: &ProxyContext, site: &str, uri: &Uri) -> Result<(), Blocked> {
    let policy = shared.node.hooks().policy();
    let url = policy.has_blocks().then(|| url_at(site, uri)).flatten();
    url.map_or(Ok(()), |url| policy.check_url(&url))
}

fn url_at(site: &str, uri: &Uri) -> Option<Url> {
    let target = uri.path_and_query().map_or("/", |it| it.as_str());
    format!("{site}{target}").parse().ok()
}

/// Only the response says which digest a tag means, and which commit and digest a hub's file has.
fn check_response(policy: &Policy, url: &Url, headers: &HeaderMap) -> Result<(), Blocked> {
    let text = |name: &str| headers.get(name)?.to_str().ok();
    let digest = text("docker-content-digest").and_then(|it| it.parse::<Digest>().ok());
    if let Some(Ok(mut by_digest)) = digest.map(|digest| url.join(&format!("./{digest}"))) {
        by_digest.set_query(url.query());
        policy.check_url(&by_digest)?;
    }
    if let Some(commit) = text("x-repo-commit") {
        policy.check_commit(url, Some(commit))?;
    }
    let tags = ["x-linked-etag", "etag"].into_iter().filter_map(text);
    let digests =
        tags.map(|tag| format!("sha256:{}", tag.trim_start_matches("W/").trim_matches('"')));
    digests
        .filter_map(|it| it.parse().ok())
        .try_for_each(|it| policy.check_digest(&it))
}

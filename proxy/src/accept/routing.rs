//! Routes a request with a known origin to its handler.
//!
//! A handler that cannot share returns a `Bypass`, which is counted. The listener for pods has a second context, whose
//! dialer and downloads carry an `Allowlist`.

use std::sync::Arc;

use dfnode_content::registry::ContentPath;
use dfnode_content::registry::stale_if_error::{HasAlternative, IsPull};
use dfnode_content::registry::timeouts::ArrivalTime;
use dfnode_content::upstream::{body, head, strip, trace_parent, url_of};
use dfnode_http::{Body, Http2Link, classify};
use dfnode_node::outbound::ConnectionLogins;
use hyper::body::Body as _;
use hyper::header::{AUTHORIZATION, CONTENT_LENGTH, HOST};
use hyper::{Method, Request, Response, Version};

use crate::accept::{blocklist, package_redirects};
use crate::bypass::Bypass;
use crate::context::ProxyContext;
use crate::incidents::{reads_image, record_pull};
use crate::origin::Origin;
use crate::serve::{
    blob, bypassed_versions, checked_blob, file, manifest, ping_and_head, refusal_invalidation,
    relay, shared_image, test_image, token_coalescing,
};
use crate::tools::packages;
use crate::user_accounting::Account;
use crate::{error_response, hub, pull_stats, s3};

/// The beginning of the headers that hosts and snapshotters address to Dragonfly's proxy.
const DRAGONFLY: &str = "x-dragonfly-";

/// Marks a request that the client sends to the registry itself if the proxy refuses it.
#[derive(Clone, Copy)]
pub(crate) struct HasFallback;

/// Marks a request to one of an engine's mirrors. Its failure is not that of the pull.
#[derive(Clone, Copy)]
pub(crate) struct ToUpstreamMirror;

/// Serves a request for `origin`, unless it is forbidden.
pub(crate) async fn serve(
    shared: &Arc<ProxyContext>,
    origin: &Origin,
    request: Request<Body>,
) -> Response<Body> {
    if !shared_image::is_registry(&origin.authority)
        && let Err(why) = shared.client.connections.check(origin).await
    {
        return error_response::forbidden(&why);
    }
    let serve = |request| serve_allowed(shared, origin, request);
    blocklist::guard(shared, origin, request, serve).await
}

async fn serve_allowed(
    shared: &Arc<ProxyContext>,
    origin: &Origin,
    request: Request<Body>,
) -> Response<Body> {
    let path = request.uri().path();
    let is_token = shared.client.tokens.is_realm(origin, path);
    let has_fallback = request.extensions().get::<HasFallback>().is_some();
    let depends_on_proxy = !has_fallback && (is_token || path.contains("/v2/"));
    let pull = depends_on_proxy.then(|| shared.drain.pulls.guard());
    let client = pull_stats::client_of_blob(&request);
    let is_pull = is_token || reads_image(&request);
    let marks = request.extensions();
    let is_last =
        marks.get::<HasAlternative>().is_none() && marks.get::<ToUpstreamMirror>().is_none();
    let account = marks.get::<Account>().cloned().unwrap_or_default();
    let parent = trace_parent::of(request.headers());
    let is_get = request.method() == Method::GET;
    let is_download = (is_get || request.method() == Method::HEAD) && is_for(origin, &request);
    let download = is_download.then(|| Box::new(for_sharing(&request)));
    let answer = trace_parent::within(parent, route(shared, origin, request)).await;
    if let Some(request) = download.filter(|_| answer.extensions().get::<Bypass>().is_some()) {
        let (status, about) = (answer.status(), answer.headers());
        if is_get {
            Box::pin(bypassed_versions::note_file(
                shared, origin, &request, status, about,
            ))
            .await;
        }
        let is_noted = answer.extensions().get::<Bypass>() == Some(&Bypass::Refused);
        if !is_noted && classify(status, about).is_refusal() {
            Box::pin(refusal_invalidation::note_relayed(shared, origin, &request)).await;
        }
    }
    if is_last || !answer.status().is_server_error() {
        shared.pulls.record(
            shared.node.hooks().incidents(),
            client,
            &origin.authority,
            &answer,
        );
    }
    // A lost shared image is a problem of its own, and no registry is to blame.
    if is_pull && is_last && !shared_image::is_registry(&origin.authority) {
        record_pull(&shared.client, &origin.authority, &answer);
    }
    let answer = account.count(&origin.authority, answer);
    answer.map(|content| body::holding(content, pull))
}

async fn route(
    shared: &Arc<ProxyContext>,
    origin: &Origin,
    mut request: Request<Body>,
) -> Response<Body> {
    shared.stats.requests.add(1);
    if shared_image::is_registry(&origin.authority) {
        return Box::pin(shared_image::serve(shared, request.map(drop))).await;
    }
    if let Some(response) = test_image::serve(shared, origin, &request) {
        return response;
    }
    let link = request.extensions_mut().remove::<Http2Link>();
    // The headers of such a request do not say who asks, so its response is for this client alone. The other handlers
    // share responses, and never get the client's connections.
    if let Some(logins) = request.extensions_mut().remove::<ConnectionLogins>()
        && logins.apply_to(origin, request.headers())
    {
        shared.stats.connection_logins.add(1);
        request.extensions_mut().insert(logins);
        return relay::relay(shared, origin, request, Bypass::ConnectionLogin).await;
    }
    let is_theirs = is_for(origin, &request);
    if is_theirs && shared.client.tokens.is_realm(origin, request.uri().path()) {
        return token_coalescing::serve(shared, origin, request).await;
    }
    let is_simple = request.body().is_end_stream();
    let is_theirs_alone = is_theirs && relay::protocol(request.headers()).is_none();
    if is_theirs_alone {
        let (servers, uri) = (shared.servers(), request.uri());
        let target = |site| Some((site, hub::HubRoute::of(site, uri)?));
        let of_hub = servers.hubs_at(origin).find_map(target);
        if let Some((site, target)) = of_hub {
            let shareable = for_sharing(&request);
            return Box::pin(hub::serve(shared, site, target, shareable, request)).await;
        }
        if let Some(object) = servers.stores.iter().find_map(|it| it.object(origin, uri)) {
            return Box::pin(s3::serve(shared, origin, &object, request)).await;
        }
        if let Some(listing) = servers
            .stores
            .iter()
            .find_map(|it| s3::ListingRequest::of(it, origin, &request))
        {
            return Box::pin(listing.serve(shared, origin, request)).await;
        }
    }
    let why = match is_simple.then(|| for_sharing(&request)) {
        Some(question) if is_theirs_alone && ping_and_head::takes(&question) => {
            let original = request.map(drop);
            return Box::pin(ping_and_head::serve(shared, origin, &question, &original)).await;
        }
        Some(head) if head.method() == Method::GET => {
            match Box::pin(share(shared, origin, &head, is_theirs)).await {
                Ok(answer) => return answer,
                Err(why) => why,
            }
        }
        Some(_) | None => Bypass::NoContent,
    };
    // Registries need no HTTP/2, and their requests share the pooled connections.
    let may_need_http2 =
        request.version() == Version::HTTP_2 && !request.uri().path().starts_with("/v2/");
    if let Some(link) = link.filter(|_| may_need_http2) {
        request.extensions_mut().insert(link);
    }
    // With `OtherTarget`, the path may not be what the server answers for.
    let is_download = request.method() == Method::GET && why != Bypass::OtherTarget;
    let blob =
        ContentPath::of(request.uri().path()).filter(|path| is_download && !path.is_manifest);
    let digest = blob.map(|path| path.reference.to_owned());
    if why == Bypass::Sparse {
        let head = for_sharing(&request);
        return Box::pin(file::relay_sparse(shared, origin, &head, request)).await;
    }
    let url = is_download.then(|| url_of(origin, &request)).flatten();
    let answer = relay::relay(shared, origin, request, why).await;
    if let Some(url) = url
        && (answer.status().is_success() || answer.status().is_redirection())
    {
        file::note_given(shared, &url, None);
    }
    match digest {
        Some(digest) => checked_blob::response(answer, &digest, || ()),
        None => answer,
    }
}

/// Serves a GET from the node, or says why it must be relayed.
async fn share(
    shared: &Arc<ProxyContext>,
    origin: &Origin,
    request: &Request<()>,
    is_theirs: bool,
) -> Result<Response<Body>, Bypass> {
    let has_rule = || file::is_shared(shared, origin, request);
    let path = ContentPath::of(request.uri().path());
    let package = path.is_none().then(|| packages::shared_request(request));
    let package = package.flatten().filter(|_| is_theirs);
    if let Some(request) = package.as_ref().filter(|_| shared.servers().packages) {
        return package_redirects::serve(shared, origin, request).await;
    }
    // A file can have a path like that of a tag.
    match path.filter(|path| path.digest().is_some() || !has_rule()) {
        None if !has_rule() => Err(if is_for_unlisted_store(shared, origin, request) {
            Bypass::UnlistedStore
        } else if package.is_some() {
            Bypass::Package
        } else {
            Bypass::NoContent
        }),
        _ if !is_theirs => Err(Bypass::OtherTarget),
        None => file::serve(shared, origin, request).await,
        Some(path) if path.is_manifest => manifest::serve(shared, origin, request, path).await,
        Some(path) => blob::serve(shared, origin, request, path).await,
    }
}

/// Whether a request is signed for S3, and goes to a host that the operator has not named.
fn is_for_unlisted_store(shared: &ProxyContext, origin: &Origin, request: &Request<()>) -> bool {
    let login = request.headers().get(AUTHORIZATION);
    let login = login.and_then(|login| login.to_str().ok());
    let servers = shared.servers();
    login.is_some_and(|login| login.contains("/s3/aws4_request"))
        && !servers.hosts.iter().any(|it| it.matches(&origin.authority))
}

/// The head of a request, without the headers that are addressed to a proxy.
fn for_sharing(request: &Request<Body>) -> Request<()> {
    let mut head = head(request);
    strip(head.headers_mut());
    let names = request.headers().keys();
    for name in names.filter(|name| *name == CONTENT_LENGTH || name.as_str().starts_with(DRAGONFLY))
    {
        head.headers_mut().remove(name);
    }
    if let Some(alternative) = request.extensions().get::<HasAlternative>() {
        head.extensions_mut().insert(*alternative);
    }
    if let Some(came) = request.extensions().get::<ArrivalTime>() {
        head.extensions_mut().insert(*came);
    }
    if request.extensions().get::<HasFallback>().is_some() {
        head.extensions_mut().insert(IsPull);
    }
    head
}

/// Whether the URI and `Host` name only `origin`. Otherwise another virtual host could respond, and its authorization
/// is not valid for `origin`.
pub(crate) fn is_for(origin: &Origin, request: &Request<Body>) -> bool {
    let named = request
        .uri()
        .authority()
        .map(hyper::http::uri::Authority::as_str);
    let header = request.headers().get(HOST).map(|host| host.to_str());
    let is_same = |text: &str| origin.is_named(text.rsplit('@').next().unwrap_or_default());
    let header_fits = header.is_none_or(|host| host.is_ok_and(is_same));
    named.is_none_or(is_same) && header_fits && request.headers().get_all(HOST).iter().count() <= 1
}

//! Keeps a file that its source has refused from coming back during an outage.

use std::time::Duration;

use dfnode_content::upstream::credential::{for_source, is_plain};
use dfnode_content::upstream::{Client, head, url_of};
use dfnode_http::ResponseClass;
use dfnode_node::get::{Fetch, GetRequest, RemoveRequest, TaskName};
use dfnode_node::source::is_credentialed;
use hyper::{Method, Request};

use crate::context::ProxyContext;
use crate::origin::Origin;
use crate::serve::bypassed_versions::CONDITIONS;
use crate::serve::download::open;
use crate::serve::file::{has_login, is_shared};
use crate::serve::range::RequestedRange;
use crate::tools::packages;

/// Handles the refusal of a GET or HEAD that was relayed without a first request, such as a conditional one.
pub(crate) async fn note_relayed(shared: &ProxyContext, origin: &Origin, request: &Request<()>) {
    let mut request = head(request);
    for condition in CONDITIONS {
        request.headers_mut().remove(condition);
    }
    let package = packages::shared_request(&request).filter(|_| shared.servers().packages);
    let request = package.or_else(|| is_shared(shared, origin, &request).then_some(request));
    if let Some(request) = request
        && let Some(url) = url_of(origin, &request)
    {
        let has_own_cause = request.method() == Method::HEAD
            || has_login(&url, request.headers())
            || !is_plain(request.headers());
        let mut get = GetRequest::new(url);
        get.headers = for_source(request.headers());
        note(shared, &get, has_own_cause).await;
    }
}

/// Handles the refusal of `get`. It `has_own_cause` if a login, a header or the method may have brought it about.
pub(super) async fn note(shared: &ProxyContext, get: &GetRequest, has_own_cause: bool) {
    if !has_own_cause {
        return withdraw(shared, get).await;
    }
    let hooks = shared.node.hooks();
    if is_credentialed(&get.url, &get.headers) {
        hooks.note_refusal(get.clone().into()).await;
    }
    let plain = Fetch::from(get.clone()).with_allowlist(shared.client.allowlist.clone());
    hooks.confirm_refusal(plain, ResponseClass::Denied).await;
}

async fn withdraw(shared: &ProxyContext, get: &GetRequest) {
    let what = TaskName::Url {
        url: get.url.clone(),
        filter: Vec::new(),
        tag: String::new(),
    };
    let hooks = shared.node.hooks();
    hooks.note_refusal(get.clone().into()).await;
    let Some((task, store)) = hooks.task_of(what.clone()).await.zip(hooks.store()) else {
        return;
    };
    let is_held = store.ids_of(task).any(|id| store.is_held(id));
    if is_held || store.has_any(task) {
        // The refusal holds for pins and for other hosts if the node gets it without this client's headers too.
        let mut plain = get.clone();
        (plain.headers, plain.max_age) = (Vec::new(), Some(Duration::ZERO));
        drop(open(shared, plain, RequestedRange::From(0, Some(0))).await);
    } else {
        let plain = Fetch::from(get.clone()).with_allowlist(shared.client.allowlist.clone());
        hooks.confirm_refusal(plain, ResponseClass::Denied).await;
    }
    if !is_held {
        let request = RemoveRequest {
            what,
            cluster: false,
        };
        // Most such files were never cached.
        let _ = shared.node.remove(Client::CALLER, request).await;
    }
}

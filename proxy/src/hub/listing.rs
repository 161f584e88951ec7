//! Relays a repository's description and the lists of its files.

use std::sync::Arc;

use bytes::Bytes;
use dfnode_content::catalogue::notes::Notes;
use dfnode_content::upstream::{body, head, is_unavailable};
use dfnode_http::Body;
use dfnode_source::hubs::{HubPath, is_plain_404};
use hyper::body::Body as _;
use hyper::header::{ACCEPT_ENCODING, CONTENT_TYPE, HeaderValue};
use hyper::{Method, Request, Response};
use tokio::time::Instant;

use super::file::fetch_of;
use super::path::ApiQuery;
use super::state::repository_key;
use super::{noted_responses, outage_notes, report_listed_files, stale_if_error};
use crate::bypass::Bypass;
use crate::context::ProxyContext;
use crate::serve::relay;
use crate::tools::HubSite;

/// The limit on a form that names paths. Only the hub answers a longer one.
const MAX_FORM_BYTES: usize = 256 * 1024;

/// Serves a request about the repository whose `top` folder is given, if its name is valid.
pub(super) async fn serve(
    shared: &Arc<ProxyContext>,
    site: &HubSite,
    top: Option<HubPath>,
    mut request: Request<Body>,
) -> Response<Body> {
    let identity = HeaderValue::from_static("identity");
    request.headers_mut().insert(ACCEPT_ENCODING, identity);
    let form = form_of(top.as_ref(), &mut request).await;
    let (asked, sent) = (head(&request), Instant::now());
    let asking = async {
        noted_responses::take(relay::relay(shared, &site.origin, request, Bypass::NoContent).await)
            .await
    };
    let Some((top, form)) = top.zip(form) else {
        return asking.await.0;
    };
    let is_down = |(answer, _): &(Response<Body>, _)| is_unavailable(answer.status());
    let recall = |outage_reason| {
        Box::pin(stale_if_error::listing(
            shared,
            &top,
            &asked,
            &form,
            outage_reason,
        ))
    };
    let count = |noted| {
        shared.stats.outage_responses.add(1);
        noted
    };
    let (connections, wait) = (&shared.client.connections, Notes::wait_for_listings());
    let lapsing = connections.outage_reason(&site.origin, "/", wait);
    let (answer, page) = match shared
        .notes
        .ask_or_recall(&top.endpoint, asking, lapsing, is_down, recall)
        .await
    {
        Ok(answered) => answered,
        Err(noted) => return count(noted),
    };
    if is_plain_404(answer.status(), answer.headers())
        && let Some(fetch) = fetch_of(shared, &top, asked.headers())
        && let Some(noted) = recall(None).await
        && shared.notes.is_hub_replaced(&fetch, &top).await
    {
        return count(noted);
    }
    match page {
        _ if asked.method() != Method::GET => {}
        Some(page) => {
            let listed = &shared.hubs.listed;
            listed.insert(repository_key(&top), Instant::now());
            report_listed_files::saw_listing(
                shared,
                &top,
                &asked,
                &page.json,
                page.link.as_deref(),
            )
            .await;
            outage_notes::saw_page(shared, site, &top, asked, sent, page);
        }
        None => outage_notes::saw_relayed(shared, site, &top, &asked, &answer),
    }
    answer
}

/// The body of a request that only reads, which is empty for a GET. The request keeps it.
async fn form_of(top: Option<&HubPath>, request: &mut Request<Body>) -> Option<Bytes> {
    if request.method() == Method::GET {
        return request.body().is_end_stream().then(Bytes::new);
    }
    let is_form = request.headers().get(CONTENT_TYPE)? == "application/x-www-form-urlencoded";
    if !is_form
        || request.method() != Method::POST
        || ApiQuery::of(top?, request.uri())?.0 != ApiQuery::Paths
    {
        return None;
    }
    let content = std::mem::replace(request.body_mut(), body::empty());
    let read = body::within(content, MAX_FORM_BYTES).await;
    let form = read.as_ref().ok().cloned();
    *request.body_mut() = read.map_or_else(|content| content, body::full);
    form
}

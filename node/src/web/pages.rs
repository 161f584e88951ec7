//! The node's own routes. Their clients are not authenticated, so they run operations as a viewer.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use dfnode_api::get::PeerView;
use dfnode_http::Body;
use dfnode_http::host_dns_fallback::lacks_cluster_dns;
use dfnode_tracker::TaskId;
use http_body_util::{BodyExt as _, Full};
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use hyper::{Method, Response, StatusCode, Uri};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use url::form_urlencoded;

use crate::driver::Command;
use crate::ops::Principal::Viewer;
use crate::ops::row::Row;
use crate::ops::{HandlerContext, ListPeers, ListTasks, ListWarnings, ShowStatus};
use crate::{WarningKind, json};

type Answer = Response<Body>;

/// Makes a row answer GET and HEAD with `handler`.
pub(crate) fn page<F>(
    mut row: Row,
    node: &Weak<HandlerContext>,
    handler: fn(Arc<HandlerContext>, Uri) -> F,
) -> Row
where
    F: Future<Output = Answer> + Send + 'static,
{
    let node = Weak::clone(node);
    row.responder = Some(Box::new(move |row, call| {
        let node = node
            .upgrade()
            .filter(|_| Viewer.has(row.right) && only_reads(call.request.method()))?;
        Some(Box::pin(handler(node, call.request.uri().clone())))
    }));
    row
}

/// The response to a request that no row answers.
pub(super) fn refusal(method: &Method) -> Answer {
    if only_reads(method) {
        line(StatusCode::NOT_FOUND, "there is no such page")
    } else {
        line(StatusCode::METHOD_NOT_ALLOWED, "this page is read-only")
    }
}

fn only_reads(method: &Method) -> bool {
    method == Method::GET || method == Method::HEAD
}

pub(crate) async fn console(_: Arc<HandlerContext>, uri: Uri) -> Answer {
    super::console::file(uri.path()).map_or_else(|| refusal(&Method::GET), |file| file.map(body))
}

pub(crate) async fn health(_: Arc<HandlerContext>, _: Uri) -> Answer {
    line(StatusCode::OK, "ok")
}

pub(crate) async fn readiness(node: Arc<HandlerContext>, _: Uri) -> Answer {
    let why_not = if node.stopping.is_cancelled() {
        "stopping"
    } else if !node.joined.is_cancelled() && has_failed_to_join(&node).await
        // The pods of the cluster's DNS may be waiting for this one.
        && !lacks_cluster_dns().await
    {
        "cannot join the cluster; `dfnode status` says why"
    } else if node.view(Viewer, ShowStatus).await.ready {
        return line(StatusCode::OK, "ready");
    } else {
        "looking for the cluster"
    };
    line(StatusCode::SERVICE_UNAVAILABLE, why_not)
}

/// Has what runs beside the node set its gauges before a scrape.
#[derive(Debug, Serialize, Deserialize)]
pub struct RefreshMetrics;

crate::operations! {
    "refresh-metrics": RefreshMetrics => (), View;
}

pub(crate) async fn metrics(node: Arc<HandlerContext>, _: Uri) -> Answer {
    node.view(Viewer, RefreshMetrics).await;
    let status = node.view(Viewer, ShowStatus).await;
    let text =
        super::status_gauges::render(&status, has_failed_to_join(&node).await, &node.metrics);
    let kind = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    answer(StatusCode::OK, kind, text)
}

async fn has_failed_to_join(node: &HandlerContext) -> bool {
    let warnings = node.view(Viewer, ListWarnings).await;
    warnings.iter().any(|one| one.kind == WarningKind::Join)
}

/// The shared schema, plus the aliases that clients of the first release read.
pub(crate) async fn status(node: Arc<HandlerContext>, _: Uri) -> Answer {
    let status = node.view(Viewer, ShowStatus).await;
    let mut object = json::status(&status, &node.view(Viewer, ListWarnings).await, &node.data);
    if let bytes @ 1.. = node.news.from_parent.get() {
        object["from_parent"] = json!(bytes);
    }
    object["uptime"] = json!(status.uptime);
    object["idle"] = json!(status.idle);
    object["bytes"] = json!(status.bytes);
    json(&object)
}

/// The shared schema, plus the alias that clients of the first release read.
pub(crate) async fn peers(node: Arc<HandlerContext>, _: Uri) -> Answer {
    let object = |peer: &PeerView| {
        let mut object = json::peer(peer);
        object["rtt"] = json!(peer.rtt);
        object
    };
    let peers = node.view(Viewer, ListPeers).await;
    json(&peers.iter().map(object).collect::<Value>())
}

/// Lists all visible tasks, or with `newest=COUNT` the most recently used ones.
pub(crate) async fn tasks(node: Arc<HandlerContext>, uri: Uri) -> Answer {
    let Ok(newest) = parameter(&uri, "newest").map(|it| it.parse()).transpose() else {
        let advice = "`newest` is a number of tasks, as in `/api/v1/tasks?newest=100`";
        return line(StatusCode::BAD_REQUEST, advice);
    };
    json(&json::tasks(&node.view(Viewer, ListTasks { newest }).await))
}

/// Describes the pieces of `task=ID`, from number `first` on.
pub(crate) async fn pieces(node: Arc<HandlerContext>, uri: Uri) -> Answer {
    let task = parameter(&uri, "task").and_then(|it| blake3::Hash::from_hex(it).ok());
    let first = parameter(&uri, "first").map_or(Ok(0), |it| it.parse());
    let (Some(task), Ok(first)) = (task, first) else {
        let advice = "write `/api/v1/pieces?task=ID` with an id from `/api/v1/tasks`, and `&first=NUMBER` for later pieces";
        return line(StatusCode::BAD_REQUEST, advice);
    };
    let command = |reply| Command::Pieces(TaskId::from_bytes(task.into()), first, reply);
    let found = node.ask_driver(command).await.ok().flatten();
    let missing = "this host has no public task with that id and a known length";
    let shown = found.and_then(|it| it.give_to(Viewer));
    shown.map_or_else(|| line(StatusCode::NOT_FOUND, missing), |it| json(&it))
}

fn parameter(uri: &Uri, name: &str) -> Option<String> {
    let mut query = form_urlencoded::parse(uri.query()?.as_bytes());
    Some(query.find(|it| it.0 == name)?.1.into_owned())
}

fn json(value: &impl Serialize) -> Answer {
    match serde_json::to_string(value) {
        Ok(text) => answer(StatusCode::OK, "application/json", text),
        Err(error) => line(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()),
    }
}

pub(super) fn line(status: StatusCode, text: &str) -> Answer {
    answer(status, "text/plain", format!("{text}\n"))
}

/// A response with the content type `kind`, which no cache keeps.
pub fn answer(status: StatusCode, kind: &'static str, text: String) -> Answer {
    let mut answer = Response::new(body(text.into()));
    *answer.status_mut() = status;
    let headers = answer.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    answer
}

fn body(bytes: Bytes) -> Body {
    Full::new(bytes)
        .map_err(|never| match never {})
        .boxed_unsync()
}

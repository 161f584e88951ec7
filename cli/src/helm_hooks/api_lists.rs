//! Reads lists from the Kubernetes API.

use std::time::Duration;

use anyhow::Context as _;
use dfnode_daemon::kubernetes::{Api, JSON};
use serde_json::Value;
use tokio::time::timeout;
use url::form_urlencoded::Serializer;

/// The size limit of one page of a list, and of one event of a watch.
pub(super) const MAX_REPLY_BYTES: usize = 32 << 20;
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
pub(super) const SILENT: &str = "the Kubernetes API does not answer";

pub(super) async fn page(api: &Api, path: &str, query: &[(&str, &str)]) -> anyhow::Result<Value> {
    let query = Serializer::new(String::new()).extend_pairs(query).finish();
    let path = format!("{path}?{query}");
    let reply = timeout(REQUEST_TIMEOUT, api.get(&path, JSON, MAX_REPLY_BYTES)).await;
    reply.context(SILENT)?
}

/// The items of a list that may be absent.
pub(super) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// A field of an object's metadata, which is empty if it is absent.
pub(super) fn metadata<'a>(object: &'a Value, field: &str) -> &'a str {
    object["metadata"][field].as_str().unwrap_or_default()
}

//! Relays a repository's description and the lists of its files.

use std::sync::Arc;

use bytes::Bytes;
use dfnode_content::upstream::{body, head, is_unavailable, set};
use dfnode_http::Body;
use dfnode_source::hubs::Place;
use hyper::body::Body as _;
use hyper::header::{
    ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, HeaderValue, LINK, WARNING,
};
use hyper::{Method, Request, Response, StatusCode};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::Instant;

use super::{STAND_IN, ask_or_recall, notes};
use crate::bypass::Bypass;
use crate::serve::relay;
use crate::shared::ProxyContext;
use crate::tools::Site;

/// The limit on a page that is held in memory. A longer one is relayed unchanged. The hub's have 1,000 entries.
pub(super) const MAX_PAGE_BYTES: usize = 4 * 1024 * 1024;

/// A page of a listing, without Xet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Page {
    pub(super) json: String,
    /// The `Link` header, which leads to the next page.
    link: Option<String>,
}

impl Page {
    /// Takes the page out of a response. Returns the response to send, and the page if it has one.
    pub(super) async fn of(answer: Response<Body>) -> (Response<Body>, Option<Self>) {
        if answer.status() != StatusCode::OK || answer.headers().contains_key(CONTENT_ENCODING) {
            return (answer, None);
        }
        let (mut parts, content) = answer.into_parts();
        let bytes = match body::within(content, MAX_PAGE_BYTES).await {
            Ok(bytes) => bytes,
            Err(content) => return (Response::from_parts(parts, content), None),
        };
        let Some(json) = without_xet(&bytes) else {
            return (Response::from_parts(parts, body::full(bytes)), None);
        };
        set(&mut parts.headers, CONTENT_LENGTH, json.len().to_string());
        let link = parts.headers.get(LINK).and_then(|link| link.to_str().ok());
        let page = Self {
            link: link.map(str::to_owned),
            json: json.clone(),
        };
        (Response::from_parts(parts, body::full(json)), Some(page))
    }

    fn into_response(self) -> Response<Body> {
        let mut answer = Response::new(body::full(self.json));
        let headers = answer.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        headers.insert(WARNING, STAND_IN);
        if let Some(link) = self.link {
            set(headers, LINK, link);
        }
        answer
    }
}

/// Returns `None` if `bytes` are not JSON. A client that finds `xetHash` asks neither the hub nor the node for the file.
fn without_xet(bytes: &Bytes) -> Option<String> {
    let mut json: Value = serde_json::from_slice(bytes).ok()?;
    let entries = json.as_array_mut().into_iter().flatten();
    let entries = entries.filter_map(Value::as_object_mut);
    match entries.filter_map(|entry| entry.remove("xetHash")).count() {
        0 => String::from_utf8(bytes.to_vec()).ok(),
        _ => Some(json.to_string()),
    }
}

/// Serves a request about the repository whose `top` folder is given, if it has an owner.
pub(super) async fn serve(
    shared: &Arc<ProxyContext>,
    site: &Site,
    top: Option<Place>,
    mut request: Request<Body>,
) -> Response<Body> {
    let identity = HeaderValue::from_static("identity");
    request.headers_mut().insert(ACCEPT_ENCODING, identity);
    let is_get = request.method() == Method::GET && request.body().is_end_stream();
    let (asked, top) = (head(&request), top.filter(|_| is_get));
    let asking = async {
        Page::of(relay::relay(shared, &site.origin, request, Bypass::NoContent).await).await
    };
    let Some(top) = top else {
        return asking.await.0;
    };
    let is_down = |(answer, _): &(Response<Body>, _)| is_unavailable(answer.status());
    let recalling = Box::pin(notes::recall_page(shared, &top, &asked));
    match ask_or_recall(shared, site, asking, is_down, recalling).await {
        Ok((answer, Some(page))) => {
            let listed = &shared.hubs.listed;
            listed.insert(notes::repository_key(&top), Instant::now());
            notes::saw_page(shared, site, top, asked, page);
            answer
        }
        Ok((answer, None)) => {
            notes::saw_relayed(shared, site, top, &asked, &answer);
            answer
        }
        Err(page) => page.into_response(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_offer_of_xet_is_removed() {
        let of = |text: &'static str| without_xet(&Bytes::from(text));
        let tree = r#"[{"lfs":{"oid":"a"},"path":"xetHash","xetHash":"b"}]"#;
        let plain = r#"[{"lfs":{"oid":"a"},"path":"xetHash"}]"#;
        assert_eq!(of(tree).as_deref(), Some(plain));
        assert_eq!(of(r#"{"b": 1.10}"#).as_deref(), Some(r#"{"b": 1.10}"#));
        assert_eq!(of("<html>"), None);
    }
}

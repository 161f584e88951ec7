//! Turns a hub's responses into what is noted, and back.

use bytes::Bytes;
use dfnode_content::catalogue::notes::{HubPage, MAX_PAGE_BYTES};
use dfnode_content::upstream::{body, set};
use dfnode_http::Body;
use hyper::header::{
    CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, HeaderName, HeaderValue, LINK, WARNING,
};
use hyper::{Response, StatusCode};
use serde::Deserialize;
use serde_json::Value;

pub(super) const COMMIT: HeaderName = HeaderName::from_static("x-repo-commit");
pub(super) const LINKED_SIZE: HeaderName = HeaderName::from_static("x-linked-size");
pub(super) const ERROR_CODE: HeaderName = HeaderName::from_static("x-error-code");
pub(super) const NO_SUCH_FILE: &str = "EntryNotFound";
/// The `Warning` of a response that the hub has not confirmed.
pub(super) const STAND_IN: HeaderValue = HeaderValue::from_static(
    "299 - \"dfnode: the hub is down or busy; the cluster serves this model\"",
);

/// Reads a page from a response. Returns the response to send, and the page if there is one. A body that is too long is
/// passed on unchanged.
pub(super) async fn take(answer: Response<Body>) -> (Response<Body>, Option<HubPage>) {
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
    let links = parts.headers.get_all(LINK).iter();
    let links: Vec<_> = links.filter_map(|link| link.to_str().ok()).collect();
    let page = HubPage {
        link: (!links.is_empty()).then(|| links.join(", ")),
        json: json.clone(),
    };
    (Response::from_parts(parts, body::full(json)), Some(page))
}

/// The commit that the description of a repository names.
pub(super) fn commit_of(page: &HubPage) -> Option<String> {
    #[derive(Deserialize)]
    struct Revision {
        sha: String,
    }
    Some(serde_json::from_str::<Revision>(&page.json).ok()?.sha)
}

/// The paths of the files that the description of a repository names.
pub(super) fn paths_of(page: &HubPage) -> Option<Vec<String>> {
    #[derive(Deserialize)]
    struct Description {
        siblings: Vec<Sibling>,
    }
    #[derive(Deserialize)]
    struct Sibling {
        rfilename: String,
    }
    let Description { siblings } = serde_json::from_str(&page.json).ok()?;
    Some(siblings.into_iter().map(|it| it.rfilename).collect())
}

/// The response for a page from the notes.
pub(super) fn response(page: HubPage) -> Response<Body> {
    let mut answer = Response::new(body::full(page.json));
    let headers = answer.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(WARNING, STAND_IN);
    if let Some(link) = page.link {
        set(headers, LINK, link);
    }
    answer
}

/// The response for a file or folder that the notes call absent.
pub(super) fn absent(commit: Option<String>) -> Response<Body> {
    let mut answer = Response::new(body::empty());
    *answer.status_mut() = StatusCode::NOT_FOUND;
    let headers = answer.headers_mut();
    if let Some(commit) = commit {
        set(headers, COMMIT, commit);
    }
    headers.insert(ERROR_CODE, HeaderValue::from_static(NO_SUCH_FILE));
    headers.insert(WARNING, STAND_IN);
    answer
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

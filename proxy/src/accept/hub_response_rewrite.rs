//! Makes the hub's responses mean at `http://HOST/hf` what they mean to `huggingface_hub` at the hub's own address.
//!
//! The library reads a bare 401 as "no such repository" only over https. It also parses the URLs in the responses to an
//! upload, and before version 1 it takes the endpoint's path for the kind of repository unless such a URL names the kind.

use dfnode_content::upstream::{body, set};
use dfnode_http::Body;
use hyper::header::{ACCEPT_ENCODING, CONTENT_LENGTH, HeaderValue, USER_AGENT};
use hyper::{Method, Request, Response, StatusCode};
use serde_json::Value;

use crate::tools::HUGGING_FACE;

/// The limit on a response to an upload that is adapted.
const MAX_RESPONSE_BYTES: usize = 1024 * 1024;
const KINDS: [&str; 5] = ["models", "datasets", "spaces", "kernels", "buckets"];
/// The one 401 that is about the token, and not about the repository.
const WRONG_TOKEN: &str = "Invalid credentials in Authorization header";

/// What matters of a request for the meaning of its response.
pub(super) struct RequestFacts {
    names_repository: bool,
    is_upload: bool,
    is_before_version_1: bool,
}

impl RequestFacts {
    /// Reads a request for `path` below the endpoint, and sees to it that its response can be read.
    pub(super) fn prepare(path: &str, request: &mut Request<Body>) -> Self {
        let segments: Vec<_> = path.split('/').skip(1).collect();
        let agent = request
            .headers()
            .get(USER_AGENT)
            .and_then(|it| it.to_str().ok());
        let asked = Self {
            names_repository: path.contains("/resolve/")
                || matches!(
                    segments[..],
                    ["api", "models" | "datasets" | "spaces" | "kernels", _, ..]
                ),
            is_upload: request.method() == Method::POST
                && matches!(
                    segments[..],
                    ["api", "repos", "create"]
                        | ["api", _, _, _, "commit" | "preupload" | "duplicate", ..]
                ),
            is_before_version_1: agent.is_some_and(|it| it.contains("hf_hub/0.")),
        };
        if asked.is_upload {
            request
                .headers_mut()
                .insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        }
        asked
    }

    /// Adapts the response of the hub at the URL `hub` for a client of `endpoint`.
    pub(super) async fn adapt(
        &self,
        answer: Response<Body>,
        hub: &str,
        endpoint: &str,
    ) -> Response<Body> {
        let (mut parts, mut content) = answer.into_parts();
        if parts.status == StatusCode::UNAUTHORIZED
            && self.names_repository
            && parts
                .headers
                .get("x-error-message")
                .is_none_or(|it| it != WRONG_TOKEN)
        {
            let code = HeaderValue::from_static("RepoNotFound");
            parts.headers.entry("x-error-code").or_insert(code);
        }
        // The conflict with an existing repository has its URL too.
        if self.is_upload {
            content = match body::within(content, MAX_RESPONSE_BYTES).await {
                Err(content) => content,
                Ok(bytes) => match self.adapted(&bytes, hub, endpoint) {
                    None => body::full(bytes),
                    Some(json) => {
                        set(&mut parts.headers, CONTENT_LENGTH, json.len().to_string());
                        body::full(json)
                    }
                },
            };
        }
        Response::from_parts(parts, content)
    }

    fn adapted(&self, bytes: &[u8], hub: &str, endpoint: &str) -> Option<String> {
        let sent: Value = serde_json::from_slice(bytes).ok()?;
        let mut json = sent.clone();
        for name in ["url", "commitUrl"] {
            if let Some(url) = sent[name]
                .as_str()
                .and_then(|url| self.for_client(url, hub, endpoint))
            {
                json[name] = url.into();
            }
        }
        // If no file has changed, a library before version 1 makes up a URL that it cannot parse. Removing the id of one
        // file makes that file count as new.
        if self.is_before_version_1
            && let Some(files) = json.get_mut("files").and_then(Value::as_array_mut)
            && let Some(Value::Object(file)) =
                files.iter_mut().find(|it| it["shouldIgnore"] != true)
        {
            file.remove("oid");
        }
        (json != sent).then(|| json.to_string())
    }

    /// Returns `None` if the library copes with `url`. It replaces the public hub's address by itself.
    fn for_client(&self, url: &str, hub: &str, endpoint: &str) -> Option<String> {
        let below = |base: &str| url.strip_prefix(base)?.strip_prefix('/');
        let public = below(HUGGING_FACE);
        let rest = public.or_else(|| below(hub))?;
        if self.is_before_version_1 && !KINDS.contains(&rest.split('/').next()?) {
            return Some(format!("{endpoint}/models/{rest}"));
        }
        public.is_none().then(|| format!("{endpoint}/{rest}"))
    }
}

/// The hub's own path for one that [`RequestFacts::adapt`] may have given a kind.
pub(super) fn path_at_hub(path: &str) -> &str {
    let rest = path
        .strip_prefix("/models")
        .filter(|it| it.starts_with('/'));
    rest.filter(|it| it.matches('/').count() > 1)
        .unwrap_or(path)
}

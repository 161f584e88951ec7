//! Manifest GETs: a HEAD authorizes the client and resolves its tag, and the node supplies the bytes.
//!
//! Registries count GETs of manifests against their limits, but not HEADs.

use std::sync::Arc;

use bytes::Bytes;
use dfnode_node::get::{GetRequest, StreamError};
use dfnode_tracker::Digest;
use hyper::header::{ACCEPT_ENCODING, CONTENT_LENGTH, HeaderValue, RANGE};
use hyper::{Method, Request, Response, StatusCode};
use ring::digest::{SHA256, digest};
use tracing::debug;

use crate::body::{self, Body};
use crate::bypass::Bypass;
use crate::error_response;
use crate::origin::Origin;
use crate::registry::credential::{check_for_content, for_source};
use crate::registry::path::ContentPath;
use crate::serve::blob::DIGEST;
use crate::serve::download::url_of;
use crate::serve::{authorize, relay};
use crate::shared::ProxyContext;
use crate::upstream::head;

/// The size that registries must accept. A manifest is held in memory, to be verified before it is sent.
const MAX_MANIFEST_BYTES: u64 = 4 * 1024 * 1024;

/// Serves a manifest request.
pub(crate) async fn serve(
    shared: &Arc<ProxyContext>,
    origin: &Origin,
    request: &Request<()>,
    path: ContentPath<'_>,
) -> Result<Response<Body>, Bypass> {
    check_for_content(request.headers())?;
    if request.headers().contains_key(RANGE) {
        return Err(Bypass::Range);
    }
    let mut url = url_of(origin, request).ok_or(Bypass::OtherTarget)?;
    let mut question = head(request);
    *question.method_mut() = Method::HEAD;
    let identity = HeaderValue::from_static("identity");
    question.headers_mut().insert(ACCEPT_ENCODING, identity);
    shared.stats.authorisations.add(1);
    let mut answer =
        match authorize::ask(shared, origin, &question, authorize::busy_deadline()).await {
            Ok(last) => last.answer,
            Err(error) if error.is_unreachable() => {
                shared.stats.failures.add(1);
                return Ok(error_response::unreachable(&error.to_string()));
            }
            Err(_) => return Err(Bypass::Response),
        };
    let status = answer.status();
    if authorize::is_refusal(status) || status == StatusCode::FORBIDDEN || status.is_server_error()
    {
        // Only the response to a GET has the registry's words.
        return Err(Bypass::Refused);
    }
    let (named, length) = describe(&answer, path).ok_or(Bypass::Response)?;
    let (prefix, repository) = (path.prefix, path.repository);
    url.set_path(&format!("{prefix}/v2/{repository}/manifests/{named}"));
    let mut get = GetRequest::new(url);
    get.headers = for_source(request.headers());
    get.content = Some(path.content(named.clone(), &get.url, request.headers()));
    let bytes = read(shared, get, length).await;
    let bytes =
        bytes.inspect_err(|error| debug!(%named, %error, "the node cannot serve the manifest"));
    let is_right = |bytes: &Bytes| matches!(&named, Digest::Sha256(sum) if digest(&SHA256, bytes).as_ref() == sum);
    let Some(bytes) = bytes.ok().filter(is_right) else {
        shared.stats.fallbacks.add(1);
        return Err(Bypass::NodeFailed);
    };
    shared.stats.blobs.add(1);
    shared.stats.blob_bytes.add(length);
    relay::strip(answer.headers_mut());
    Ok(answer.map(|_| body::full(bytes)))
}

/// The digest and length of the manifest that a response to a HEAD grants. A login page names no digest.
fn describe(answer: &Response<Body>, path: ContentPath<'_>) -> Option<(Digest, u64)> {
    let text = |name| answer.headers().get(name)?.to_str().ok();
    let (reference, length) = (text(DIGEST)?, text(CONTENT_LENGTH)?.parse().ok()?);
    let is_asked_for = reference == path.reference || !path.reference.contains(':');
    let is_granted = answer.status() == StatusCode::OK && is_asked_for;
    let named = ContentPath { reference, ..path }.digest()?;
    (is_granted && (1..=MAX_MANIFEST_BYTES).contains(&length)).then_some((named, length))
}

async fn read(shared: &ProxyContext, get: GetRequest, length: u64) -> Result<Bytes, StreamError> {
    let mut stream = shared.download(get, None).await?;
    stream.expect(None, length);
    let mut bytes = Vec::new();
    while let Some(chunk) = stream.next().await? {
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes.into())
}

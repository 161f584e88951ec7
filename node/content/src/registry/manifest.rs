//! Manifest GETs: a HEAD authorizes the client and resolves its tag, and the node supplies the bytes.
//!
//! Registries count GETs of manifests against their limits, but not HEADs.

use std::sync::Arc;

use bytes::Bytes;
use dfnode_node::get::{GetRequest, SourcePolicy, StreamError};
use dfnode_tracker::Digest;
use hyper::header::RANGE;
use hyper::{Request, Response, StatusCode};
use ring::digest::{SHA256, digest};
use tracing::{debug, warn};

use crate::body::{self, Body};
use crate::bypass::Bypass;
use crate::error_response;
use crate::origin::Origin;
use crate::registry::credential::{check_for_content, for_source};
use crate::registry::path::ContentPath;
use crate::serve::download::url_of;
use crate::serve::outage::{self, Asked, HasAlternative};
use crate::serve::{authorize, question, redirect, relay, witness};
use crate::shared::ProxyContext;
use crate::upstream::copy;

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
    let question = question::about(request, path);
    shared.stats.authorisations.add(1);
    let insists = request.extensions().get::<HasAlternative>().is_none();
    let send = || redirect::send(shared, origin, copy(&question));
    let asking = question::insist(insists.then(question::busy_deadline), send);
    let (mut answer, source) = match Box::pin(outage::ask(shared, origin, request, asking)).await {
        Asked::Notes(content) => (outage::head_of(&content), SourcePolicy::Never),
        Asked::Registry(answered) => match *answered {
            Ok(last) => (last.answer, SourcePolicy::Auto),
            Err(error) if error.is_unreachable() || error.is_untrusted() => {
                return Ok(relay::failure(shared, &error));
            }
            Err(_) => return Err(Bypass::Response),
        },
    };
    let status = answer.status();
    if authorize::is_refusal(status) || status == StatusCode::FORBIDDEN || status.is_server_error()
    {
        // Only the response to a GET has the registry's words.
        return Err(Bypass::Refused);
    }
    let content = question::granted(&answer, path).ok_or(Bypass::Response)?;
    let (named, length): (Digest, _) = (
        content.digest.parse().map_err(|_| Bypass::Response)?,
        content.length,
    );
    if let Err(blocked) = shared.node.hooks().policy().check_digest(&named) {
        return Ok(error_response::forbidden(&blocked));
    }
    let (prefix, repository) = (path.prefix, path.repository);
    url.set_path(&format!("{prefix}/v2/{repository}/manifests/{named}"));
    let mut get = GetRequest::new(url);
    (get.headers, get.source) = (for_source(request.headers()), source);
    get.content = Some(path.content(named.clone(), &get.url, request.headers()));
    let bytes = read(shared, get, length).await;
    let bytes =
        bytes.inspect_err(|error| debug!(%named, %error, "the node cannot serve the manifest"));
    let is_right = |bytes: &Bytes| matches!(&named, Digest::Sha256(sum) if digest(&SHA256, bytes).as_ref() == sum);
    let Some(bytes) = bytes.ok().filter(is_right) else {
        if source == SourcePolicy::Never {
            warn!(%named, "the registry is down or busy, and no member has the manifest any more");
        }
        shared.stats.fallbacks.add(1);
        return Err(Bypass::NodeFailed);
    };
    shared
        .images
        .attribute(origin, path, &content.digest, &bytes);
    if source == SourcePolicy::Auto {
        if let Some(request) =
            witness::by_digest(request, &content.digest).filter(|_| path.is_tag())
        {
            witness::saw(shared, origin, &request, Some(content.clone()));
        }
        witness::saw(shared, origin, request, Some(content));
    }
    shared.stats.blobs.add(1);
    shared.stats.blob_bytes.add(length);
    relay::strip(answer.headers_mut());
    Ok(answer.map(|_| body::full(bytes)))
}

async fn read(shared: &ProxyContext, get: GetRequest, length: u64) -> Result<Bytes, StreamError> {
    let mut stream = shared.download(get.into(), None).await?;
    stream.expect(None, length);
    let mut bytes = Vec::new();
    while let Some(chunk) = stream.next().await? {
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes.into())
}

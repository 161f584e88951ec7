//! Gets a manifest: a HEAD authorizes the client and resolves its tag, and the node supplies the bytes.
//!
//! Registries count GETs of manifests against their limits, but not HEADs.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfnode_api::policy::Blocked;
use dfnode_http::origin::Origin;
use dfnode_http::{Body, classify, copy};
use dfnode_node::get::{GetRequest, SourcePolicy, StreamError};
use dfnode_tracker::{BackToSourceReason, Digest};
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE};
use hyper::{Method, Request, Response, StatusCode};
use ring::digest::{SHA256, digest};
use tokio::time::Instant;
use tracing::{debug, warn};

use super::image_notes::ContentDescriptor;
use super::stale_if_error::{self, AnsweredBy, HasAlternative};
use super::{ContentPath, RegistrySession, content_probe, note_recording};
use crate::catalogue::Catalogue;
use crate::image::manifest::Manifest;
use crate::upstream::credential::for_source;
use crate::upstream::{Event, UpstreamError, body, redirect, set, strip, url_of};

/// The longest wait for a node that is behind. The head needs the whole manifest, and containerd gives up after 30 s.
const MAX_WAIT: Duration = Duration::from_secs(20);

/// Why the node does not supply a manifest.
#[derive(Debug)]
pub enum ManifestError {
    /// The path could name another resource at the registry.
    AmbiguousPath,
    /// No trusted connection to the registry came about.
    Unreachable(UpstreamError),
    /// The registry refuses the caller, or fails.
    Refused,
    /// The response neither identifies the manifest nor refuses it.
    Unclear,
    /// An operator has blocked its digest.
    Blocked(Blocked),
    /// The node could not download it.
    NodeFailed,
}

/// Returns the verified manifest that `request` names, with the registry's headers.
#[dfnode_base::compiled_once]
pub async fn fetch(
    registries: &Arc<RegistrySession>,
    origin: &Origin,
    request: &Request<()>,
    path: ContentPath<'_>,
) -> Result<Response<Bytes>, ManifestError> {
    let mut url = url_of(origin, request).ok_or(ManifestError::AmbiguousPath)?;
    let question = content_probe::about(request, path);
    registries.client.report(Event::AuthorizationCheck);
    let insists = request.extensions().get::<HasAlternative>().is_none();
    let deadline = insists.then(content_probe::busy_deadline);
    let send = || redirect::follow(&registries.client, origin, copy(&question), false);
    let asking = content_probe::ask(registries, origin, request, deadline, send);
    let asked = Instant::now();
    let (mut answer, source) = match Box::pin(asking).await {
        AnsweredBy::Notes(content) => (stale_if_error::head_of(&content), SourcePolicy::Never),
        AnsweredBy::Registry(answered) => match *answered {
            Ok(last) => (last.answer, SourcePolicy::Auto),
            Err(error) if error.is_unreachable() || error.is_untrusted() => {
                return Err(ManifestError::Unreachable(error));
            }
            Err(_) => return Err(ManifestError::Unclear),
        },
    };
    let class = classify(answer.status(), answer.headers());
    if class.is_refusal() || class.is_outage() {
        // Only the response to a GET has the registry's words.
        return Err(ManifestError::Refused);
    }
    let is_unnamed =
        answer.status() == StatusCode::OK && !answer.headers().contains_key(content_probe::DIGEST);
    if is_unnamed {
        let hashing = Box::pin(head_by_hashing(registries, origin, &question));
        answer = hashing.await.ok_or(ManifestError::Unclear)?;
    }
    let content = content_probe::granted(&answer, path).ok_or(ManifestError::Unclear)?;
    let (named, length): (Digest, _) = (
        content.digest.parse().map_err(|_| ManifestError::Unclear)?,
        content.length,
    );
    if let Err(blocked) = registries.client.node.hooks().policy().check_digest(&named) {
        return Err(ManifestError::Blocked(blocked));
    }
    let (prefix, repository) = (path.prefix, path.repository);
    url.set_path(&format!("{prefix}/v2/{repository}/manifests/{named}"));
    // The block of another tag covers this digest in its repository.
    if let Err(blocked) = registries.client.node.hooks().policy().check_url(&url) {
        return Err(ManifestError::Blocked(blocked));
    }
    let mut get = GetRequest::new(url);
    (get.headers, get.source) = (for_source(request.headers()), source);
    get.content = Some(path.content(named.clone(), &get.url, request.headers()));
    let bytes = read(registries, get, length, asked.elapsed()).await;
    let bytes =
        bytes.inspect_err(|error| debug!(%named, %error, "the node cannot serve the manifest"));
    let is_right = |bytes: &Bytes| matches!(&named, Digest::Sha256(sum) if digest(&SHA256, bytes).as_ref() == sum);
    let Some(bytes) = bytes.ok().filter(is_right) else {
        if source == SourcePolicy::Never {
            warn!(%named, "the registry is down or busy, and no member has the manifest any more");
        }
        return Err(ManifestError::NodeFailed);
    };
    let is_confirmed = source == SourcePolicy::Auto;
    remember(
        registries,
        origin,
        request,
        path,
        content,
        &bytes,
        is_confirmed,
    )
    .await;
    strip(answer.headers_mut());
    Ok(answer.map(|_| bytes))
}

/// Repeats `question` as a GET for a registry that names no digest. Returns the head that another registry would send.
async fn head_by_hashing(
    registries: &RegistrySession,
    origin: &Origin,
    question: &Request<()>,
) -> Option<Response<Body>> {
    let mut get = copy(question);
    *get.method_mut() = Method::GET;
    let last = redirect::send(&registries.client, origin, get).await.ok()?;
    let mut head = Response::new(body::empty());
    *head.status_mut() = last.answer.status();
    let (content, bytes) = content_probe::manifest_in(last.answer).await?;
    // A page for logins has status 200 too.
    Manifest::parse(&bytes)?.digests().next()?;
    let headers = head.headers_mut();
    set(headers, CONTENT_TYPE, content.media_type);
    set(headers, CONTENT_LENGTH, content.length.to_string());
    set(headers, content_probe::DIGEST, content.digest);
    Some(head)
}

/// Enters the manifest that `request` has got in the catalogue, and notes it for outages if the registry has named it.
pub(crate) async fn remember(
    registries: &Arc<RegistrySession>,
    origin: &Origin,
    request: &Request<()>,
    path: ContentPath<'_>,
    content: ContentDescriptor,
    bytes: &Bytes,
    is_confirmed: bool,
) {
    registries
        .images
        .attribute(origin, path, &content.digest, bytes);
    let catalogue = Catalogue::of(&registries.client.node);
    catalogue
        .saw_manifest(
            origin,
            request,
            &content.digest,
            Some(bytes.clone()),
            is_confirmed,
        )
        .await;
    if is_confirmed {
        if let Some(request) =
            note_recording::by_digest(request, &content.digest).filter(|_| path.is_tag())
        {
            note_recording::saw(registries, origin, &request, Some(content.clone()));
        }
        note_recording::saw(registries, origin, request, Some(content));
    }
}

/// `delay` is the time that the registry has just needed.
async fn read(
    registries: &RegistrySession,
    get: GetRequest,
    length: u64,
    delay: Duration,
) -> Result<Bytes, StreamError> {
    let mut stream = registries.client.download(get.into(), None).await?;
    stream.expect(None, length);
    // The node may have to open a connection first, and giving up would only repeat its request.
    stream.allow_for(2 * delay);
    let mut bytes = Vec::new();
    let (began, hooks) = (Instant::now(), registries.client.node.hooks());
    loop {
        match stream.next().await {
            Ok(Some(chunk)) => bytes.extend_from_slice(&chunk),
            Ok(None) => break,
            Err(StreamError::Stalled(patience)) => {
                let waited = began.elapsed();
                if delay + waited + patience > MAX_WAIT
                    || hooks
                        .allow_back_to_source(None, BackToSourceReason::Stall { waited, patience })
                        .await
                {
                    return Err(StreamError::Stalled(patience));
                }
            }
            Err(error) => return Err(error),
        }
    }
    Ok(bytes.into())
}

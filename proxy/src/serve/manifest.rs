//! Manifest GETs.
//!
//! For each request for a manifest, the proxy sends the registry a HEAD, and also a GET if the response names no digest.
//! The proxy checks the digest and the length before it sends a byte. A manifest does not authorize a client for its layers,
//! because anyone can push a manifest that names other people's layers.

use std::sync::Arc;

use dfnode_content::registry::ContentPath;
use dfnode_content::registry::manifest::{self, ManifestError};
use dfnode_content::registry::timeouts::has_deadline;
use dfnode_content::upstream::body;
use dfnode_http::{Body, FallbackTimeout, copy};
use futures::FutureExt as _;
use hyper::header::RANGE;
use hyper::{Request, Response};
use tokio::select;
use tokio::time::sleep;

use crate::bypass::{Bypass, check_for_content};
use crate::context::ProxyContext;
use crate::error_response;
use crate::origin::Origin;
use crate::serve::relay;

/// Serves a manifest request.
pub(crate) async fn serve(
    shared: &ProxyContext,
    origin: &Origin,
    request: &Request<()>,
    path: ContentPath<'_>,
) -> Result<Response<Body>, Bypass> {
    check_for_content(request.headers())?;
    if request.headers().contains_key(RANGE) {
        return Err(Bypass::Range);
    }
    let (registries, to, asked) = (
        Arc::clone(&shared.registries),
        origin.clone(),
        request.clone(),
    );
    let mut fetching = Box::pin(async move {
        let path = ContentPath::of(asked.uri().path()).ok_or(ManifestError::AmbiguousPath)?;
        manifest::fetch(&registries, &to, &asked, path).await
    });
    // The node needs two answers of a slow registry, for a client that may only have the time for one. A tag must be
    // resolved first, because its digest may be blocked.
    let relaying = async {
        sleep(2 * FallbackTimeout::LATE).await;
        let answer = shared.client.send(origin, copy(request), None).await;
        answer.ok().filter(|answer| answer.status().is_success())
    };
    let fetched = select! {
        biased;
        fetched = &mut fetching => fetched,
        Some(answer) = relaying, if has_deadline(request) && !path.is_tag() => {
            // The cluster still needs the manifest for an outage.
            shared.spawn(fetching.map(drop));
            shared.stats.fallbacks.add(1);
            return Ok(relay::respond(shared, Ok(answer), None));
        }
    };
    match fetched {
        Ok(answer) => {
            shared.stats.blobs.add(1);
            shared.stats.blob_bytes.add(answer.body().len() as u64);
            Ok(answer.map(body::full))
        }
        Err(ManifestError::Unreachable(error)) => Ok(relay::failure(shared, &error)),
        Err(ManifestError::Blocked(blocked)) => Ok(error_response::blocked_image(blocked)),
        Err(ManifestError::AmbiguousPath) => Err(Bypass::OtherTarget),
        Err(ManifestError::Refused) => Err(Bypass::Refused),
        Err(ManifestError::Unclear) => Err(Bypass::Response),
        Err(ManifestError::NodeFailed) => {
            shared.stats.fallbacks.add(1);
            Err(Bypass::NodeFailed)
        }
    }
}

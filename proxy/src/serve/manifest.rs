//! Manifest GETs.

use dfnode_content::registry::ContentPath;
use dfnode_content::registry::manifest::{self, ManifestError};
use dfnode_content::upstream::body;
use dfnode_http::Body;
use hyper::header::RANGE;
use hyper::{Request, Response};

use crate::bypass::{Bypass, check_for_content};
use crate::error_response;
use crate::origin::Origin;
use crate::serve::relay;
use crate::shared::ProxyContext;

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
    match manifest::fetch(&shared.registries, origin, request, path).await {
        Ok(answer) => {
            shared.stats.blobs.add(1);
            shared.stats.blob_bytes.add(answer.body().len() as u64);
            Ok(answer.map(body::full))
        }
        Err(ManifestError::Unreachable(error)) => Ok(relay::failure(shared, &error)),
        Err(ManifestError::Blocked(blocked)) => Ok(error_response::blocked(blocked)),
        Err(ManifestError::AmbiguousPath) => Err(Bypass::OtherTarget),
        Err(ManifestError::Refused) => Err(Bypass::Refused),
        Err(ManifestError::Unclear) => Err(Bypass::Response),
        Err(ManifestError::NodeFailed) => {
            shared.stats.fallbacks.add(1);
            Err(Bypass::NodeFailed)
        }
    }
}

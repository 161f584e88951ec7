//! Blob GETs: the registry authorizes the client, and the node supplies the bytes.

use std::sync::Arc;

use dfnode_node::get::{ContentName, GetRequest};
use dfnode_tracker::Digest;
use hyper::header::{CONTENT_TYPE, ETAG, HeaderMap, HeaderName, HeaderValue};
use hyper::{Request, Response};
use tracing::debug;

use crate::body::Body;
use crate::origin::Origin;
use crate::registry::credential::{Credential, for_source, is_plain};
use crate::serve::authorize::{self, Verdict};
use crate::serve::download::{Whole, open, part, url_of};
use crate::serve::failover::Validator;
use crate::serve::range::RequestedRange;
use crate::serve::relay;
use crate::shared::ProxyContext;
use crate::upstream;

const DIGEST: HeaderName = HeaderName::from_static("docker-content-digest");
const API_VERSION: HeaderName = HeaderName::from_static("docker-distribution-api-version");

/// Serves a blob request.
pub(crate) async fn serve(
    shared: &Arc<ProxyContext>,
    origin: &Origin,
    request: Request<Body>,
    digest: Digest,
) -> Response<Body> {
    let headers = request.headers();
    let wanted = match RequestedRange::of(headers) {
        Some(wanted @ (RequestedRange::All | RequestedRange::From(..))) if is_plain(headers) => {
            wanted
        }
        Some(_) | None => return relay::relay(shared, origin, request).await,
    };
    let Some(url) = url_of(origin, &request) else {
        return relay::relay(shared, origin, request).await;
    };
    let credential = Credential::of(headers, shared.authorizations.hash_key());
    let target = request.uri().path_and_query();
    let target = target.map_or("", |target| target.as_str());
    let key = shared.authorizations.key(credential, origin, target);
    let head = upstream::head(&request);
    let length = match authorize::check(shared, origin, &head, key).await {
        Verdict::Allowed { length } => length,
        Verdict::Denied(answer) => return *answer,
        Verdict::Unclear => return relay::relay(shared, origin, request).await,
    };
    let mut get = GetRequest::new(url.clone());
    get.headers = for_source(head.headers());
    get.content = Some(ContentName::new(digest.clone(), &url));
    let started = match open(shared, get.clone(), wanted).await {
        Ok(started) => started,
        Err(error) => {
            debug!(%digest, %error, "the node cannot serve the blob; relaying the request");
            shared.stats.fallbacks.add(1);
            return relay::relay(shared, origin, request).await;
        }
    };
    if started.length.is_some_and(|found| found != length) {
        debug!(%digest, "the registry authorized a blob of another length; relaying the request");
        shared.authorizations.remove(key);
        shared.stats.fallbacks.add(1);
        return relay::relay(shared, origin, request).await;
    }
    let mut about = HeaderMap::new();
    about.insert(
        CONTENT_TYPE,
        HeaderValue::from_static("application/octet-stream"),
    );
    about.insert(API_VERSION, HeaderValue::from_static("registry/2.0"));
    if let (Ok(name), Ok(tag)) = (
        HeaderValue::from_str(&digest.to_string()),
        HeaderValue::from_str(&format!("\"{digest}\"")),
    ) {
        about.insert(DIGEST, name);
        about.insert(ETAG, tag);
    }
    let whole = Whole {
        length,
        validator: Validator::Digest,
        version: started.stream.version(),
        about,
    };
    match part(shared, origin, head, get, started, wanted, whole).await {
        Some(answer) => answer,
        None => relay::relay(shared, origin, request).await,
    }
}

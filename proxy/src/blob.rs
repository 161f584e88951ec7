//! Blob GETs: the registry authorizes the client, and the node supplies the bytes.

use std::sync::Arc;

use dfnode_node::get::{ByteStream, ContentName, GetError, GetRequest, StreamError};
use dfnode_tracker::{Digest, VersionId};
use hyper::header::{
    ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, ETAG, HeaderMap, HeaderName,
    HeaderValue,
};
use hyper::{Request, Response, StatusCode};
use thiserror::Error;
use tracing::debug;

use crate::authorise::{self, Verdict};
use crate::body::{self, Body};
use crate::credential::{Credential, for_source, is_plain};
use crate::failover::{FailoverBody, Sameness, Source};
use crate::file::url_of;
use crate::origin::Origin;
use crate::proxy::Shared;
use crate::range::Wanted;
use crate::relay;
use crate::upstream;

const DIGEST: HeaderName = HeaderName::from_static("docker-content-digest");
const API_VERSION: HeaderName = HeaderName::from_static("docker-distribution-api-version");

/// Serves a blob request.
pub(crate) async fn serve(
    shared: &Arc<Shared>,
    origin: &Origin,
    request: Request<Body>,
    digest: Digest,
) -> Response<Body> {
    let headers = request.headers();
    let wanted = match Wanted::of(headers) {
        Some(wanted @ (Wanted::All | Wanted::From(..))) if is_plain(headers) => wanted,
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
    let length = match authorise::ask(shared, origin, &head, key).await {
        Verdict::Yes { length } => length,
        Verdict::No(answer) => return *answer,
        Verdict::Unclear => return relay::relay(shared, origin, request).await,
    };
    let mut get = GetRequest::new(url.clone());
    get.headers = for_source(head.headers());
    get.content = Some(ContentName::new(digest.clone(), &url));
    let begun = match open(shared, get.clone(), wanted).await {
        Ok(begun) => begun,
        Err(error) => {
            debug!(%digest, %error, "the node does not have it; passed on");
            shared.stats.fallbacks.add(1);
            return relay::relay(shared, origin, request).await;
        }
    };
    if begun.length.is_some_and(|found| found != length) {
        debug!(%digest, "the registry said yes to something else; passed on");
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
        sameness: Sameness::Digest,
        version: begun.stream.version(),
        about,
    };
    match part(shared, origin, head, get, begun, wanted, whole).await {
        Some(answer) => answer,
        None => relay::relay(shared, origin, request).await,
    }
}

/// Starts a download on the node and waits for its length.
pub(crate) async fn open(
    shared: &Shared,
    get: GetRequest,
    wanted: Wanted,
) -> Result<Begun, Unopened> {
    let range = match wanted {
        Wanted::From(first, last) => Some((first, last)),
        Wanted::All | Wanted::Last(_) => None,
    };
    let mut stream = Box::new(begin(shared, get, range).await?);
    let (length, late) = match stream.started().await {
        Ok(Some(length)) => (Some(length), None),
        Ok(None) => return Err(Unopened::NoLength),
        Err(error) if may_go_on(&error) => (None, Some(error)),
        Err(error) => return Err(error.into()),
    };
    Ok(Begun {
        stream,
        length,
        late,
    })
}

/// Whether the node may recover from this error, so that the upstream need not send the whole response. Otherwise every
/// proxy would fetch its own copy when a task's coordinator dies.
const fn may_go_on(error: &StreamError) -> bool {
    use StreamError::{Get, Stalled};
    matches!(
        error,
        Stalled(_) | Get(GetError::SourceFailed { .. } | GetError::NoSource | GetError::NoSpace)
    )
}

/// Why the node cannot serve a response.
#[derive(Debug, Error)]
pub(crate) enum Unopened {
    #[error("its length is not known")]
    NoLength,
    #[error(transparent)]
    Refused(#[from] GetError),
    #[error(transparent)]
    Failed(#[from] StreamError),
}

/// A started download for an authorized client.
#[derive(Debug)]
pub(crate) struct Begun {
    pub(crate) stream: Box<ByteStream>,
    /// `None` if the node has not started to deliver.
    pub(crate) length: Option<u64>,
    /// The reason why it has not.
    pub(crate) late: Option<StreamError>,
}

/// Starts a download of a resource or range on the node.
pub(crate) async fn begin(
    shared: &Shared,
    mut get: GetRequest,
    range: Option<(u64, Option<u64>)>,
) -> Result<ByteStream, GetError> {
    // The node fetches only the requested range, so prefetching requests everything.
    get.range = range.filter(|_| !shared.prefetch);
    let download = shared.node.get(shared.caller, get).await?;
    let mut stream = ByteStream::new(download, range, shared.patience.node);
    stream.set_lingers(shared.prefetch);
    Ok(stream)
}

/// Metadata of the complete resource.
pub(crate) struct Whole {
    pub(crate) length: u64,
    /// Identifies the same content in upstream responses.
    pub(crate) sameness: Sameness,
    /// The only version that the node may deliver.
    pub(crate) version: Option<VersionId>,
    /// Additional response headers.
    pub(crate) about: HeaderMap,
}

/// Builds the response for the requested range. Returns `None` if the node is not ready and the upstream does not serve
/// a first range that the node could continue.
pub(crate) async fn part(
    shared: &Arc<Shared>,
    origin: &Origin,
    request: Request<()>,
    get: GetRequest,
    begun: Begun,
    wanted: Wanted,
    whole: Whole,
) -> Option<Response<Body>> {
    let Whole {
        length,
        sameness,
        version,
        about,
    } = whole;
    let mut answer = Response::new(body::empty());
    *answer.headers_mut() = about;
    answer
        .headers_mut()
        .insert(ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    let Some((first, end)) = wanted.within(length) else {
        *answer.status_mut() = StatusCode::RANGE_NOT_SATISFIABLE;
        set(
            answer.headers_mut(),
            CONTENT_RANGE,
            format!("bytes */{length}"),
        );
        set(answer.headers_mut(), CONTENT_LENGTH, "0".to_owned());
        return Some(answer);
    };
    if wanted != Wanted::All {
        *answer.status_mut() = StatusCode::PARTIAL_CONTENT;
        let range = format!("bytes {first}-{}/{length}", end.saturating_sub(1));
        set(answer.headers_mut(), CONTENT_RANGE, range);
    }
    set(
        answer.headers_mut(),
        CONTENT_LENGTH,
        (end - first).to_string(),
    );
    let source = Source {
        shared: Arc::clone(shared),
        origin: origin.clone(),
        request,
        get,
        version,
        length,
        sameness,
    };
    let failover = match begun.late {
        None => FailoverBody::new(source, begun.stream, first..end),
        Some(error) => {
            FailoverBody::behind_upstream(source, begun.stream, &error, first..end).await?
        }
    };
    shared.stats.blobs.add(1);
    *answer.body_mut() = failover.into_body();
    Some(answer)
}

fn set(headers: &mut HeaderMap, name: HeaderName, value: String) {
    if let Ok(value) = HeaderValue::try_from(value) {
        headers.insert(name, value);
    }
}

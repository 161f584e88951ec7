//! Builds responses from downloads on the node, for both blobs and files.

use std::sync::Arc;
use std::time::Duration;

use dfnode_content::upstream::{body, set};
use dfnode_http::Body;
use dfnode_node::get::{ByteStream, ContentName, Fetch, GetError, SourcePolicy, StreamError};
use dfnode_node::whole_digest::{Algorithm, Hasher};
use dfnode_tracker::VersionId;
use hyper::header::{ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_RANGE, HeaderMap, HeaderValue};
use hyper::{Request, Response, StatusCode};
use thiserror::Error;
use tokio::time::timeout;

use crate::context::ProxyContext;
use crate::origin::Origin;
use crate::serve::failover::{FailoverBody, RetryRequest, Validator};
use crate::serve::range::RequestedRange;
use crate::user_accounting::ByteOrigins;

/// A head that only the node can supply waits at most so many stall timeouts on a host that is behind.
const MAX_HEAD_STALLS: u32 = 4;

/// Starts a download on the node and waits for its length, where the upstream is no alternative.
pub(crate) async fn open(
    shared: &ProxyContext,
    get: impl Into<Fetch>,
    wanted: RequestedRange,
) -> Result<StartedDownload, OpenError> {
    let stalls = shared.node.hooks().multiplier().min(MAX_HEAD_STALLS);
    let delay = shared.timeouts.node * (stalls - 1);
    open_within(shared, get.into(), wanted, Duration::MAX, delay).await
}

/// Like [`open`], for a client whose length is known. After `patience` the response begins without the node.
///
/// `delay` is the time that the upstream has just needed to answer. The node will need that too, so it is no stall.
pub(crate) async fn open_within(
    shared: &ProxyContext,
    get: Fetch,
    wanted: RequestedRange,
    patience: Duration,
    delay: Duration,
) -> Result<StartedDownload, OpenError> {
    let range = match wanted {
        RequestedRange::From(first, last) => Some((first, last)),
        RequestedRange::All | RequestedRange::Last(_) => None,
    };
    let is_checked = get.content.is_some() && range.is_none_or(|range| range == (0, None));
    let has_upstream = get.source != SourcePolicy::Never;
    let mut stream = Box::new(shared.client.download(get, range).await?);
    stream.allow_for(delay);
    let (length, late) = match timeout(patience, stream.started()).await {
        Err(_) => (None, None),
        Ok(Ok(Some(length))) => (Some(length), None),
        Ok(Ok(None)) => {
            // The body may never end, so it is not prefetched.
            stream.set_lingers(false);
            return Err(OpenError::NoLength);
        }
        Ok(Err(StreamError::Stalled(_))) if !has_upstream && stream.awaits_digest() => (None, None),
        // A relayed response would not be compared with the digest.
        Ok(Err(error)) if is_recoverable(&error) || is_checked && is_wrong_content(&error) => {
            (None, Some(error))
        }
        Ok(Err(error)) => return Err(error.into()),
    };
    Ok(StartedDownload {
        stream,
        length,
        late,
    })
}

/// Whether the node may recover from this error, so that the upstream need not send the whole response. Otherwise every
/// proxy would fetch its own copy when a task's coordinator dies.
const fn is_recoverable(error: &StreamError) -> bool {
    use StreamError::{Get, Stalled};
    matches!(
        error,
        Stalled(_)
            | Get(GetError::SourceFailed { .. }
                | GetError::NoSource
                | GetError::NoSpace
                | GetError::Cancelled)
    )
}

/// Whether the source has sent the node other bytes than the digest names.
const fn is_wrong_content(error: &StreamError) -> bool {
    matches!(
        error,
        StreamError::Get(GetError::DigestMismatch { .. } | GetError::Unproved | GetError::Changed)
    )
}

/// Why the node cannot serve a response.
#[derive(Debug, Error)]
pub(crate) enum OpenError {
    #[error("its length is not known")]
    NoLength,
    #[error(transparent)]
    Refused(#[from] GetError),
    #[error(transparent)]
    Failed(#[from] StreamError),
}

/// A started download for an authorized client.
#[derive(Debug)]
pub(crate) struct StartedDownload {
    pub(crate) stream: Box<ByteStream>,
    /// `None` if the node has not started to deliver.
    pub(crate) length: Option<u64>,
    /// The failure or stall that has kept the node from starting.
    pub(crate) late: Option<StreamError>,
}

/// Metadata of the complete resource.
pub(crate) struct ResourceMetadata {
    pub(crate) length: u64,
    /// Identifies the same content in upstream responses.
    pub(crate) validator: Validator,
    /// The `Last-Modified` of a web server's file, by which another server's copy is recognized.
    pub(crate) date: Option<HeaderValue>,
    /// The only version that the node may deliver.
    pub(crate) version: Option<VersionId>,
    /// Additional response headers.
    pub(crate) about: HeaderMap,
}

/// Builds the response for the requested range. Returns `None` if the node is not ready and the upstream does not serve
/// a first range that the node could continue.
pub(crate) async fn part(
    shared: &Arc<ProxyContext>,
    origin: &Origin,
    request: Request<()>,
    get: impl Into<Fetch>,
    started: StartedDownload,
    wanted: RequestedRange,
    whole: ResourceMetadata,
) -> Option<Response<Body>> {
    let ResourceMetadata {
        length,
        validator,
        date,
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
    if wanted != RequestedRange::All {
        *answer.status_mut() = StatusCode::PARTIAL_CONTENT;
        let range = format!("bytes {first}-{}/{length}", end.saturating_sub(1));
        set(answer.headers_mut(), CONTENT_RANGE, range);
    }
    set(
        answer.headers_mut(),
        CONTENT_LENGTH,
        (end - first).to_string(),
    );
    let (get, origins) = (get.into(), Arc::<ByteOrigins>::default());
    // An empty response has no end to hold back.
    let is_empty = |it: &ContentName| {
        Hasher::new(&[Algorithm::of(&it.digest)])
            .finish()
            .contains(&it.digest)
    };
    if length == 0 && !get.content.iter().all(is_empty) {
        return None;
    }
    answer.extensions_mut().insert(Arc::clone(&origins));
    let source = RetryRequest {
        origins,
        shared: Arc::clone(shared),
        origin: origin.clone(),
        request,
        get,
        version,
        length,
        validator,
        date,
    };
    let failover = match started.late {
        None => FailoverBody::new(source, started.stream, first..end),
        Some(error) => {
            FailoverBody::behind_upstream(source, started.stream, &error, first..end).await?
        }
    };
    shared.stats.blobs.add(1);
    *answer.body_mut() = failover.into_body();
    Some(answer)
}

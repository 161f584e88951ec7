//! Serves the nodes of other clusters that name this one as their parent.
//!
//! [`dfnode_source::parent`] is the other side, and defines the protocol. A child gets what is [exported](export), and
//! what this node can read [without a login](public_sources).

mod export;
mod public_sources;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfnode_base::limits::{Limiter, SLICE_BYTES};
use dfnode_base::metrics::Metric;
use dfnode_gossip::PeerId;
use dfnode_http::{Body, BodyError};
use dfnode_node::get::{ContentName, Fetch};
use dfnode_record::Role;
use dfnode_source::parent::protocol::{FallbackReason, REFUSAL, etag_of};
use dfnode_tracker::{Digest, Selector, TaskId, VersionId};
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use http_body_util::{BodyExt as _, Empty, StreamBody};
use hyper::body::Frame;
use hyper::header::{
    CACHE_CONTROL, CONNECTION, CONTENT_LENGTH, CONTENT_RANGE, ETAG, HeaderMap, RANGE,
};
use hyper::http::request::Parts;
use hyper::http::response::Builder;
use hyper::{Response, StatusCode};
use serde_json::{Value, json};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};
use tracing::debug;
use url::{Url, form_urlencoded};

use self::public_sources::SourceClientCache;
use crate::command_author::Actor;
use crate::entries::job::bytes_of;
use crate::error::Error;
use crate::jobs::Jobs;

const BYTES: Metric = Metric::new("child_bytes", "Bytes sent to nodes of child clusters");
const REFUSALS: Metric = Metric::new(
    "child_refusals",
    "Requests of child clusters that were refused",
);
/// The limit on responses under way. It leaves half of the server's connections to others.
const MAX_TRANSFERS: usize = 512;
/// A request is refused if nothing of its file arrives for this long. A child waits a second longer.
const START_TIMEOUT: Duration = Duration::from_secs(4);

/// What all requests of children share.
pub(crate) struct ChildContext {
    jobs: Arc<Jobs>,
    anonymous: SourceClientCache,
    transfers: Arc<Semaphore>,
    limiter: Limiter,
}

/// The bytes that a child asks for.
#[derive(Debug)]
struct RequestedRange {
    url: Url,
    /// The name of a registry's blob.
    content: Option<ContentName>,
    range: Range<u64>,
    /// Whether the child has found this node's version outdated.
    wants_newest: bool,
}

/// The wanted range of one version, as far as the file reaches.
struct ServedRange {
    version: VersionId,
    length: u64,
    chunks: BoxStream<'static, Result<Bytes, FallbackReason>>,
}

impl ChildContext {
    pub(crate) fn new(jobs: Arc<Jobs>) -> Self {
        Self {
            jobs,
            anonymous: SourceClientCache::default(),
            transfers: Arc::new(Semaphore::new(MAX_TRANSFERS)),
            limiter: Limiter::of(None),
        }
    }

    /// Answers a viewer's request for content.
    pub(crate) async fn respond(
        &self,
        actor: &Actor,
        head: &Parts,
    ) -> Result<Response<Body>, Error> {
        let field = |name| {
            let mut query = form_urlencoded::parse(head.uri.query()?.as_bytes());
            let (_, value) = query.find(|(key, _)| key == name)?;
            Some(value.into_owned())
        };
        let node = field("node").and_then(|id| bytes_of(&id).map(PeerId::from_bytes));
        // Such a node may hold the very lease that this request would wait for.
        let response = if node.is_some_and(|node| self.jobs.members.roster().get(&node).is_some()) {
            Err(FallbackReason::OwnCluster)
        } else if let Some(url) = field("url") {
            let wanted = RequestedRange::parse(&url, field("digest").as_deref(), &head.headers);
            let wanted = wanted.map_err(|what| Error::Invalid(what.to_owned()))?;
            Box::pin(self.transfer(actor, &wanted)).await
        } else {
            // A request without a URL is only a check. Every node of a child cluster sends one but few of them read, so
            // the connection is closed.
            let response = Response::builder().header(CONNECTION, "close");
            Ok(response.status(StatusCode::NO_CONTENT).body(empty()))
        };
        let response = response.unwrap_or_else(|reason| self.refusal(reason).body(empty()));
        response.map_err(|error| Error::Failed(error.to_string()))
    }

    async fn transfer(
        &self,
        actor: &Actor,
        wanted: &RequestedRange,
    ) -> Result<hyper::http::Result<Response<Body>>, FallbackReason> {
        let permit = Arc::clone(&self.transfers).try_acquire_owned();
        let permit = permit.map_err(|_| FallbackReason::Unavailable)?;
        let store = self.jobs.cx.node.hooks().store();
        let store = store.ok_or(FallbackReason::Unavailable)?;
        let stored_bytes = || store.readable_bytes(wanted.task());
        let (deadline, before) = (Instant::now() + START_TIMEOUT, stored_bytes());
        let supply = timeout_at(deadline, Box::pin(self.open(actor, wanted))).await;
        let mut supply = supply.map_err(|_| FallbackReason::Unavailable)??;
        let Range { start, end } = wanted.within(supply.length)?;
        let first = match timeout_at(deadline, supply.chunks.try_next()).await {
            Ok(first) => first?,
            // A node reads one extent at a time, so another child's range may come first.
            Err(_) if stored_bytes() > before => None,
            Err(_) => return Err(FallbackReason::Unavailable),
        };
        let chunks = stream::iter(first.map(Ok)).chain(supply.chunks);
        let range = format!("bytes {start}-{}/{}", end - 1, supply.length);
        Ok(Response::builder()
            .status(StatusCode::PARTIAL_CONTENT)
            .header(ETAG, etag_of(supply.version))
            .header(CONTENT_RANGE, range)
            .header(CONTENT_LENGTH, end - start)
            .header(CACHE_CONTROL, "no-store")
            .body(self.body(chunks.boxed(), permit)))
    }

    async fn open(
        &self,
        actor: &Actor,
        wanted: &RequestedRange,
    ) -> Result<ServedRange, FallbackReason> {
        let jobs = &self.jobs;
        let policy = jobs.cx.node.hooks().policy();
        let is_blocked = policy.check_request(&wanted.fetch()).is_err();
        if is_blocked {
            return Err(FallbackReason::Unavailable);
        }
        if let Some(file) = export::find(jobs, wanted) {
            return export::open(jobs, file, wanted).await;
        }
        // Two clusters that name each other would wait for each other's leases.
        if jobs.cx.config.borrow().has_parent {
            return Err(FallbackReason::HasParent);
        }
        self.anonymous.open(&jobs.cx, actor.caller(), wanted).await
    }

    /// Sends `chunks` within the limit for children.
    fn body(
        &self,
        chunks: BoxStream<'static, Result<Bytes, FallbackReason>>,
        permit: OwnedSemaphorePermit,
    ) -> Body {
        let (cx, limiter) = (Arc::clone(&self.jobs.cx), self.limiter.clone());
        let state = (chunks, Bytes::new(), cx, limiter, permit);
        let frames = stream::try_unfold(state, |mut state| async move {
            let (chunks, rest, cx, limiter, _) = &mut state;
            if rest.is_empty() {
                let next = chunks.try_next().await;
                let Some(next) = next.map_err(|reason| BodyError::from(reason.name()))? else {
                    return Ok(None);
                };
                *rest = next;
            }
            let limit = cx.config.borrow().child_limit;
            limiter.set(limit);
            let slice = rest.split_to(limit.map_or(rest.len(), |_| rest.len().min(SLICE_BYTES)));
            limiter.take(slice.len() as u64).await;
            cx.node.metrics().add(BYTES, &[], slice.len() as u64);
            Ok::<_, BodyError>(Some((Frame::data(slice), state)))
        });
        StreamBody::new(frames).boxed_unsync()
    }

    fn refusal(&self, reason: FallbackReason) -> Builder {
        debug!(reason = reason.name(), "refused a child's request");
        let metrics = self.jobs.cx.node.metrics();
        metrics.add(REFUSALS, &[("reason", reason.name())], 1);
        let response = Response::builder().status(StatusCode::CONFLICT);
        response.header(REFUSAL, reason.name())
    }
}

impl RequestedRange {
    fn parse(url: &str, digest: Option<&str>, headers: &HeaderMap) -> Result<Self, &'static str> {
        let url: Url = url.parse().map_err(|_| "`url` is invalid")?;
        let digest = digest.map(str::parse::<Digest>).transpose();
        let digest = digest.map_err(|_| "`digest` is invalid")?;
        let range = headers.get(RANGE).and_then(|value| {
            let (first, last) = value
                .to_str()
                .ok()?
                .strip_prefix("bytes=")?
                .split_once('-')?;
            Some(first.parse().ok()?..last.parse::<u64>().ok()?.checked_add(1)?)
        });
        let range = range.filter(|range| !range.is_empty());
        let wanted = Self {
            content: digest.map(|digest| ContentName::new(digest, &url)),
            url,
            range: range.ok_or("send `Range: bytes=FIRST-LAST`")?,
            wants_newest: headers
                .get(CACHE_CONTROL)
                .is_some_and(|it| it == "no-cache"),
        };
        let fetch = wanted.fetch();
        if !fetch.may_cross() || fetch.has_credentials() {
            return Err(
                "`url` must be http or https without login or signature, and with `digest` that of the blob",
            );
        }
        Ok(wanted)
    }

    /// The request for the whole file, without any login.
    fn fetch(&self) -> Fetch {
        let mut fetch = Fetch::new(self.url.clone());
        fetch.content.clone_from(&self.content);
        fetch
    }

    fn task(&self) -> TaskId {
        let selector = Selector {
            url: &self.url,
            filter: &[],
            tag: "",
            headers: &[],
            credential: None,
        };
        self.content.as_ref().map_or_else(
            || TaskId::of_url(&selector),
            |content| TaskId::of_digest(&content.digest),
        )
    }

    /// Whether `task` has the wanted file: its usual task, or for a blob that of its registry alone.
    fn is_in(&self, task: TaskId) -> bool {
        task == self.task() || self.content.iter().any(|it| it.own_task() == task)
    }

    /// The wanted bytes of a file of this length, if it has any of them.
    fn within(&self, length: u64) -> Result<Range<u64>, FallbackReason> {
        let range = Some(self.range.start..self.range.end.min(length));
        range
            .filter(|it| !it.is_empty())
            .ok_or(FallbackReason::Unavailable)
    }

    /// The name that the child knows for the bytes which this node has as `version`.
    ///
    /// This cluster may have read a blob from another registry. It has then matched its digest.
    fn version_of(&self, version: VersionId) -> VersionId {
        self.content.as_ref().map_or(version, ContentName::version)
    }
}

fn empty() -> Body {
    Empty::new().map_err(|never| match never {}).boxed_unsync()
}

/// The route's path, and its operation in `OpenAPI`.
pub(crate) fn describe() -> Value {
    let parameter = |name, place, what| json!({"name": name, "in": place, "description": what, "schema": {"type": "string"}});
    json!({
        "operationId": "content",
        "summary": "Sends a range of a file to a node of a child cluster.",
        "description": format!("Needs the role {}.", Role::Viewer),
        "parameters": [
            parameter("url", "query", "The file's URL, without login or signature."),
            parameter("digest", "query", "The digest, if the URL is that of a registry's blob."),
            parameter("node", "query", "The id of the asking node."),
            parameter("Range", "header", "`bytes=FIRST-LAST`; required with `url`."),
            parameter("Cache-Control", "header", "`no-cache` has the source validate the version."),
        ],
        "responses": {
            "204": {"description": "Without `url`: the token is accepted."},
            "206": {"description": "The bytes. `ETag` holds the id of their version.", "content": {"application/octet-stream": {}}},
            "409": {"description": "Refused; the header `Dfnode-Refusal` names the reason."},
        },
    })
}

/// Reads the lines of a URL, a range and a digest as a child's request. Returns the URL and range if it is taken.
#[cfg(any(fuzzing, test))]
pub(crate) fn read_request(text: &str) -> Option<(Url, Range<u64>)> {
    let mut lines = text.lines();
    let (url, range) = (lines.next()?, lines.next()?.parse().ok()?);
    let wanted =
        RequestedRange::parse(url, lines.next(), &HeaderMap::from_iter([(RANGE, range)])).ok()?;
    Some((wanted.url, wanted.range))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_requests_are_taken() {
        let parse = |url: &str, digest: Option<&str>, range: &str| {
            let headers = HeaderMap::from_iter([(RANGE, range.parse().unwrap())]);
            RequestedRange::parse(url, digest, &headers).map(|wanted| wanted.range)
        };
        let [digest, other] = ["a", "b"].map(|digit| format!("sha256:{}", digit.repeat(64)));
        let blob = format!("https://h/v2/a/blobs/{digest}");
        assert_eq!(parse("http://h/f?a=1", None, "bytes=1-5"), Ok(1..6));
        assert_eq!(parse(&blob, Some(&digest), "bytes=0-0"), Ok(0..1));
        assert!(parse(&blob, Some(&other), "bytes=0-0").is_err());
        for url in [
            "http://me:dummy@h/f",
            "http://h/f?X-Amz-Signature=a",
            "s3://bucket/f",
            "file:///f",
            "f",
        ] {
            assert!(parse(url, None, "bytes=0-0").is_err(), "{url}");
        }
        for range in ["bytes=5-4", "bytes=5-", "bytes=0-18446744073709551615"] {
            assert!(parse("http://h/f", None, range).is_err(), "{range}");
        }
    }
}

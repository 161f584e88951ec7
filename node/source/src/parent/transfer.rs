//! The requests to a parent, and the delivery of its bytes.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dfnode_base::metrics::Metric;
use dfnode_tracker::{Digest, Meta};
use hyper::header::{AUTHORIZATION, CACHE_CONTROL, ETAG, HeaderMap, HeaderValue};
use hyper::{Method, StatusCode};
use tokio::time::{Instant, timeout};
use url::Url;

use super::protocol::{FallbackReason, REFUSAL, ROUTE, etag_of};
use super::{Failure, Parent, Parents};
use crate::held::{Held, held};
use crate::http::range_header;
use crate::response::body::{ReadError, Sink};
use crate::response::head::text;
use crate::response::{Response, next_chunk};

const BYTES: Metric = Metric::new(
    "parent_bytes",
    "Bytes of source reads that a parent supplied",
);
/// The timeout for a response head. A parent that waits for its source refuses before that.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// After this silence the rest is requested again. The response shows whether the parent still reads the file, in which
/// case other ranges may come first.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(3);
/// The longest wait for a byte from such a parent.
const MAX_SILENCE: Duration = Duration::from_mins(2);

/// The version that the source has just named to a read's caller.
#[derive(Clone, Copy)]
pub(crate) struct WantedVersion<'a> {
    pub(crate) url: &'a Url,
    /// The digest, if the content is named by it.
    pub(crate) digest: Option<&'a Digest>,
    pub(crate) meta: &'a Meta,
    /// Counts the bytes that the parents supply.
    pub(crate) count: Option<&'a AtomicU64>,
}

/// Why a transfer ended early.
enum TransferError {
    Parent(Failure),
    Read(ReadError),
}

impl From<Failure> for TransferError {
    fn from(failure: Failure) -> Self {
        Self::Parent(failure)
    }
}

impl Parents {
    /// Sends as much of `range` to `sink` as the parents deliver, and advances its start.
    pub(crate) async fn deliver(
        &self,
        wanted: WantedVersion<'_>,
        range: &mut Range<u64>,
        sink: &Sink,
    ) -> Result<(), ReadError> {
        let mut waits_since = Instant::now();
        for parent in self.nodes.iter().filter(|it| it.failure().is_none()) {
            let transfer = self.transfer(parent, wanted, range, sink, &mut waits_since);
            let failure = match transfer.await {
                Ok(()) => return Ok(()),
                Err(TransferError::Read(error)) => return Err(error),
                Err(TransferError::Parent(failure)) => failure,
            };
            if !failure.reason.is_about_the_parent() {
                self.avoid(wanted.url, failure.reason);
                return Ok(());
            }
            parent.set_failure(Some(failure));
            // If the link is down, the next parent would take as long.
            if waits_since.elapsed() >= RESPONSE_TIMEOUT {
                break;
            }
        }
        self.count(self.why_all_fail().unwrap_or(FallbackReason::Away));
        Ok(())
    }

    /// Sends `range` from one parent to `sink`. Sets `waits_since` after each delivery.
    async fn transfer(
        &self,
        parent: &Parent,
        wanted: WantedVersion<'_>,
        range: &mut Range<u64>,
        sink: &Sink,
        waits_since: &mut Instant,
    ) -> Result<(), TransferError> {
        let mut response = self.open(parent, wanted, range).await?;
        let mut opened_at = range.start;
        while !range.is_empty() {
            match timeout(SILENCE_TIMEOUT, next_chunk(&mut response)).await {
                Ok(Ok(Some(bytes))) if bytes.len() as u64 <= range.end - range.start => {
                    range.start += bytes.len() as u64;
                    self.metrics.add(BYTES, &[], bytes.len() as u64);
                    if let Some(count) = wanted.count {
                        count.fetch_add(bytes.len() as u64, Ordering::Relaxed);
                    }
                    sink.deliver(bytes).await.map_err(TransferError::Read)?;
                    // Until the receiver has room, the next chunk stays in the socket.
                    drop(sink.events.reserve().await);
                    *waits_since = Instant::now();
                    continue;
                }
                Ok(_) if range.start == opened_at => {
                    return Err(away("broke off a response").into());
                }
                Err(_) if waits_since.elapsed() >= MAX_SILENCE => {
                    return Err(refusal(FallbackReason::Unavailable).into());
                }
                Ok(_) | Err(_) => {}
            }
            // A silent response stays open meanwhile, so that the parent does not stop reading.
            (response, opened_at) = (self.open(parent, wanted, range).await?, range.start);
        }
        Ok(())
    }

    /// Returns a response with exactly `range` of the wanted version.
    ///
    /// The request does not name the version, which may stem from a private response.
    async fn open(
        &self,
        parent: &Parent,
        wanted: WantedVersion<'_>,
        range: &Range<u64>,
    ) -> Result<Response, Failure> {
        let mut named = wanted.url.clone();
        named.set_fragment(None);
        // These fail only for URLs that cannot have user info.
        let _ = (named.set_username(""), named.set_password(None));
        let mut query = vec![("url", named.into())];
        query.extend(wanted.digest.map(|digest| ("digest", digest.to_string())));
        let expected = Held::Part {
            first: range.start,
            last: range.end - 1,
            total: wanted.meta.layout.length(),
        };
        let (etag, mut headers) = (etag_of(wanted.meta.version), range_header(range));
        for _ in 0..2 {
            let response = self.send(parent, &query, headers.clone()).await?;
            let (status, told) = (response.status(), response.headers());
            if text(told, ETAG) == Some(&etag) && held(status, told) == expected {
                return Ok(response);
            }
            // The parent may have cached the previous version.
            headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
        }
        Err(refusal(FallbackReason::Version))
    }

    /// Checks that a parent responds and accepts this node.
    pub(super) async fn check(&self, parent: &Parent) -> Result<(), Failure> {
        match self.send(parent, &[], HeaderMap::new()).await {
            Err(failure) if failure.reason.is_about_the_parent() => Err(failure),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Sends one request, and follows no redirect.
    async fn send(
        &self,
        parent: &Parent,
        query: &[(&str, String)],
        mut headers: HeaderMap,
    ) -> Result<Response, Failure> {
        let mut url = parent.url.0.clone();
        url.set_path(ROUTE);
        url.query_pairs_mut()
            .append_pair("node", &hex::encode(self.me.as_bytes()))
            .extend_pairs(query);
        headers.insert(AUTHORIZATION, self.authorization());
        let sent = self.client.send(Method::GET, &url, &headers, None);
        let seconds = RESPONSE_TIMEOUT.as_secs();
        let response = timeout(RESPONSE_TIMEOUT, sent)
            .await
            .map_err(|_| away(format!("did not respond within {seconds} s")))?
            .map_err(|failure| away(format!("cannot be reached ({failure})")))?;
        if let Some(name) = response.headers().get(REFUSAL) {
            return Err(refusal(FallbackReason::of_refusal(name.as_bytes())));
        }
        match response.status() {
            StatusCode::NO_CONTENT | StatusCode::PARTIAL_CONTENT => Ok(response),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Err(refusal(FallbackReason::Token)),
            StatusCode::NOT_FOUND => Err(away("is not a dfnode, or is too old to be a parent")),
            status => Err(away(format!("responds with status {}", status.as_u16()))),
        }
    }
}

fn away(what: impl Into<String>) -> Failure {
    Failure {
        reason: FallbackReason::Away,
        what: what.into(),
    }
}

fn refusal(reason: FallbackReason) -> Failure {
    let what = if reason == FallbackReason::Token {
        "refuses this node's token"
    } else if reason == FallbackReason::OwnCluster {
        "is a member of this cluster"
    } else {
        "refuses the file"
    };
    let what = what.to_owned();
    Failure { reason, what }
}

//! A response body that streams from the node and fails over to the upstream.
//!
//! A failed node is retried after 2, 4, … 60 s, and a stalled or late one after 4 MiB, doubling. That needs a blob or a
//! strong `ETag`. A node that has still not started by then has failed. A signed or long range has not stalled while
//! others of its file advance, for up to 36 s.

mod digest_holdback;
mod node_retry;
mod other_copy;
mod same_content;
mod stall;
mod upstream;

use std::fmt::Display;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfnode_http::{Body, BodyError, FallbackTimeout};
use dfnode_node::get::{ByteStream, Fetch, GetError, SourcePolicy, StreamError};
use dfnode_node::store::{ClientWriteGuard, WORTH_BYTES};
use dfnode_tracker::{MAX_SMALL_FILE_BYTES, VersionId};
use futures::stream;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::Request;
use hyper::body::Frame;
use hyper::header::HeaderValue;
use tokio::select;
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

pub(super) use self::digest_holdback::DigestCheck;
use self::node_retry::NodeRetryCondition;
use self::other_copy::ReplacementResponse;
pub(crate) use self::same_content::Validator;
use self::stall::{KEEP_ALIVE_BYTES, Stall, is_one_of_many};
use self::upstream::{ContentChanged, DirectRead};
use crate::context::ProxyContext;
use crate::origin::Origin;
use crate::user_accounting::ByteOrigins;

/// How long an upstream may send nothing before the request is retried.
const UPSTREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Bytes read from the upstream before a stalled node is tried again; doubles each time. This keeps a stalled cluster
/// from fetching one copy per host.
const INITIAL_FAILOVER_BYTES: u64 = 4 * 1024 * 1024;

/// Streams one response body in order.
pub(crate) struct FailoverBody {
    source: RetryRequest,
    /// The node's stream, until it fails.
    node: Option<Box<ByteStream>>,
    /// A retried download that has not made progress yet.
    trial: Option<Box<ByteStream>>,
    /// Number of bytes that the node delivered.
    node_bytes: u64,
    /// Number of bytes of a whole file that the client was given.
    sent_bytes: u64,
    upstream: Option<DirectRead>,
    /// The last resort, which replaces both the node and `upstream`.
    twin: Option<Box<ReplacementResponse>>,
    /// The number and the hash of the bytes that the node had delivered when it last failed.
    delivered: Option<(u64, blake3::Hash)>,
    at: u64,
    end: u64,
    /// Bytes to read from the upstream at the node's next stall.
    failover_bytes: u64,
    /// Whether the upstream is known to have another version.
    has_changed: bool,
    /// See [`is_one_of_many`].
    is_one_of_many: bool,
    /// Node stalls since the last byte that led to no failover.
    stalls: u32,
    /// Present from the node's stall until its next bytes.
    stall: Option<Stall>,
    retry: NodeRetryCondition,
    /// Present if the response is the whole file.
    whole: Option<Box<DigestCheck>>,
    handover: ClientWriteGuard,
}

/// The data needed to request the content again, from the upstream or the node.
pub(crate) struct RetryRequest {
    pub(crate) shared: Arc<ProxyContext>,
    pub(crate) origin: Origin,
    /// The client's request, for requests on its behalf.
    pub(crate) request: Request<()>,
    /// The request to the node.
    pub(crate) get: Fetch,
    /// The only version that the node may deliver.
    pub(crate) version: Option<VersionId>,
    /// The resource's length.
    pub(crate) length: u64,
    pub(crate) validator: Validator,
    /// The `Last-Modified` of a file that may have a [`ReplacementResponse`].
    pub(crate) date: Option<HeaderValue>,
    pub(crate) origins: Arc<ByteOrigins>,
}

impl Drop for FailoverBody {
    fn drop(&mut self) {
        if self.whole.as_deref().is_some_and(DigestCheck::is_in_doubt) {
            self.forbid_resumption();
        }
    }
}

impl FailoverBody {
    pub(crate) fn new(source: RetryRequest, mut node: Box<ByteStream>, range: Range<u64>) -> Self {
        node.expect(source.version, source.length);
        if matches!(source.validator, Validator::Unknown | Validator::Digest) {
            node.follow_equal_versions();
        }
        let named = source.get.content.as_ref().map(|it| it.digest.clone());
        let store = source.shared.node.hooks().store();
        let mut handover = store.map_or_default(|it| it.handover());
        handover.read_from(node.task());
        Self {
            handover,
            whole: (range == (0..source.length))
                .then(|| Box::new(DigestCheck::new(named, source.length))),
            is_one_of_many: is_one_of_many(&source.request, &range),
            source,
            node: Some(node),
            upstream: None,
            twin: None,
            delivered: None,
            at: range.start,
            end: range.end,
            failover_bytes: INITIAL_FAILOVER_BYTES,
            has_changed: false,
            stalls: 0,
            stall: None,
            trial: None,
            node_bytes: 0,
            sent_bytes: 0,
            retry: NodeRetryCondition::Never,
        }
    }

    /// Starts with the upstream because the node is not ready, unless that is only behind. Returns `None` if the upstream
    /// does not serve the range; the request should then be relayed.
    pub(crate) async fn behind_upstream(
        source: RetryRequest,
        node: Box<ByteStream>,
        error: &StreamError,
        range: Range<u64>,
    ) -> Option<Self> {
        let mut failover = Self::new(source, node, range);
        if failover.at >= failover.end {
            return None;
        }
        if let StreamError::Stalled(patience) = error
            && failover.begins_without_bytes(*patience).await
        {
            return Some(failover);
        }
        failover.fail_over(error).ok()?;
        // The node may still supply content that has a digest, so a slow upstream does not hold up the head.
        let has_node = failover.node.is_some() && failover.source.validator == Validator::Digest;
        let patience = if has_node {
            FallbackTimeout::LATE
        } else {
            Duration::MAX
        };
        let upstream = failover.upstream.as_mut()?;
        match timeout(patience, upstream.request(&failover.source)).await {
            Ok(answered) => answered.ok()?,
            Err(_) => return Some(failover),
        }
        // An upstream without range support must send the whole response, which is relayed unless it can be checked.
        let is_checked = failover
            .whole
            .as_deref()
            .is_some_and(DigestCheck::has_digest);
        (upstream.sends_range() || upstream.sends_whole() && is_checked).then_some(failover)
    }

    pub(crate) fn into_body(self) -> Body {
        let frames = stream::try_unfold(self, |mut failover| async move {
            Ok::<_, BodyError>(
                failover
                    .next()
                    .await?
                    .map(|bytes| (Frame::data(bytes), failover)),
            )
        });
        StreamBody::new(frames).boxed_unsync()
    }

    async fn next(&mut self) -> Result<Option<Bytes>, BodyError> {
        loop {
            if let Some(whole) = &mut self.whole {
                match whole.release().await {
                    Ok(Some(bytes)) => {
                        self.sent_bytes += bytes.len() as u64;
                        return Ok(Some(bytes));
                    }
                    Ok(None) => {}
                    Err(error) => self.read_end_again().ok_or_else(|| self.abort(&error))?,
                }
            }
            match (self.next_chunk().await?, &mut self.whole) {
                (Some(bytes), Some(whole)) => {
                    whole.hold(bytes, self.at >= self.end, &mut self.node);
                }
                (bytes, _) => return Ok(bytes),
            }
        }
    }

    /// Once the node has failed, the rest of a small file is one chunk, so that none of it is sent before the check.
    async fn next_chunk(&mut self) -> Result<Option<Bytes>, BodyError> {
        let first = self.next_unchecked().await?;
        let is_checked = self.whole.as_deref().is_some_and(DigestCheck::has_digest);
        if !is_checked || self.node.is_some() || self.end > MAX_SMALL_FILE_BYTES {
            return Ok(first);
        }
        let Some(mut rest) = first.map(Vec::from) else {
            return Ok(None);
        };
        while let Some(bytes) = self.next_unchecked().await? {
            rest.extend_from_slice(&bytes);
        }
        Ok(Some(rest.into()))
    }

    /// Asks the upstream for the held end of a file that has not matched, unless that cannot help.
    fn read_end_again(&mut self) -> Option<()> {
        let has_upstream = self.source.get.source != SourcePolicy::Never;
        self.at -= self.whole.as_mut().filter(|_| has_upstream)?.take_back()?;
        self.source.shared.stats.fallbacks.add(1);
        self.upstream = Some(DirectRead::new(self.at..self.end, self.end));
        Some(())
    }

    /// Keeps the client from completing a wrong beginning. That also hits other clients, who cannot be told from it, so
    /// it is left out if the client has nothing to complete.
    fn forbid_resumption(&self) {
        let has_nothing = self.whole.is_some() && self.sent_bytes == 0;
        if !has_nothing && let Some(content) = &self.source.get.content {
            self.source.shared.spoilt.insert(content.version(), ());
        }
    }

    /// Ends a response whose client must not keep what it has got.
    fn abort(&self, error: &impl Display) -> BodyError {
        warn!(host = %self.source.origin.authority, at = self.at, %error, "aborting a response: the bytes already sent are corrupt or outdated");
        self.forbid_resumption();
        error.to_string().into()
    }

    async fn next_unchecked(&mut self) -> Result<Option<Bytes>, BodyError> {
        while self.at < self.end {
            let bytes = if self.twin.is_some() {
                self.next_of_twin().await?
            } else if self.upstream.is_some() {
                self.next_of_upstream().await?
            } else {
                self.next_of_node().await?
            };
            let task = self.node.as_ref().and_then(|node| node.task());
            self.handover.read_from(task);
            let Some(bytes) = bytes else { continue };
            self.handover.make_way(bytes.len() as u64).await;
            self.at += bytes.len() as u64;
            self.stalls = 0;
            if let Some(node) = self.node.as_mut().filter(|_| self.at >= self.end) {
                // The node still fetches a tail that came from the upstream, and verifies the file. Skip here, because
                // the consumer knows the length and may not poll again.
                node.skip_to(self.end);
            }
            return Ok(Some(bytes));
        }
        Ok(None)
    }

    /// Handles a read from the node. Returns `None` if the bytes must be requested again.
    fn handle_node_read(
        &mut self,
        read: Result<Option<Bytes>, StreamError>,
    ) -> Result<Option<Bytes>, BodyError> {
        match read {
            Ok(Some(bytes)) => {
                self.source.shared.stats.blob_bytes.add(bytes.len() as u64);
                if let Some(node) = &self.node {
                    let origins = &self.source.origins;
                    origins.note_room(node.progress(), node.lacks_space());
                    origins.note(node.progress(), node.parent_bytes());
                    if let Some(whole) = &mut self.whole
                        && node.is_piped()
                    {
                        whole.leave(node);
                    }
                    if let Some(task) = node.task().filter(|_| self.is_one_of_many) {
                        self.source.shared.advancing.insert(task, ());
                    }
                }
                self.stall = None;
                self.node_bytes += bytes.len() as u64;
                Ok(Some(bytes))
            }
            Ok(None) => Err("the node's file is shorter than it was".into()),
            Err(error) => self.fail_over(&error).map(|()| None),
        }
    }

    /// Whether the node's `error` shows that the response cannot end right.
    fn is_invalidated_by(&self, error: &StreamError) -> bool {
        let is_unused = self.node_bytes == 0;
        let is_harmless = if self.whole.as_deref().is_some_and(DigestCheck::has_digest) {
            // The digest settles any doubt about the delivered bytes.
            is_unused || matches!(error, StreamError::Untrue)
        } else {
            is_unused && matches!(error, StreamError::Changed)
        };
        self.source.validator.is_invalidated_by(error) && !is_harmless
    }

    /// Fails over to the upstream at the current offset. A node that only stalled is tried again later.
    fn fail_over(&mut self, error: &StreamError) -> Result<(), BodyError> {
        let at = self.at;
        self.delivered = self.node.as_ref().map(|node| node.delivered());
        if self.is_invalidated_by(error) {
            let is_corrupt = matches!(error, StreamError::Get(_));
            if !is_corrupt && self.turn_to_twin() {
                return Ok(());
            }
            return Err(self.abort(error));
        }
        if matches!(error, StreamError::Stalled(_)) && self.awaits_digest() {
            self.keep_alive(KEEP_ALIVE_BYTES);
            return Ok(());
        }
        self.leave_node();
        let node = self.node.as_ref();
        // Treat a node that has not started after the first upstream range as failed. Every further range takes another
        // request, and the upstream's response may change in between.
        let never_begins = node.is_some_and(|node| node.task().is_none());
        let is_stalled = matches!(error, StreamError::Stalled(_))
            && !(never_begins && self.failover_bytes > INITIAL_FAILOVER_BYTES);
        if self.has_changed {
            if is_stalled || self.turn_to_twin() {
                return Ok(());
            }
            warn!(host = %self.source.origin.authority, at, %error, "aborting a response: the upstream has another version");
            return Err("only the node has this version, and it cannot continue".into());
        }
        info!(host = %self.source.origin.authority, at, %error, "the upstream itself goes on with the response");
        self.source.shared.stats.fallbacks.add(1);
        let lacks_space = matches!(error, StreamError::Get(GetError::NoSpace));
        self.source.origins.set_lacks_space(lacks_space);
        let mut until = self.end;
        if is_stalled {
            until = until.min(at.saturating_add(self.failover_bytes));
            self.failover_bytes = self.failover_bytes.saturating_mul(2);
        } else {
            let task = self.node.take().and_then(|node| node.task());
            self.retry = self.next_retry(error, task);
        }
        let upstream = self.upstream.insert(DirectRead::new(at..until, self.end));
        if self.source.validator == Validator::Digest
            && matches!(
                error,
                StreamError::Get(GetError::SourceRefused { status: 401 })
            )
        {
            upstream.note_refusal(&self.source);
        }
        Ok(())
    }

    /// Prepares the check of a whole file for bytes from the upstream.
    fn leave_node(&mut self) {
        if let Some((whole, node)) = self.whole.as_mut().zip(self.node.as_ref()) {
            whole.leave(node);
        }
    }

    fn return_to_node(&mut self) {
        self.upstream = None;
        if let Some(node) = &mut self.node {
            node.skip_to(self.at);
        }
    }

    /// Reads the next bytes during failover; `None` means call again. A stalled node races the upstream, which may be
    /// slower to respond.
    async fn next_of_upstream(&mut self) -> Result<Option<Bytes>, BodyError> {
        self.try_node_again().await?;
        let Some(upstream) = &mut self.upstream else {
            return Ok(None);
        };
        if upstream.is_done() {
            self.return_to_node();
            return Ok(None);
        }
        if upstream.is_given_up() {
            // A retried download has the same expired token, so waiting for it would keep the client from logging in.
            if !upstream.is_refused() {
                self.node = self.node.take().or_else(|| self.trial.take());
            }
            // A node that has not failed may still go on, and has its own limits.
            if self.node.is_none() {
                return Err("failover to the upstream failed".into());
            }
            self.return_to_node();
            return Ok(None);
        }
        let stall_timeout = if upstream.sends_whole() {
            UPSTREAM_IDLE_TIMEOUT
        } else {
            self.source.shared.timeouts.node
        };
        let read = match &mut self.node {
            Some(node) if !upstream.has_delivered() => {
                node.skip_to(self.at);
                select! {
                    biased;
                    read = upstream.next(&self.source, UPSTREAM_IDLE_TIMEOUT) => read,
                    read = next_ignoring_stalls(node) => {
                        self.return_to_node();
                        return self.handle_node_read(read);
                    }
                }
            }
            // If the upstream goes silent, the node races it again.
            Some(_) => upstream.next(&self.source, stall_timeout).await,
            // Time out early enough for a retried node to take over.
            None => {
                let silence = match &self.retry {
                    _ if self.trial.is_some() => stall_timeout,
                    NodeRetryCondition::Later { at, .. } if self.end - self.at >= WORTH_BYTES => {
                        stall_timeout
                            .max(at.saturating_duration_since(Instant::now()))
                            .min(UPSTREAM_IDLE_TIMEOUT)
                    }
                    NodeRetryCondition::Later { .. }
                    | NodeRetryCondition::FreeSpace(_)
                    | NodeRetryCondition::Never => UPSTREAM_IDLE_TIMEOUT,
                };
                upstream.next(&self.source, silence).await
            }
        };
        if let Ok(Some(bytes)) = &read {
            self.count_direct(bytes.len() as u64);
        }
        read.or_else(|ContentChanged| self.stay_with_node().map(|()| None))
    }

    /// Counts bytes that the client gets from the upstream.
    fn count_direct(&self, bytes: u64) {
        self.source.shared.stats.fallback_bytes.add(bytes);
        self.source.origins.note_direct(bytes);
        let hooks = self.source.shared.node.hooks();
        hooks.count_from_source(bytes);
        // A download that goes on counts these bytes as delivered when it gets them.
        if self.node.is_none() && self.trial.is_none() {
            hooks.journal().count_delivered(bytes);
        }
    }

    /// Switches to the node permanently, because the upstream has another version.
    fn stay_with_node(&mut self) -> Result<(), BodyError> {
        info!(host = %self.source.origin.authority, at = self.at, "the upstream has another version, or sends no validator");
        self.node = self.node.take().or_else(|| self.trial.take());
        if self.node.is_none() && !self.turn_to_twin() {
            return Err("the upstream has another version by now".into());
        }
        self.has_changed = true;
        self.return_to_node();
        Ok(())
    }
}

/// Waits for the node's next bytes, ignoring stalls.
async fn next_ignoring_stalls(node: &mut ByteStream) -> Result<Option<Bytes>, StreamError> {
    loop {
        match node.next().await {
            Err(StreamError::Stalled(_)) => {}
            read => return read,
        }
    }
}

//! A response body that streams from the node and fails over to the upstream.

mod sameness;
mod upstream;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfnode_node::get::{ByteStream, GetError, GetRequest, StreamError};
use dfnode_node::store::{RoomWatch, WORTH_BYTES};
use dfnode_tracker::{TaskId, VersionId};
use futures::stream;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::Request;
use hyper::body::Frame;
use tokio::select;
use tokio::time::Instant;
use tracing::{info, warn};

pub(crate) use self::sameness::Sameness;
use self::upstream::{HasChanged, Upstream};
use crate::body::{Body, BodyError};
use crate::origin::Origin;
use crate::shared::Shared;

/// How long an upstream may send nothing before the request is retried.
const SILENCE: Duration = Duration::from_secs(30);
/// Bytes read from the upstream before a stalled node is tried again; doubles each time. This keeps a stalled cluster
/// from fetching one copy per host.
const FIRST_HOLE_BYTES: u64 = 4 * 1024 * 1024;
/// Maximum consecutive node stalls when the upstream cannot take over.
const MAX_WAITS: u32 = 6;
/// Initial backoff before retrying a node whose source failed; doubles each time. Retrying matters because direct reads
/// cost the upstream an extra copy.
const FIRST_REST: Duration = Duration::from_secs(2);
const MAX_REST: Duration = Duration::from_mins(1);

/// Streams one response body in order.
pub(crate) struct FailoverBody {
    source: Source,
    /// The node's stream, until it fails.
    node: Option<Box<ByteStream>>,
    /// A retried download that has not made progress yet.
    trial: Option<Box<ByteStream>>,
    /// Number of bytes that the node delivered.
    of_node: u64,
    upstream: Option<Upstream>,
    at: u64,
    end: u64,
    /// Bytes to read from the upstream at the node's next stall.
    hole: u64,
    /// Whether the upstream has also failed since the last byte.
    is_last_try: bool,
    /// Whether the upstream is known to have another version.
    has_changed: bool,
    /// Node stalls since the last byte, counted once `has_changed` is set.
    waits: u32,
    again: Again,
}

/// When to retry a failed node.
enum Again {
    Never,
    /// Once this host has free space for the file.
    Place(RoomWatch),
    /// After a backoff, in which the source may recover or peers may appear.
    Later {
        at: Instant,
        rest: Duration,
    },
}

/// The data needed to request the content again, from the upstream or the node.
pub(crate) struct Source {
    pub(crate) shared: Arc<Shared>,
    pub(crate) origin: Origin,
    /// The client's request, for requests on its behalf.
    pub(crate) request: Request<()>,
    /// The request to the node.
    pub(crate) get: GetRequest,
    /// The only version that the node may deliver.
    pub(crate) version: Option<VersionId>,
    /// The resource's length.
    pub(crate) length: u64,
    pub(crate) sameness: Sameness,
}

impl FailoverBody {
    pub(crate) fn new(source: Source, mut node: Box<ByteStream>, range: Range<u64>) -> Self {
        node.expect(source.version, source.length);
        Self {
            source,
            node: Some(node),
            upstream: None,
            at: range.start,
            end: range.end,
            hole: FIRST_HOLE_BYTES,
            is_last_try: false,
            has_changed: false,
            waits: 0,
            trial: None,
            of_node: 0,
            again: Again::Never,
        }
    }

    /// Starts with the upstream because the node is not ready. Returns `None` if the upstream does not serve the range;
    /// the request should then be relayed.
    pub(crate) async fn behind_upstream(
        source: Source,
        node: Box<ByteStream>,
        error: &StreamError,
        range: Range<u64>,
    ) -> Option<Self> {
        let mut failover = Self::new(source, node, range);
        if failover.at >= failover.end {
            return None;
        }
        failover.leave_node(error).ok()?;
        let upstream = failover.upstream.as_mut()?;
        upstream.ask(&failover.source, failover.at).await.ok()?;
        // An upstream without range support must send the whole response.
        upstream.gives_parts().then_some(failover)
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
        while self.at < self.end {
            let bytes = if self.upstream.is_some() {
                self.next_of_upstream().await?
            } else {
                let Some(node) = &mut self.node else {
                    return Err("neither the node nor the upstream goes on".into());
                };
                let came = node.next().await;
                self.hear(came)?
            };
            let Some(bytes) = bytes else { continue };
            self.at += bytes.len() as u64;
            self.is_last_try = false;
            self.waits = 0;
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
    fn hear(
        &mut self,
        came: Result<Option<Bytes>, StreamError>,
    ) -> Result<Option<Bytes>, BodyError> {
        match came {
            Ok(Some(bytes)) => {
                self.source.shared.stats.blob_bytes.add(bytes.len() as u64);
                self.of_node += bytes.len() as u64;
                Ok(Some(bytes))
            }
            Ok(None) => Err("the node's file is shorter than it was".into()),
            Err(error) => self.leave_node(&error).map(|()| None),
        }
    }

    /// Fails over to the upstream at the current offset. A node that only stalled is tried again later.
    fn leave_node(&mut self, error: &StreamError) -> Result<(), BodyError> {
        let at = self.at;
        // A version mismatch is harmless if the node has delivered nothing.
        let is_unused = self.of_node == 0 && matches!(error, StreamError::Changed);
        if self.source.sameness.is_rotten(error) && !is_unused {
            warn!(host = %self.source.origin.authority, at, %error, "an answer is cut off: what was given cannot be continued");
            return Err(error.to_string().into());
        }
        let node = self.node.as_ref();
        // Treat a node that has not started after the first upstream range as failed. Every further range takes another
        // request, and the upstream's response may change in between.
        let never_begins = node.is_some_and(|node| node.task().is_none());
        let stands_still = matches!(error, StreamError::Stalled(_))
            && !(never_begins && self.hole > FIRST_HOLE_BYTES);
        if self.has_changed {
            self.waits += 1;
            if stands_still && self.waits < MAX_WAITS {
                return Ok(());
            }
            warn!(host = %self.source.origin.authority, at, %error, "an answer is cut off: the upstream has another version");
            return Err("only the node has this version, and it does not go on".into());
        }
        info!(host = %self.source.origin.authority, at, %error, "the upstream itself goes on with an answer");
        self.source.shared.stats.fallbacks.add(1);
        let mut until = self.end;
        if stands_still {
            until = until.min(at.saturating_add(self.hole));
            self.hole = self.hole.saturating_mul(2);
        } else {
            let task = self.node.take().and_then(|node| node.task());
            self.again = self.when_again(error, task);
        }
        self.upstream = Some(Upstream::new(until, self.end));
        Ok(())
    }

    fn when_again(&mut self, error: &StreamError, task: Option<TaskId>) -> Again {
        let before = std::mem::replace(&mut self.again, Again::Never);
        match (error, before) {
            (StreamError::Get(GetError::NoSpace), Again::Place(mut place)) => {
                place.lost(self.of_node);
                Again::Place(place)
            }
            (StreamError::Get(GetError::NoSpace), _) => {
                Again::Place(self.source.shared.node.watch_place(task))
            }
            (
                // This client's token may have expired while other clients have fresh ones.
                StreamError::Get(
                    GetError::SourceFailed { .. }
                    | GetError::SourceRefused { .. }
                    | GetError::NoSource,
                )
                | StreamError::Stalled(_),
                before,
            ) => {
                let rest = match before {
                    Again::Later { rest, .. } => MAX_REST.min(rest * 2),
                    Again::Never | Again::Place(_) => FIRST_REST,
                };
                let at = Instant::now() + rest;
                Again::Later { at, rest }
            }
            _ => Again::Never,
        }
    }

    /// Retries a failed node when due, and switches back once it makes progress. The upstream continues meanwhile.
    async fn try_node_again(&mut self) -> Result<(), BodyError> {
        if let Some(trial) = &mut self.trial {
            trial.skip_to(self.at);
            match trial.goes_on().await {
                Ok(false) => {}
                Ok(true) => {
                    if let Some(node) = self.trial.take() {
                        self.go_back_to(node);
                    }
                }
                Err(error) => {
                    let task = self.trial.take().and_then(|trial| trial.task());
                    // No bytes of another version were sent, but bytes that fail the digest may have been.
                    let has_other = matches!(error, StreamError::Changed);
                    if self.source.sameness.is_rotten(&error) && !has_other {
                        return Err(error.to_string().into());
                    }
                    self.again = self.when_again(&error, task);
                }
            }
            return Ok(());
        }
        let left = self.end - self.at;
        // If the upstream is failing, retry the node even for a small remainder.
        let is_worth = left >= WORTH_BYTES || self.upstream.as_ref().is_some_and(Upstream::fails);
        if self.node.is_some() || !is_worth {
            return Ok(());
        }
        let source = &self.source;
        let is_due = match &mut self.again {
            Again::Never => false,
            Again::Place(place) => place.is_there(source.length, left).await,
            Again::Later { at, .. } => Instant::now() >= *at,
        };
        if !is_due {
            return Ok(());
        }
        let rest = Some((self.at, Some(self.end - 1)));
        match source.shared.download(source.get.clone(), rest).await {
            Ok(mut node) => {
                node.expect(source.version, source.length);
                if matches!(self.again, Again::Place(_)) {
                    // Only space was missing. Switch now, or the node would read the same bytes in parallel.
                    if node.started().await.is_ok() {
                        self.go_back_to(Box::new(node));
                    }
                } else {
                    self.trial = Some(Box::new(node));
                }
            }
            Err(_) => self.again = Again::Never,
        }
        Ok(())
    }

    /// Switches to a retried download.
    fn go_back_to(&mut self, node: Box<ByteStream>) {
        info!(host = %self.source.origin.authority, at = self.at, "the node goes on with an answer");
        self.node = Some(node);
        self.upstream = None;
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
        if self.at >= upstream.until() {
            self.return_to_node();
            return Ok(None);
        }
        if upstream.is_given_up() {
            self.node = self.node.take().or_else(|| self.trial.take());
            if self.node.is_none() || std::mem::replace(&mut self.is_last_try, true) {
                return Err("the upstream does not go on either".into());
            }
            self.return_to_node();
            return Ok(None);
        }
        let patience = if upstream.gives_all() {
            SILENCE
        } else {
            self.source.shared.patience.node
        };
        let came = match &mut self.node {
            Some(node) if !upstream.flows() => {
                node.skip_to(self.at);
                select! {
                    biased;
                    came = upstream.next(&self.source, self.at, SILENCE) => came,
                    came = patiently(node) => {
                        self.return_to_node();
                        return self.hear(came);
                    }
                }
            }
            // If the upstream goes silent, the node races it again.
            Some(_) => upstream.next(&self.source, self.at, patience).await,
            // Time out early enough for a retried node to take over.
            None => {
                let silence = match &self.again {
                    _ if self.trial.is_some() => patience,
                    Again::Later { at, .. } if self.end - self.at >= WORTH_BYTES => patience
                        .max(at.saturating_duration_since(Instant::now()))
                        .min(SILENCE),
                    Again::Later { .. } | Again::Place(_) | Again::Never => SILENCE,
                };
                upstream.next(&self.source, self.at, silence).await
            }
        };
        came.or_else(|HasChanged| self.stay_with_node().map(|()| None))
    }

    /// Switches to the node permanently, because the upstream has another version.
    fn stay_with_node(&mut self) -> Result<(), BodyError> {
        info!(host = %self.source.origin.authority, at = self.at, "the upstream has another version, or does not say");
        self.node = self.node.take().or_else(|| self.trial.take());
        if self.node.is_none() {
            return Err("the upstream has another version by now".into());
        }
        self.has_changed = true;
        self.return_to_node();
        Ok(())
    }
}

/// Waits for the node's next bytes, ignoring stalls.
async fn patiently(node: &mut ByteStream) -> Result<Option<Bytes>, StreamError> {
    loop {
        match node.next().await {
            Err(StreamError::Stalled(_)) => {}
            came => return came,
        }
    }
}

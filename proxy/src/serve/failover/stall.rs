//! Waits for a stalled node until its tracker allows a failover, and keeps the client from timing out meanwhile.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use dfnode_http::BodyError;
use dfnode_node::get::{ByteStream, SourcePolicy, StreamError};
use dfnode_tracker::BackToSourceReason;
use hyper::Request;
use hyper::header::RANGE;
use tokio::time::Instant;

use super::upstream::DirectRead;
use super::{FailoverBody, INITIAL_FAILOVER_BYTES, Validator};
use crate::pull_stats::is_from_engine;
use crate::s3::is_signed;

/// How often a response asks again after a refusal.
const ASK_PERIOD: Duration = Duration::from_secs(1);
/// The most bytes that are read from the upstream at a time to keep the client from timing out.
pub(super) const KEEP_ALIVE_BYTES: u64 = 64;
/// A small file gets only its length divided by this, but at least a byte, because every host reads them.
const KEEP_ALIVE_DIVISOR: u64 = 10_000;
/// Engines and the SDKs of stores bear 30 s of silence, so they get those bytes only after so many stall timeouts.
const PATIENT_STALLS: u32 = 4;
/// A shorter range that is not signed may be a lazy pull's, whose reader must not wait behind others.
const MIN_PART_BYTES: u64 = 2 * INITIAL_FAILOVER_BYTES;
/// Maximum consecutive stalls of a range that waits behind others.
const MAX_STALLS: u32 = 6;

/// A period in which the node has made no progress.
#[derive(Clone, Copy)]
pub(super) struct Stall {
    /// When the first stall timeout ended.
    noticed: Instant,
    /// The progress of the download at that time.
    done_bytes: u64,
    /// When the client needs a sign of life. Present while the failover is refused.
    keep_alive_at: Option<Instant>,
}

impl FailoverBody {
    /// Reads the node's next bytes; `None` means call again.
    pub(super) async fn next_of_node(&mut self) -> Result<Option<Bytes>, BodyError> {
        let Some(node) = &mut self.node else {
            return Err("neither the node nor the upstream can continue".into());
        };
        let is_refused = self.stall.is_some_and(|it| it.keep_alive_at.is_some());
        let read = if is_refused {
            node.next_within(ASK_PERIOD).await
        } else {
            node.next().await
        };
        let Err(StreamError::Stalled(patience)) = read else {
            return self.handle_node_read(read);
        };
        if !is_refused && self.waits_its_turn() {
            return Ok(None);
        }
        let silence = patience * (self.stalls + 1);
        if self.may_fail_over(patience, silence).await {
            return self.handle_node_read(read);
        }
        let (now, period) = (Instant::now(), self.keep_alive_period());
        let due = self.stall.as_mut().and_then(|it| it.keep_alive_at.as_mut());
        if let Some(due) = due.filter(|due| **due <= now) {
            *due = now + period;
            self.keep_alive((self.source.length / KEEP_ALIVE_DIVISOR).clamp(1, KEEP_ALIVE_BYTES));
        }
        Ok(None)
    }

    /// Whether the client of a node that has not started within `patience` gets only the head for now.
    pub(super) async fn begins_without_bytes(&mut self, patience: Duration) -> bool {
        // Without a validator the upstream could neither keep the client waiting nor continue the response.
        self.source.validator != Validator::Unknown
            && !self.may_fail_over(patience, Duration::ZERO).await
    }

    /// Asks the tracker about a stall. If that is new, the client has got nothing for the time `silence`.
    async fn may_fail_over(&mut self, patience: Duration, silence: Duration) -> bool {
        if self.awaits_digest() {
            self.stall = None;
            return true;
        }
        let now = Instant::now();
        let done_bytes = self.node.as_ref().map_or(0, |it| it.progress().done_bytes);
        let known = self.stall.filter(|it| it.done_bytes == done_bytes);
        let noticed = known.map_or(now, |it| it.noticed);
        let first_due = now + self.keep_alive_period().saturating_sub(silence);
        let due = known.and_then(|it| it.keep_alive_at).unwrap_or(first_due);
        let waited = patience + (now - noticed);
        let hooks = self.source.shared.node.hooks();
        let task = self.node.as_ref().and_then(|node| node.task());
        let is_allowed = hooks
            .allow_back_to_source(task, BackToSourceReason::Stall { waited, patience })
            .await;
        self.stall = Some(Stall {
            noticed,
            done_bytes,
            keep_alive_at: (!is_allowed).then_some(due),
        });
        is_allowed
    }

    /// Whether a stalled range only waits behind others of its object. Failover would read it once more on each host.
    fn waits_its_turn(&mut self) -> bool {
        let task = self.node.as_ref().and_then(|node| node.task());
        let is_queued = self.is_one_of_many
            && self.stalls + 1 < MAX_STALLS
            && task.is_some_and(|task| self.source.shared.advancing.has(&task));
        self.stalls += u32::from(is_queued);
        is_queued
    }

    /// Whether the response waits for a digest, which the node limits itself. A short range fails over instead.
    pub(super) fn awaits_digest(&self) -> bool {
        self.node.as_deref().is_some_and(ByteStream::awaits_digest)
            && (self.whole.is_some() || self.is_one_of_many)
    }

    fn keep_alive_period(&self) -> Duration {
        let request = &self.source.request;
        let is_patient =
            is_signed(request, &RANGE) || self.whole.is_some() && is_from_engine(request);
        self.source.shared.timeouts.node * if is_patient { PATIENT_STALLS } else { 1 }
    }

    /// Has the upstream send the next few `bytes`. It sends the rest too if it ignores ranges, or the range is signed.
    pub(super) fn keep_alive(&mut self, bytes: u64) {
        self.leave_node();
        self.delivered = self.node.as_ref().map(|node| node.delivered());
        let few = self.at..self.end.min(self.at + bytes);
        self.upstream = self.has_upstream().then(|| DirectRead::new(few, self.end));
    }

    fn has_upstream(&self) -> bool {
        !self.has_changed && self.source.get.source != SourcePolicy::Never
    }
}

/// Whether a request looks like one of many that fetch a file in parts at once, as S3 clients and ollama do.
pub(super) fn is_one_of_many(request: &Request<()>, range: &Range<u64>) -> bool {
    let is_long = range.end.saturating_sub(range.start) >= MIN_PART_BYTES;
    is_signed(request, &RANGE) || is_long && request.headers().contains_key(RANGE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_ranges_wait_behind_others() {
        let ranged = Request::get("/")
            .header(RANGE, "bytes=0-")
            .body(())
            .unwrap();
        assert!(is_one_of_many(&ranged, &(200_000_000..262_144_000)));
        assert!(!is_one_of_many(&ranged, &(200_000_000..201_000_000)));
        assert!(!is_one_of_many(&Request::new(()), &(0..262_144_000)));
    }
}

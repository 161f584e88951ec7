//! Streams a response body to the receiver and detects stalls.

use bytes::{Buf as _, Bytes, BytesMut};
use dfnode_base::limits::TransferLimiter;
use dfnode_tracker::SourceFailure;
use hyper::body::Body as _;
use hyper::header::TRANSFER_ENCODING;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::failure::{final_, of_error, of_unframed_error, silent, transient};
use super::{Response, next_chunk};
use crate::control::ResponseMeter;
use crate::events::{Redirects, SourceEvent};
use crate::request::timeouts::Patience;

/// The part of a body to deliver.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BodyRange {
    /// Number of leading bytes to discard.
    pub(crate) skip: u64,
    /// Number of bytes to deliver after those; `None` for the rest.
    pub(crate) take: Option<u64>,
    /// The announced length of the body.
    pub(crate) body_bytes: Option<u64>,
    /// Whether another request can resume this body if it breaks.
    pub(crate) can_resume: bool,
}

impl BodyRange {
    /// Selects the whole body.
    pub(crate) const fn all(body_bytes: Option<u64>) -> Self {
        Self {
            skip: 0,
            take: None,
            body_bytes,
            can_resume: false,
        }
    }
}

/// The last bytes of a body, kept for comparison with an overlapping body.
#[derive(Debug)]
pub(crate) struct BodyTail {
    bytes: BytesMut,
    keep: usize,
}

impl BodyTail {
    /// Creates a tail of at most `keep` bytes.
    pub(crate) fn of(keep: usize) -> Self {
        Self {
            bytes: BytesMut::new(),
            keep,
        }
    }

    pub(crate) fn see(&mut self, bytes: &[u8]) {
        let fresh = &bytes[bytes.len().saturating_sub(self.keep)..];
        let surplus = (self.bytes.len() + fresh.len()).saturating_sub(self.keep);
        self.bytes.advance(surplus);
        self.bytes.extend_from_slice(fresh);
    }

    /// Whether the tail contains `bytes` at offset `at`.
    pub(crate) fn continues(&self, at: u64, bytes: &[u8]) -> bool {
        let start = usize::try_from(at).unwrap_or(usize::MAX);
        let end = start.saturating_add(bytes.len());
        self.bytes.get(start..end) == Some(bytes)
    }
}

/// Why delivery of a body stopped early.
pub(crate) enum ReadError {
    Failed(SourceFailure),
    /// The receiver was dropped.
    Cancelled,
}

impl From<SourceFailure> for ReadError {
    fn from(failure: SourceFailure) -> Self {
        Self::Failed(failure)
    }
}

/// Tells the receiver that a resumable body has stalled.
pub(crate) type StallReporter = mpsc::Sender<SourceFailure>;

/// The destination of a body, with its rate limits and timeouts.
pub(crate) struct Sink {
    pub(crate) events: mpsc::Sender<SourceEvent>,
    /// Without this, a stall ends the read.
    pub(crate) stalls: Option<StallReporter>,
    pub(crate) redirects: Redirects,
    pub(crate) limits: Vec<TransferLimiter>,
    pub(crate) patience: Patience,
    pub(crate) flow: Option<ResponseMeter>,
}

impl Sink {
    pub(crate) async fn emit(&self, event: SourceEvent) -> Result<(), ReadError> {
        if let Some(flow) = &self.flow {
            flow.see(&event);
        }
        self.events
            .send(event)
            .await
            .map_err(|_| ReadError::Cancelled)
    }

    /// Whether the source has yet to send a byte, as far as that can be told beside a rate limit.
    pub(crate) fn has_no_bytes(&self) -> bool {
        self.flow.as_ref().is_some_and(|it| !it.has_begun())
            && !self.limits.iter().any(TransferLimiter::is_exhausted)
    }

    /// Delivers the `window` of a body and returns the number of bytes delivered.
    pub(crate) async fn pump(
        &self,
        body: Response,
        window: BodyRange,
        host: &str,
    ) -> Result<u64, ReadError> {
        self.pump_between(body, window, host, None, &mut BodyTail::of(0))
            .await
    }

    /// Like [`pump`](Self::pump), but checks the skipped bytes against `before` and keeps the last bytes in `after`.
    pub(crate) async fn pump_between(
        &self,
        mut body: Response,
        window: BodyRange,
        host: &str,
        before: Option<&BodyTail>,
        after: &mut BodyTail,
    ) -> Result<u64, ReadError> {
        let (mut skip, mut read, mut given) = (window.skip, 0_u64, 0_u64);
        while window.take != Some(given) {
            // Until the receiver has room, the next chunk stays in the socket.
            drop(self.events.reserve().await);
            let can_be_stalled = window.can_resume && read > 0;
            let Some(mut bytes) = self.chunk(&mut body, host, can_be_stalled).await? else {
                break;
            };
            read += bytes.len() as u64;
            if window.body_bytes.is_some_and(|whole| read > whole) {
                return Err(final_(format!("{host} sent more bytes than it announced")).into());
            }
            let skipped = usize::try_from(skip).unwrap_or(usize::MAX).min(bytes.len());
            let known = bytes.split_to(skipped);
            if before.is_some_and(|before| !before.continues(window.skip - skip, &known)) {
                return Err(SourceFailure::Changed.into());
            }
            skip -= skipped as u64;
            let wanted = window.take.map_or(u64::MAX, |take| take - given);
            bytes.truncate(usize::try_from(wanted).unwrap_or(usize::MAX));
            if bytes.is_empty() {
                continue;
            }
            given += bytes.len() as u64;
            after.see(&bytes);
            self.deliver(bytes).await?;
        }
        let expected = window.take.or_else(|| {
            window
                .body_bytes
                .map(|whole| whole.saturating_sub(window.skip))
        });
        match expected {
            Some(expected) if given < expected => {
                Err(transient(format!("{host} ended after {given} of {expected} bytes")).into())
            }
            Some(_) | None => Ok(given),
        }
    }

    /// Sends bytes to the receiver, within the rate limits.
    pub(crate) async fn deliver(&self, mut bytes: Bytes) -> Result<(), ReadError> {
        while !bytes.is_empty() {
            let turns = self.limits.iter().map(TransferLimiter::turn_bytes);
            let slice = usize::try_from(turns.fold(u64::MAX, u64::min)).unwrap_or(usize::MAX);
            let slice = bytes.split_to(slice.min(bytes.len()));
            for limit in &self.limits {
                limit.take(slice.len() as u64).await;
            }
            self.emit(SourceEvent::Bytes(slice)).await?;
        }
        Ok(())
    }

    async fn chunk(
        &self,
        body: &mut Response,
        host: &str,
        can_be_stalled: bool,
    ) -> Result<Option<Bytes>, SourceFailure> {
        let mut limit = if can_be_stalled {
            self.patience.stall
        } else {
            self.patience.silence
        };
        let chunk = loop {
            if let Ok(chunk) = timeout(limit, next_chunk(body)).await {
                break chunk;
            }
            let failure = silent(host, limit);
            match &self.stalls {
                Some(stalls) if limit < self.patience.silence => drop(stalls.try_send(failure)),
                Some(_) | None => return Err(failure),
            }
            limit = self.patience.silence;
        };
        let is_framed =
            body.size_hint().exact().is_some() || body.headers().contains_key(TRANSFER_ENCODING);
        let explain = if is_framed {
            of_error
        } else {
            of_unframed_error
        };
        chunk.map_err(|error| explain(&*error, host))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_tail_keeps_the_last_bytes(body in proptest::collection::vec(any::<u8>(), 0..60), keep in 0_usize..20, chunk in 1_usize..30) {
            let mut tail = BodyTail::of(keep);
            body.chunks(chunk).for_each(|bytes| tail.see(bytes));
            let end = &body[body.len().saturating_sub(keep)..];
            prop_assert_eq!(&tail.bytes[..], end);
            let (first, rest) = end.split_at(end.len() / 2);
            prop_assert!(tail.continues(0, first) && tail.continues(first.len() as u64, rest));
            prop_assert!(!tail.continues(1, end) || end.is_empty());
        }
    }
}

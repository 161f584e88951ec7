//! Asks for the rest of a stalled response on another connection, without ending the first.
//!
//! The first connection may be dead, but the server may also just be slow, and would then begin its work anew.

use std::time::Duration;

use dfnode_base::backoff::Backoff;
use dfnode_tracker::{Extent, SourceFailure};
use futures::FutureExt as _;
use futures::future::{BoxFuture, OptionFuture};
use tokio::select;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use crate::events::SourceEvent;
use crate::{Gate, ReadRequest, Source, SourceRead, Urgency, endpoint_of, is_web};

/// The pause after a hedged request has failed, unless the source asks for a longer one.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(10));

/// A server answers others if it has sent a byte since this long before a request.
const RECENTLY: Duration = Duration::from_secs(1);

/// A read that reports its stalls, and that a hedged request may replace.
pub(crate) struct HedgedRead {
    pub(crate) read: SourceRead,
    stalls: mpsc::Receiver<SourceFailure>,
    /// The lock only makes the read `Sync`.
    hedge: parking_lot::Mutex<Option<HedgedRequest>>,
}

/// A further attempt, until it has bytes or a definite failure. Returns its first event too.
type HedgedRequest = BoxFuture<'static, (HedgedRead, Option<SourceEvent>)>;

impl std::fmt::Debug for HedgedRead {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.read.fmt(f)
    }
}

impl HedgedRead {
    /// Starts a read. If it brings no byte while the server answers others, it is asked for once more.
    pub(crate) fn start(source: &Source, request: ReadRequest) -> Self {
        // Any other response may be one that the server has to build first.
        let is_stored = match request.extent() {
            Extent::Blocks { meta, .. } => meta.is_resumable(),
            Extent::Probe => request.what.content.is_some(),
            Extent::Validate { .. } => false,
        };
        let hedge = is_stored.then(|| Self::second(source.clone(), request.clone()).boxed());
        let mut attempt = Self::alone(source, request);
        *attempt.hedge.get_mut() = hedge;
        attempt
    }

    async fn second(source: Source, request: ReadRequest) -> (Self, Option<SourceEvent>) {
        let asked = Instant::now();
        let gate = Self::gate(&source, &request);
        let offset = request.what.from;
        // The first request may only be waiting for its turn, for the probe's response, or for a cold cache.
        let is_lost = |gate: &Gate| {
            gate.server()
                .heard()
                .is_some_and(|at| asked < at + RECENTLY)
                && asked.elapsed() >= gate.server().time_to_reach(offset)
                && !gate.is_full()
                && !source.http.awaits_open_response(&request)
        };
        loop {
            sleep(source.http.patience.stall).await;
            if gate.as_ref().is_some_and(is_lost) {
                break;
            }
        }
        let mut second = Self::alone(&source, request);
        let head = second.read.next().await;
        // A response without ranges may be busy with the bytes that it has to skip.
        let has_ranges = matches!(&head, Some(SourceEvent::Head(it)) if it.head.ranges);
        if has_ranges && second.read.delivers().await {
            return (second, head);
        }
        drop(second);
        std::future::pending().await
    }

    fn gate(source: &Source, request: &ReadRequest) -> Option<Gate> {
        let url = endpoint_of(&request.what.url).ok()?.url;
        Some(source.http.gate(&url, request, Urgency::Content))
    }

    fn alone(source: &Source, request: ReadRequest) -> Self {
        let (sender, stalls) = mpsc::channel(1);
        Self {
            read: source.spawn(request, Some(sender)),
            stalls,
            hedge: parking_lot::Mutex::default(),
        }
    }

    /// Sends the request for the `rest`, until that gets a definite answer or the first response goes on.
    pub(crate) fn add_hedge(&mut self, source: Source, rest: ReadRequest) {
        let can_renew = rest.can_log_in || !is_web(&rest.what.url);
        let asking = async move {
            let mut failures = 0;
            loop {
                let mut hedge = Self::alone(&source, rest.clone());
                let pause = match hedge.read.next().await {
                    Some(SourceEvent::End(Err(SourceFailure::Transient { .. }))) => Duration::ZERO,
                    Some(SourceEvent::End(Err(SourceFailure::Busy { retry_after_ms, .. }))) => {
                        Duration::from_millis(retry_after_ms)
                    }
                    // A token or a signed URL may have expired since the first request, which can still finish.
                    Some(SourceEvent::End(Err(SourceFailure::Refused { .. }))) if !can_renew => {
                        return std::future::pending().await;
                    }
                    head @ Some(SourceEvent::Head(_)) => {
                        if hedge.read.delivers().await {
                            return (hedge, head);
                        }
                        Duration::ZERO
                    }
                    event => return (hedge, event),
                };
                sleep(pause.max(BACKOFF.delay(failures))).await;
                failures += 1;
            }
        };
        *self.hedge.get_mut() = Some(asking.boxed());
    }

    /// The next event of whichever response has one first. The other response ends.
    ///
    /// # Errors
    /// If the response has stalled. It may still go on.
    ///
    /// # Cancel safety
    /// No event is lost.
    pub(crate) async fn next(&mut self) -> Result<Option<SourceEvent>, SourceFailure> {
        select! {
            biased;
            event = self.read.next() => {
                if !matches!(event, Some(SourceEvent::Head(_))) {
                    *self.hedge.get_mut() = None;
                }
                drop(self.stalls.try_recv());
                Ok(event)
            }
            Some(stall) = self.stalls.recv() => Err(stall),
            Some((hedge, event)) = OptionFuture::from(self.hedge.get_mut().as_mut()) => {
                *self = hedge;
                Ok(event)
            }
        }
    }
}

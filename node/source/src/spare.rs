//! Asks for the rest of a stalled response on another connection, without ending the first.
//!
//! The first connection may be dead, but the server may also just be slow, and would then begin its work anew.

use std::time::Duration;

use dfnode_base::backoff::Backoff;
use dfnode_tracker::SourceFailure;
use futures::FutureExt as _;
use futures::future::{BoxFuture, OptionFuture};
use tokio::select;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::events::SourceEvent;
use super::parts::Role;
use super::{ReadRequest, Source, SourceRead};

/// The pause after a spare request has failed, unless the source asks for a longer one.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(10));

/// A read that reports its stalls, and that a spare request may replace.
pub(crate) struct Attempt {
    pub(crate) read: SourceRead,
    stalls: mpsc::Receiver<SourceFailure>,
    /// The lock only makes the read `Sync`.
    spare: parking_lot::Mutex<Option<Spare>>,
}

/// A further attempt, until its first event.
type Spare = BoxFuture<'static, (Attempt, Option<SourceEvent>)>;

impl std::fmt::Debug for Attempt {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.read.fmt(f)
    }
}

impl Attempt {
    pub(crate) fn start(source: &Source, request: ReadRequest) -> Self {
        let (sender, stalls) = mpsc::channel(1);
        Self {
            read: source.spawn(request, Role::Whole, Some(sender)),
            stalls,
            spare: parking_lot::Mutex::default(),
        }
    }

    /// Sends the request for the `rest`, until that gets a definite answer or the first response goes on.
    pub(crate) fn add_spare(&mut self, source: Source, rest: ReadRequest) {
        let asking = async move {
            let mut failures = 0;
            loop {
                let mut spare = Self::start(&source, rest.clone());
                let pause = match spare.read.next().await {
                    Some(SourceEvent::End(Err(SourceFailure::Transient { .. }))) => Duration::ZERO,
                    Some(SourceEvent::End(Err(SourceFailure::Busy { retry_after_ms, .. }))) => {
                        Duration::from_millis(retry_after_ms)
                    }
                    // A token or a signed URL may have expired since the first request, which can still finish.
                    Some(SourceEvent::End(Err(SourceFailure::Refused { .. }))) => {
                        return std::future::pending().await;
                    }
                    event => return (spare, event),
                };
                sleep(pause.max(BACKOFF.delay(failures))).await;
                failures += 1;
            }
        };
        *self.spare.get_mut() = Some(asking.boxed());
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
                *self.spare.get_mut() = None;
                drop(self.stalls.try_recv());
                Ok(event)
            }
            Some(stall) = self.stalls.recv() => Err(stall),
            Some((spare, event)) = OptionFuture::from(self.spare.get_mut().as_mut()) => {
                *self = spare;
                Ok(event)
            }
        }
    }
}

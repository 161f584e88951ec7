//! Reads a long range from a store or hub over several connections, because these limit the rate of each.
//!
//! Parts are requested ahead and delivered in order. Rounds with more and more parts at once show how many pay. If one
//! connection is as fast, the read goes on with long requests. The trial is repeated at growing intervals.
//!
//! Another host may take over the end of the range, and a response that is ended early has wasted all that is on its way.
//! Beside other hosts, requests therefore end at the tracker's read-ahead limit.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use dfnode_tracker::{BlockIndex, Extent, Meta};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep};

use super::body::{ReadError, Sink};
use super::events::SourceEvent;
use super::failure::transient;
use super::{ReadRequest, Source, SourceRead, is_web};

/// The length of a part, which is rounded up to whole blocks.
const PART_BYTES: u64 = 4 * 1024 * 1024;
/// The longest request while other hosts read too. A host that takes over the rest usually begins four parts ahead.
const MAX_SHARED_BYTES: u64 = 3 * PART_BYTES;
/// A shorter range is read over one connection.
const MIN_TRIAL_BYTES: u64 = 16 * PART_BYTES;
/// How long a read waits at its limit, for the limit to move or for the tracker to stop it.
const MAX_PAUSE: Duration = Duration::from_millis(200);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The numbers of parts at once that a trial compares.
const WIDTHS: [usize; 3] = [1, 4, 24];
/// More parts at once must raise the rate by this factor.
const MIN_GAIN: f64 = 1.5;
/// The bytes between the first two trials. Each further interval is four times as long.
const FIRST_INTERVAL_BYTES: u64 = 32 * PART_BYTES;
/// The capacity of a part's channel. It holds a whole part, unless that trickles in.
pub(crate) const MAX_WAITING_EVENTS: usize = 1024;

/// The limit on the parts that all reads of this process have requested ahead, and may hold in memory.
static AHEAD: Semaphore = Semaphore::const_new(32);

/// A read in parts.
pub(crate) struct Plan<'a> {
    source: &'a Source,
    request: &'a ReadRequest,
    meta: &'a Meta,
    /// The offset up to which parts have been requested.
    requested: u64,
    delivered: u64,
    end: u64,
}

struct Part {
    read: SourceRead,
    end: u64,
    _ahead: Option<SemaphorePermit<'static>>,
}

impl<'a> Plan<'a> {
    /// Returns `None` if `request` is not for a long range of a store or hub.
    pub(crate) fn of(source: &'a Source, request: &'a ReadRequest) -> Option<Self> {
        let Extent::Blocks { meta, run } = request.extent() else {
            return None;
        };
        let range = meta.layout.range_of_run(run);
        let from = request.what.from.clamp(range.start, range.end);
        let is_fit = !is_web(&request.what.url) && meta.ranges && !meta.single;
        let is_long = range.end - from > MAX_SHARED_BYTES;
        (is_fit && is_long && source.http.takes_ranges(request)).then_some(Self {
            source,
            request,
            meta,
            requested: from,
            delivered: from,
            end: range.end,
        })
    }

    /// Sends heads and bytes to `sink`. Returns the number of bytes.
    pub(crate) async fn run(mut self, sink: &Sink) -> Result<u64, ReadError> {
        let (from, mut interval) = (self.delivered, FIRST_INTERVAL_BYTES);
        if self.end - from < MIN_TRIAL_BYTES {
            self.in_turn(u64::MAX, sink).await?;
        }
        while self.delivered < self.end {
            let (mut width, mut best) = (1, 0.0);
            for tried in WIDTHS {
                let rate = self.round(tried, PART_BYTES * tried as u64, sink).await?;
                if rate < best * MIN_GAIN {
                    break;
                }
                (width, best) = (tried, rate);
            }
            if width == 1 {
                self.in_turn(interval, sink).await?;
            } else if width == WIDTHS[WIDTHS.len() - 1] {
                self.round(width, u64::MAX, sink).await?;
            } else {
                self.round(width, interval, sink).await?;
            }
            interval = interval.saturating_mul(4);
        }
        Ok(self.delivered - from)
    }

    /// Reads about `bytes` over one connection. Such requests hold back no bytes, so they may be long.
    async fn in_turn(&mut self, bytes: u64, sink: &Sink) -> Result<(), ReadError> {
        let end = self.end.min(self.delivered.saturating_add(bytes));
        while self.delivered < end {
            let allowed = self.wait_until_allowed().await;
            let most = allowed.map_or(u64::MAX, |bytes| bytes.min(MAX_SHARED_BYTES));
            let part = self.request(most.min(end - self.requested), None);
            self.deliver(part, sink).await?;
        }
        Ok(())
    }

    /// How many more bytes may be requested, or `None` if there is no limit.
    fn allowed(&self) -> Option<u64> {
        let limit = self.request.read_ahead_limit.as_ref()?.load(Relaxed);
        (limit < u64::MAX).then(|| limit.saturating_sub(self.requested))
    }

    /// Like [`Self::allowed`], but never zero, so that no read hangs on its limit.
    async fn wait_until_allowed(&self) -> Option<u64> {
        let deadline = Instant::now() + MAX_PAUSE;
        while self.allowed() == Some(0) && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        let or_a_part = |bytes| if bytes == 0 { PART_BYTES } else { bytes };
        self.allowed().map(or_a_part)
    }

    /// Reads about `bytes`, with up to `width` parts at once. Returns the rate.
    #[expect(clippy::cast_precision_loss, reason = "rates are only compared")]
    async fn round(&mut self, width: usize, bytes: u64, sink: &Sink) -> Result<f64, ReadError> {
        let (began, from) = (Instant::now(), self.delivered);
        let end = self.end.min(from.saturating_add(bytes));
        let part_of = |allowed: Option<u64>| allowed.unwrap_or(PART_BYTES).min(PART_BYTES);
        let mut parts = VecDeque::new();
        while self.delivered < end {
            if parts.is_empty() {
                let bytes = part_of(self.wait_until_allowed().await);
                parts.push_back(self.request(bytes, None));
            }
            while parts.len() < width
                && self.requested < end
                && let bytes @ 1.. = part_of(self.allowed())
                && let Ok(ahead) = AHEAD.try_acquire()
            {
                parts.push_back(self.request(bytes, Some(ahead)));
            }
            if let Some(part) = parts.pop_front() {
                self.deliver(part, sink).await?;
            }
        }
        Ok((self.delivered - from) as f64 / began.elapsed().as_secs_f64().max(1e-6))
    }

    /// Requests the next `bytes`, and the rest of their last block.
    fn request(&mut self, bytes: u64, ahead: Option<SemaphorePermit<'static>>) -> Part {
        let layout = self.meta.layout;
        let last = self.end.min(self.requested.saturating_add(bytes)) - 1;
        let [first, last] =
            [self.requested, last].map(|at| layout.block_at(at).unwrap_or(BlockIndex(0)));
        let mut request = self.request.clone();
        request.what.from = self.requested;
        request.what.extent = Extent::Blocks {
            meta: self.meta.clone(),
            run: first.0..last.0 + 1,
        };
        self.requested = layout.range_of(last).end;
        Part {
            read: self
                .source
                .spawn(request, Role::of_part(ahead.is_some()), None),
            end: self.requested,
            _ahead: ahead,
        }
    }

    async fn deliver(&mut self, mut part: Part, sink: &Sink) -> Result<(), ReadError> {
        while let Some(event) = part.read.next().await {
            match &event {
                SourceEvent::Head(_) => {
                    *sink.redirects.lock() = part.read.redirects();
                }
                SourceEvent::Bytes(bytes) => self.delivered += bytes.len() as u64,
                SourceEvent::End(Err(failure)) => return Err(failure.clone().into()),
                SourceEvent::Unchanged(_) | SourceEvent::End(Ok(_)) => break,
            }
            sink.emit(event).await?;
        }
        if self.delivered != part.end {
            return Err(transient("the source sends less than it was asked for").into());
        }
        Ok(())
    }
}

/// Whether a read is a caller's own, or a part of a larger read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// A caller's own read, which may be divided.
    Whole,
    /// A part that is delivered while it arrives.
    Part,
    /// A part that waits in memory for its turn.
    PartAhead,
}

impl Role {
    const fn of_part(is_ahead: bool) -> Self {
        if is_ahead {
            Self::PartAhead
        } else {
            Self::Part
        }
    }
}

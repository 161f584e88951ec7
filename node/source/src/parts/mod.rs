//! Reads a long range over as many connections as pay, because stores and CDNs limit the rate of each.
//!
//! Parts are requested ahead, wait in memory, and are delivered in order. The server's [controller](crate::control) gives
//! the width. `limits` finds the lengths, `requests` chooses the ranges, `cut` decides which response goes on, and
//! `response_handling` handles refusals and silence.
//!
//! A response that is ended early has wasted all that is on its way. So a read from a store
//! begins with a short request, and tries a second one beside it for the bytes that follow. If that does not pay, nothing
//! is lost, and one response brings the rest.
//!
//! A web server, a registry or a hub may count requests, and refuse all later ones because a token has expired or a quota is used
//! up. Each of its connections therefore gets about one part, if they gain enough for the memory that this takes. The last
//! response reaches to the end of the range, and is cut only when all requests that replace it have brought bytes. A trial
//! costs one such cut, so only a long read makes it. If the response overtakes the trial, the trial is ended instead.

mod cut;
mod limits;
mod part;
mod request_kind;
mod requests;
mod response_handling;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::future::poll_fn;
use std::ops::Range;
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};
use std::time::Duration;

use dfnode_base::memory::read_ahead_bytes;
use dfnode_tracker::Extent;
use rustix::process::{Resource, getrlimit};
use tokio::select;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use self::part::{BufferedEvent, Part, PartEvent};
pub(crate) use self::request_kind::RequestKind;
use self::response_handling::PartEndpoint;
use super::control::{Gate, ReadResources, ReservationGuard, Server};
use super::events::SourceEvent;
use super::request::{MAX_SHARED_BYTES, PROBE_BYTES};
use super::{ReadRequest, Source, SourceRead, is_web};
use crate::response::body::{ReadError, Sink};

/// The connections to one server may take the limit on open files divided by this.
const DESCRIPTOR_DIVISOR: u64 = 8;
/// The limit on the connections to one server. A cloud's store fills 700 Gbit/s with them.
const MAX_CONNECTIONS: usize = 1024;
/// How often a read looks at its controller and at its silent parts.
const TICK: Duration = Duration::from_millis(100);
/// How long a refused request waits for further parts to end.
const DRAIN_TIME: Duration = Duration::from_secs(5);
/// How often a read without a request looks at its read-ahead limit.
const IDLE_TICK: Duration = Duration::from_millis(2);

/// The bytes that `request` asks for, if they may be read in parts.
pub(crate) fn range_of(
    source: &Source,
    request: &ReadRequest,
    server: &Server,
) -> Option<Range<u64>> {
    let Extent::Blocks { meta, run } = request.extent() else {
        return None;
    };
    let range = request.within(meta.layout.range_of_run(run));
    // Each part from a parent would cost the source a request too, and a registry counts those.
    let is_from_parent = request.parents.is_some() && is_web(&request.what.url);
    let is_fit = request.role == RequestKind::Whole && meta.is_resumable() && !is_from_parent;
    let length = range.end - range.start;
    let is_long = length > MAX_SHARED_BYTES || length > PROBE_BYTES && server.pays();
    (is_fit && is_long && source.http.takes_ranges(request)).then_some(range)
}

/// Sends the heads and bytes of `range` to `sink`. Returns the number of bytes.
pub(crate) async fn read(
    source: &Source,
    request: &ReadRequest,
    range: Range<u64>,
    gate: Gate,
    sink: &Sink,
) -> Result<u64, ReadError> {
    // The plan notices stalls by itself, and they must not end a part.
    let (unheard, _) = mpsc::channel(1);
    let ask = |range: Range<u64>, role| {
        let mut request = request.clone();
        (request.what.from, request.to, request.role) = (range.start, range.end, role);
        source.spawn(request, Some(unheard.clone()))
    };
    let descriptors = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let connections = usize::try_from(descriptors / DESCRIPTOR_DIVISOR).unwrap_or(usize::MAX);
    let resources = ReadResources {
        memory_bytes: read_ahead_bytes(),
        connections: connections.min(MAX_CONNECTIONS),
    };
    let share = ReservationGuard::take(gate, resources);
    let mut plan = ParallelRead::new(&ask, request, range, share);
    plan.continues_probe = source.http.has_open_response(request);
    plan.run(sink).await
}

/// Starts a request for a range.
type RangeRequester<'a> = &'a (dyn Fn(Range<u64>, RequestKind) -> SourceRead + Sync);

/// A read in parts.
struct ParallelRead<'a> {
    ask: RangeRequester<'a>,
    request: &'a ReadRequest,
    /// Whether the request has anything that may expire.
    has_secrets: bool,
    /// Whether the probe's response reaches to the end, so that the first part needs no request.
    continues_probe: bool,
    share: ReservationGuard,
    range: Range<u64>,
    began: Instant,
    delivered: u64,
    delivered_at: Instant,
    /// In the order of their ranges, without gaps.
    parts: VecDeque<Part>,
    /// The offset at which a response is to be cut, if the parts from there on prove able to replace it.
    cut: Option<u64>,
    /// How far that response had got when those parts were requested.
    received_at_cut: u64,
    target: PartEndpoint,
    /// The requests that were made only so that some response reaches to the end.
    requests_for_rest: u32,
    /// The requests since the read was wide, or made a long one.
    short_requests: u64,
    /// The offset from which a long response may be cut for a trial.
    next_trial: u64,
    /// Since when the server's rates show that a trial has brought no gain.
    trial_failed_at: Option<Instant>,
    has_widened: bool,
    /// The highest rate of one response while the read was wide. Later samples include responses that wait for room.
    peak_single_rate: u64,
    load: ReceiverLoad,
    /// The start of the last silence that the receiver was told of.
    reported_stall: Option<Instant>,
}

/// Measures whether the receiver is slower than the source.
struct ReceiverLoad {
    since: Instant,
    blocked: Duration,
    is_behind: bool,
    /// How late this task usually wakes up.
    lateness: Duration,
    bytes: u64,
    /// The bytes per second that the receiver takes while some wait.
    rate: u64,
}

impl ReceiverLoad {
    const PERIOD: Duration = Duration::from_millis(200);
    /// A shorter wait shows no rate.
    const MIN_BLOCKED: Duration = Duration::from_millis(5);
    const MAX_LATENESS: Duration = Duration::from_millis(10);

    /// Whether the receiver or the processors are the limit.
    fn is_busy(&self) -> bool {
        self.is_behind || self.lateness > Self::MAX_LATENESS
    }

    /// Adds the time since `began`, in which bytes waited for the receiver if it `was_blocked`.
    fn add(&mut self, began: Instant, was_blocked: bool) {
        let now = Instant::now();
        if was_blocked {
            self.blocked += now - began;
        }
        if now - self.since >= Self::PERIOD {
            let bytes = u128::from(std::mem::take(&mut self.bytes));
            if self.blocked >= Self::MIN_BLOCKED {
                let rate = bytes * 1000 / self.blocked.as_millis();
                self.rate = rate.try_into().unwrap_or(u64::MAX);
            }
            self.is_behind = std::mem::take(&mut self.blocked) > (now - self.since) / 3;
            self.since = now;
        }
    }
}

impl<'a> ParallelRead<'a> {
    fn new(
        ask: RangeRequester<'a>,
        request: &'a ReadRequest,
        range: Range<u64>,
        share: ReservationGuard,
    ) -> Self {
        let now = Instant::now();
        Self {
            ask,
            request,
            has_secrets: request.what.url.query().is_some() || !request.secrets().is_empty(),
            continues_probe: false,
            share,
            began: now,
            delivered: range.start,
            delivered_at: now,
            parts: VecDeque::new(),
            cut: None,
            received_at_cut: range.start,
            target: PartEndpoint::default(),
            requests_for_rest: 0,
            short_requests: 0,
            next_trial: range.start,
            trial_failed_at: None,
            has_widened: false,
            peak_single_rate: 0,
            load: ReceiverLoad {
                since: now,
                blocked: Duration::ZERO,
                is_behind: false,
                lateness: Duration::ZERO,
                bytes: 0,
                rate: u64::MAX,
            },
            reported_stall: None,
            range,
        }
    }

    async fn run(mut self, sink: &Sink) -> Result<u64, ReadError> {
        let (mut tick, mut has_changed) = (pin!(sleep(TICK)), true);
        while self.delivered < self.range.end {
            while self
                .parts
                .front()
                .is_some_and(|it| it.range.end <= self.delivered)
            {
                self.parts.pop_front();
                has_changed = true;
            }
            if !self.mend_first()? {
                break;
            }
            if std::mem::take(&mut has_changed) {
                self.request_more();
            }
            let began = Instant::now();
            if self.parts.is_empty() {
                tick.as_mut().reset(began + IDLE_TICK);
            }
            let is_ready = self.is_ready();
            select! {
                biased;
                () = &mut tick => {
                    self.load.lateness = (self.load.lateness * 3 + tick.deadline().elapsed()) / 4;
                    tick.as_mut().reset(Instant::now() + TICK);
                    // After a pause of this process, bytes may wait in responses that seem silent.
                    if began.elapsed() < 2 * TICK {
                        self.watch_silence(sink)?;
                    }
                    self.publish_received();
                    has_changed = true;
                }
                permit = sink.events.reserve(), if is_ready => {
                    let permit = permit.map_err(|_| ReadError::Cancelled)?;
                    if let Some(event) = self.next_event(sink) {
                        permit.send(event);
                    }
                }
                has_news = poll_fn(|cx| self.receive(cx, is_ready)) => has_changed = has_news,
            }
            self.load.add(began, is_ready);
        }
        Ok(self.delivered - self.range.start)
    }

    /// Whether something can be delivered.
    fn is_ready(&self) -> bool {
        self.parts.front().is_some_and(|it| !it.waiting.is_empty())
    }

    /// Reads all responses, until there is news or the read becomes ready. Returns whether there was news.
    fn receive(&mut self, cx: &mut Context<'_>, was_ready: bool) -> Poll<bool> {
        let (now, mut index, mut has_news) = (Instant::now(), 0, false);
        while let Some(part) = self.parts.get_mut(index) {
            let news = part.receive(cx, now, index == 0);
            has_news |= news.is_some();
            match news {
                Some(PartEvent::Answered) => self.handle_answer(index),
                Some(PartEvent::Flowing) => self.handle_first_bytes(index),
                Some(PartEvent::Ended) => self.handle_end(index),
                None => index += 1,
            }
        }
        self.judge_cut();
        if has_news || self.is_ready() != was_ready {
            return Poll::Ready(has_news);
        }
        Poll::Pending
    }

    /// Takes the first part's next event, unless a response that was cut has delivered its bytes already.
    fn next_event(&mut self, sink: &Sink) -> Option<SourceEvent> {
        match self.parts.front_mut()?.waiting.pop_front()? {
            BufferedEvent::Head(mut head, redirects) => {
                *sink.redirects.lock() = redirects;
                head.offset = self.delivered;
                Some(SourceEvent::Head(*head))
            }
            BufferedEvent::Bytes(at, bytes) => {
                let known = usize::try_from(self.delivered.checked_sub(at)?).ok()?;
                let bytes = (known < bytes.len()).then(|| bytes.slice(known..))?;
                self.delivered += bytes.len() as u64;
                self.load.bytes += bytes.len() as u64;
                self.delivered_at = Instant::now();
                Some(SourceEvent::Bytes(bytes))
            }
        }
    }

    /// The undelivered bytes of all parts, each up to its `end`.
    fn bytes_up_to(&self, end: fn(&Part) -> u64) -> u64 {
        let of = |part: &Part| end(part).saturating_sub(part.range.start.max(self.delivered));
        self.parts.iter().map(of).sum()
    }

    fn publish_received(&self) {
        if let Some(count) = &self.request.received {
            let ahead = self.bytes_up_to(|part| part.received);
            count.store(self.delivered - self.range.start + ahead, Relaxed);
        }
    }
}

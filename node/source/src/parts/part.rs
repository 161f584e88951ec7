//! One range of a long read: its response, and the bytes that wait for their turn.

use std::collections::VecDeque;
use std::ops::Range;
use std::task::{Context, Poll};

use bytes::Bytes;
use dfnode_tracker::SourceFailure;
use tokio::time::Instant;
use url::Url;

use super::request_kind::RequestKind;
use crate::SourceRead;
use crate::events::{HeadAt, SourceEvent};
use crate::response::failure::transient;

pub(super) enum BufferedEvent {
    Head(Box<HeadAt>, Vec<Url>),
    /// Bytes and their offset.
    Bytes(u64, Bytes),
}

/// What has happened to a part's request.
pub(super) enum PartEvent {
    Answered,
    /// Its first bytes have come.
    Flowing,
    Ended,
}

/// The latest request for a part.
pub(super) struct Request {
    /// `None` once the response has ended.
    pub(super) response: Option<SourceRead>,
    pub(super) role: RequestKind,
    pub(super) from: u64,
    pub(super) asked: Instant,
    /// The start of its silence. The time in which nobody reads it does not count.
    pub(super) heard: Instant,
    pub(super) is_answered: bool,
    pub(super) failure: Option<SourceFailure>,
}

impl Request {
    pub(super) fn new(response: SourceRead, role: RequestKind, from: u64) -> Self {
        let now = Instant::now();
        Self {
            response: Some(response),
            role,
            from,
            asked: now,
            heard: now,
            is_answered: false,
            failure: None,
        }
    }
}

/// A second request for the rest of a silent or crawling response.
pub(super) struct HedgedRequest {
    pub(super) response: SourceRead,
    pub(super) from: u64,
    /// The hedged request is dropped once the first response reaches this offset.
    pub(super) needless_at: u64,
    /// Its head, while it has no bytes yet.
    pub(super) head: Option<SourceEvent>,
}

pub(super) struct Part {
    pub(super) range: Range<u64>,
    pub(super) received: u64,
    /// Up to this offset it is read into memory. The rest is read only while it is being delivered.
    pub(super) held_to: u64,
    /// Whether its length was chosen without regard to the rate.
    pub(super) is_long: bool,
    pub(super) request: Request,
    /// When its pace was last judged, and what it had received then.
    pub(super) judged: (Instant, u64),
    pub(super) hedge: Option<HedgedRequest>,
    pub(super) was_hedged: bool,
    /// Whether it was requested again. If that fails too, it waits until the server has answered a needed request.
    pub(super) is_repeated: bool,
    pub(super) waiting: VecDeque<BufferedEvent>,
}

impl Part {
    pub(super) const fn new(range: Range<u64>, held_to: u64, request: Request) -> Self {
        Self {
            received: range.start,
            judged: (request.asked, range.start),
            range,
            held_to,
            is_long: false,
            request,
            hedge: None,
            was_hedged: false,
            is_repeated: false,
            waiting: VecDeque::new(),
        }
    }

    pub(super) const fn missing(&self) -> Range<u64> {
        self.received..self.range.end
    }

    /// Whether its latest request has brought bytes.
    pub(super) const fn has_delivered(&self) -> bool {
        self.received > self.request.from
    }

    pub(super) const fn is_open(&self) -> bool {
        self.request.response.is_some()
    }

    /// Whether its response has ended too early.
    pub(super) const fn is_broken(&self) -> bool {
        !self.is_open() && self.received < self.range.end
    }

    /// Ends the part at `end` instead.
    pub(super) fn cut(&mut self, end: u64) {
        (self.range.end, self.held_to, self.is_long) = (end, end, false);
        self.hedge = None;
        if self.received >= end {
            self.request.response = None;
        }
    }

    /// Takes what has arrived, as far as there is room, up to the first news.
    pub(super) fn receive(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        is_first: bool,
    ) -> Option<PartEvent> {
        while self.is_open() {
            let has_room = self.received < self.held_to || is_first && self.waiting.is_empty();
            if self.has_delivered() && !has_room {
                (self.request.heard, self.judged) = (now, (now, self.received));
                break;
            }
            let event = self.next_event(cx)?;
            self.request.heard = now;
            self.hedge.take_if(|it| it.needless_at <= self.received);
            match event {
                SourceEvent::Head(head) => {
                    let redirects = self.request.response.as_ref()?.redirects();
                    let head = BufferedEvent::Head(Box::new(head), redirects);
                    self.waiting.push_back(head);
                    self.request.is_answered = true;
                    return Some(PartEvent::Answered);
                }
                SourceEvent::Bytes(bytes) => {
                    let at = self.received;
                    self.received += bytes.len() as u64;
                    self.waiting.push_back(BufferedEvent::Bytes(at, bytes));
                    if self.received < self.range.end && at == self.request.from {
                        return Some(PartEvent::Flowing);
                    } else if self.received < self.range.end {
                        continue;
                    }
                }
                SourceEvent::End(Err(failure)) => self.request.failure = Some(failure),
                SourceEvent::End(Ok(_)) | SourceEvent::Unchanged(_) => {}
            }
            (self.request.response, self.hedge) = (None, None);
            return Some(PartEvent::Ended);
        }
        None
    }

    /// The response's next event, or else the head of a hedged request that has bytes, which then replaces it.
    fn next_event(&mut self, cx: &mut Context<'_>) -> Option<SourceEvent> {
        if let Poll::Ready(event) = self.request.response.as_mut()?.poll_next(cx) {
            let broken = || SourceEvent::End(Err(transient("the answer broke off")));
            return Some(event.unwrap_or_else(broken));
        }
        let hedge = self.hedge.as_mut()?;
        loop {
            let Poll::Ready(event) = hedge.response.events.poll_recv(cx) else {
                return None;
            };
            match event {
                Some(head @ SourceEvent::Head(_)) => hedge.head = Some(head),
                Some(bytes @ SourceEvent::Bytes(_)) => {
                    hedge.response.peeked = Some(bytes);
                    break;
                }
                Some(SourceEvent::End(_) | SourceEvent::Unchanged(_)) | None => {
                    self.hedge = None;
                    return None;
                }
            }
        }
        let hedge = self.hedge.take()?;
        // Bytes that come twice are delivered once.
        (self.request.response, self.received) = (Some(hedge.response), hedge.from);
        hedge.head
    }
}

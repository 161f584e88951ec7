//! The response to a probe, for the reads that follow it. It reaches to the end of the file if no other host may read that.
//!
//! The tracker reads a file by several leases. Each borrows the response for its range, and gives it back for the range
//! that follows.

use std::fmt;
use std::ops::Range;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use dfnode_http::{Body, BodyError};
use dfnode_tracker::{Meta, PieceIndex, SourceHead, VersionId};
use http_body_util::BodyExt as _;
use hyper::body::{Frame, SizeHint};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::sleep;

/// A response that no read continues is closed after this time.
const MAX_IDLE_TIME: Duration = Duration::from_secs(20);
const POOLING_TIME: Duration = Duration::from_millis(2);

/// A response that the reads of one version take in turn.
pub(crate) struct OpenResponse {
    pub(crate) head: SourceHead,
    pub(crate) varies: bool,
    pub(crate) host: String,
    pub(crate) version: VersionId,
    /// The probe's lease reads up to this offset, in more than one turn.
    first_piece_end: u64,
    end: u64,
    length: u64,
    state: Mutex<State>,
    changed: Notify,
}

enum State {
    Idle(UnreadBody),
    Lent { to: u64 },
    Closed,
}

/// The response from the offset `at` on.
struct UnreadBody {
    at: u64,
    chunk: Bytes,
    body: Body,
}

impl OpenResponse {
    /// Keeps a `body` that has the first `end` bytes of the version that `head` describes, unless that cannot be read in
    /// ranges.
    pub(crate) fn new(
        (head, varies): (SourceHead, bool),
        host: String,
        body: &mut Body,
        end: u64,
    ) -> Option<Arc<Self>> {
        let meta = Meta::of(&head, [0; 32]).filter(Meta::is_resumable)?;
        let first_piece = meta.layout.blocks_of(PieceIndex(0));
        Some(Arc::new(Self {
            head,
            varies,
            host,
            version: meta.version,
            first_piece_end: meta.layout.range_of_run(&first_piece).end,
            end,
            length: meta.layout.length()?,
            state: Mutex::new(State::Idle(UnreadBody {
                at: 0,
                chunk: Bytes::new(),
                body: std::mem::take(body),
            })),
            changed: Notify::new(),
        }))
    }

    /// Returns a body with the beginning of `range`, and its length. It waits for the read of the bytes just before.
    /// `None` means that the response is closed, or is at another place.
    pub(crate) async fn borrow(self: &Arc<Self>, range: &Range<u64>) -> Option<(Body, u64)> {
        let (from, to) = (range.start, range.end.min(self.end));
        if from >= to {
            return None;
        }
        loop {
            let mut changed = pin!(self.changed.notified());
            changed.as_mut().enable();
            {
                let mut state = self.state.lock();
                match std::mem::replace(&mut *state, State::Lent { to }) {
                    State::Idle(unread) if unread.at == from => {
                        let (of, unread) = (Arc::clone(self), Some(unread));
                        self.changed.notify_waiters();
                        return Some((BorrowedBody { of, unread, to }.boxed_unsync(), to - from));
                    }
                    other @ (State::Idle(_) | State::Lent { .. } | State::Closed) => *state = other,
                }
                let (State::Idle(UnreadBody { at, .. }) | State::Lent { to: at }) = *state else {
                    return None;
                };
                if !(at..=at.max(self.first_piece_end)).contains(&from) {
                    return None;
                }
            }
            changed.await;
        }
    }

    /// Whether it is open, and brings all the rest of the file.
    pub(crate) fn reaches_end(&self) -> bool {
        self.end == self.length && !matches!(*self.state.lock(), State::Closed)
    }

    /// Whether a read has it that ends at `offset` or earlier.
    pub(crate) fn is_lent_before(&self, offset: u64) -> bool {
        matches!(*self.state.lock(), State::Lent { to } if to <= offset)
    }

    pub(crate) const fn ends_at(&self, offset: u64) -> bool {
        self.end == offset
    }

    /// Waits until the response has ended.
    pub(crate) async fn closed(&self) {
        loop {
            let mut changed = pin!(self.changed.notified());
            changed.as_mut().enable();
            if matches!(*self.state.lock(), State::Closed) {
                break;
            }
            changed.await;
        }
        // Its connection returns to the pool a moment later.
        sleep(POOLING_TIME).await;
    }

    /// Ends the response, at the latest when its current read ends.
    pub(crate) fn close(&self) {
        *self.state.lock() = State::Closed;
        self.changed.notify_waiters();
    }

    fn take_back(self: &Arc<Self>, unread: UnreadBody) {
        let (mut state, offset) = (self.state.lock(), unread.at);
        if offset == self.end || matches!(*state, State::Closed) {
            drop(state);
            return self.close();
        }
        *state = State::Idle(unread);
        self.changed.notify_waiters();
        let this = Arc::downgrade(self);
        tokio::spawn(async move {
            sleep(MAX_IDLE_TIME).await;
            let is_idle =
                |it: &Arc<Self>| matches!(&*it.state.lock(), State::Idle(it) if it.at == offset);
            if let Some(this) = this.upgrade().filter(is_idle) {
                this.close();
            }
        });
    }
}

impl fmt::Debug for OpenResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OpenResponse(…)")
    }
}

/// The response up to the offset `to`. If this is dropped earlier, the response is closed.
struct BorrowedBody {
    of: Arc<OpenResponse>,
    unread: Option<UnreadBody>,
    to: u64,
}

impl hyper::body::Body for BorrowedBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let Self { of, unread, to } = self.get_mut();
        let Some(UnreadBody { at, chunk, body }) = unread else {
            return Poll::Ready(None);
        };
        while chunk.is_empty() {
            match ready!(Pin::new(&mut *body).poll_frame(cx)) {
                Some(Ok(frame)) => *chunk = frame.into_data().unwrap_or_default(),
                end => return Poll::Ready(end),
            }
        }
        let wanted = usize::try_from(*to - *at).unwrap_or(usize::MAX);
        let bytes = chunk.split_to(wanted.min(chunk.len()));
        *at += bytes.len() as u64;
        // A read may be dropped as soon as it has its last bytes.
        if let Some(unread) = unread.take_if(|it| it.at == *to) {
            of.take_back(unread);
        }
        Poll::Ready(Some(Ok(Frame::data(bytes))))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.unread.as_ref().map_or(0, |it| self.to - it.at))
    }
}

impl Drop for BorrowedBody {
    fn drop(&mut self) {
        if self.unread.is_some() {
            self.of.close();
        }
    }
}

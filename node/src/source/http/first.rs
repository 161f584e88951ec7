//! The first read of a resource, and whole-file reads.

use dfnode_tracker::{Meta, SourceFailure, SourceHead, Validators};
use hyper::StatusCode;
use hyper::header::{self, HeaderMap, HeaderName};

use super::{Answer, Read, range_header};
use crate::source::body::{Cut, Tail, Window};
use crate::source::failure::final_;
use crate::source::held::{Held, held};
use crate::source::memory::Step;
use crate::source::response::Response;
use crate::source::send::drain;

/// Size of the probe's range. This is one piece for most files, so the first lease has the usual size.
const PROBE_BYTES: u64 = 4 * 1024 * 1024;
/// Overlap compared between two responses that have no strong validator.
const OVERLAP_BYTES: u64 = 64 * 1024;
/// Headers that must match between two such responses.
const WORDS: [HeaderName; 5] = [
    header::ETAG,
    header::LAST_MODIFIED,
    header::CONTENT_TYPE,
    header::CONTENT_ENCODING,
    header::CONTENT_DISPOSITION,
];

impl Read<'_> {
    /// Performs a task's first read, which fetches the metadata and the first bytes in one response.
    pub(super) async fn probe(&self) -> Result<u64, Cut> {
        let (memory, key) = self.memory();
        match memory.step(key) {
            Step::Conditional | Step::Unconditional => {}
            step @ (Step::Whole | Step::Once) => return self.plain(step).await,
        }
        let asked = range_header(&(0..PROBE_BYTES));
        let answer = match self.asking.get(None, &asked).await {
            Ok(answer) => answer,
            // Some servers close the connection on a range request.
            Err(SourceFailure::Transient { .. }) if memory.has_trouble(key) => {
                return self.plain(Step::Whole).await;
            }
            Err(failure) => return Err(failure.into()),
        };
        match answer.held {
            Held::Part {
                first: 0,
                last,
                total: Some(total),
            } => self.first_part(answer, last + 1, total).await,
            Held::Whole { .. } | Held::Empty => self.whole(answer).await,
            Held::Part { .. } | Held::Unclear | Held::Nothing => {
                let failure = answer.failure();
                let is_busy = matches!(failure, SourceFailure::Busy { .. });
                if answer.held == Held::Nothing && is_busy && !memory.has_trouble(key) {
                    return Err(failure.into());
                }
                drain(answer.response).await;
                self.plain(Step::Whole).await
            }
        }
    }

    /// Handles a response with the first `have` bytes of the resource.
    async fn first_part(&self, answer: Answer, have: u64, total: u64) -> Result<u64, Cut> {
        if have < total && !names_version(&answer.head) {
            return self.in_two_answers(answer, have, total).await;
        }
        self.begin(answer, have).await
    }

    /// Delivers the first `have` bytes of a version that is either resumable or no longer than that.
    async fn begin(&self, answer: Answer, have: u64) -> Result<u64, Cut> {
        self.note_given(&answer);
        self.tell_head((answer.head, answer.is_chosen), 0).await?;
        let window = Window {
            can_resume: true,
            ..Window::all(Some(have))
        };
        self.sink.pump(answer.response, window, &answer.host).await
    }

    /// Delivers a response that contains the whole resource.
    async fn whole(&self, answer: Answer) -> Result<u64, Cut> {
        let length = answer.head.length;
        self.note_given(&answer);
        self.tell_head((answer.head, answer.is_chosen), 0).await?;
        let window = Window::all(length);
        self.sink.pump(answer.response, window, &answer.host).await
    }

    fn note_given(&self, answer: &Answer) {
        let (memory, key) = self.memory();
        if let Some(meta) = Meta::of(&answer.head, [0; 32]).filter(|meta| !meta.single) {
            memory.was_given(key, meta.version, answer.place.clone());
        }
    }

    /// Reads the resource with a plain GET (no condition, no range), which every server supports.
    pub(super) async fn plain(&self, step: Step) -> Result<u64, Cut> {
        let (memory, key) = self.memory();
        let read = self.plainly(step).await;
        let has_failed = match &read {
            Ok(_) | Err(Cut::Unwanted) => false,
            Err(Cut::Failed(failure)) => !matches!(failure, SourceFailure::Transient { .. }),
        };
        memory.note_plain(key, has_failed);
        read
    }

    async fn plainly(&self, step: Step) -> Result<u64, Cut> {
        let mut answer = self.asking.get(None, &HeaderMap::new()).await?;
        let host = &answer.host;
        let length = match answer.held {
            Held::Nothing => return Err(answer.failure().into()),
            Held::Whole { length } => length,
            Held::Empty => Some(0),
            Held::Part {
                first: 0,
                last,
                total,
            } if total.is_none_or(|total| total == last + 1) => {
                if total.is_none() && self.has_more(last + 1).await? {
                    let what = format!(
                        "{host} sends a part of the file and does not say how long all of it is"
                    );
                    return Err(final_(what).into());
                }
                Some(last + 1)
            }
            // The server caps its response size, but the rest can be requested.
            Held::Part { first: 0, last, .. } if names_version(&answer.head) => {
                return self.begin(answer, last + 1).await;
            }
            // Some servers send status 206 for every response.
            Held::Unclear if is_just_called_part(&answer.response) => {
                let as_whole = held(StatusCode::OK, answer.response.headers());
                as_whole.total()
            }
            Held::Part { .. } | Held::Unclear => {
                let what =
                    format!("{host} contradicts itself about which bytes of the file it sends");
                return Err(final_(what).into());
            }
        };
        let (memory, key) = self.memory();
        memory.go_down(key, step);
        (answer.head.length, answer.head.ranges) = (length, false);
        if step == Step::Once && self.asking.request.content.is_none() {
            answer.head.validators = Validators::default();
            answer.head.checksum = answer.head.digest.take().or(answer.head.checksum);
        }
        self.whole(answer).await
    }

    /// Whether the resource has bytes from `end` on.
    async fn has_more(&self, end: u64) -> Result<bool, SourceFailure> {
        let answer = self
            .asking
            .get(None, &range_header(&(end..end + 1)))
            .await?;
        Ok(answer.response.status() != StatusCode::RANGE_NOT_SATISFIABLE)
    }

    /// Reads a whole resource that has no strong validator. `first` contains `have` of its `total` bytes.
    ///
    /// Nothing proves that two responses have the same version, so this counts as a single read by one node. To limit
    /// the risk, the rest is requested before the first body is read, its headers must match, and the overlapping bytes
    /// must be equal. Otherwise this and later reads fall back to a single response.
    async fn in_two_answers(&self, first: Answer, have: u64, total: u64) -> Result<u64, Cut> {
        let (memory, key) = self.memory();
        let from = have.saturating_sub(OVERLAP_BYTES);
        let asked = range_header(&(from..total));
        let rest = self.asking.get(first.place.as_ref(), &asked).await?;
        let wanted = Held::Part {
            first: from,
            last: total - 1,
            total: Some(total),
        };
        let (one, two) = (first.response.headers(), rest.response.headers());
        if rest.held != wanted || !says_the_same(one, two) {
            drop((first, rest));
            return self.plain(Step::Once).await;
        }
        let head = SourceHead {
            ranges: false,
            ..first.head
        };
        self.tell_head((head, first.is_chosen), 0).await?;
        let mut seam = Tail::of(usize::try_from(have - from).unwrap_or(usize::MAX));
        let window = Window::all(Some(have));
        let given = self
            .sink
            .pump_between(first.response, window, &first.host, None, &mut seam)
            .await?;
        let window = Window {
            skip: have - from,
            ..Window::all(Some(total - from))
        };
        let more = self
            .sink
            .pump_between(
                rest.response,
                window,
                &rest.host,
                Some(&seam),
                &mut Tail::of(0),
            )
            .await;
        if matches!(more, Err(Cut::Failed(_))) {
            // The content changed, or the server timed out while the first body was being read.
            memory.go_down(key, Step::Once);
        }
        Ok(given + more?)
    }
}

/// Whether only the status marks a response as partial.
fn is_just_called_part(response: &Response) -> bool {
    let headers = response.headers();
    let kind = headers.get(header::CONTENT_TYPE);
    let is_in_parts = kind.is_some_and(|kind| kind.as_bytes().starts_with(b"multipart/byteranges"));
    response.status() == StatusCode::PARTIAL_CONTENT
        && !headers.contains_key(header::CONTENT_RANGE)
        && !is_in_parts
}

/// Whether the headers of two responses describe the same content.
fn says_the_same(one: &HeaderMap, two: &HeaderMap) -> bool {
    WORDS
        .iter()
        .all(|word| one.get_all(word).iter().eq(two.get_all(word).iter()))
}

/// Whether the head identifies a version, so that ranges can be combined safely.
fn names_version(head: &SourceHead) -> bool {
    head.digest.is_some() || head.validators.are_strong()
}

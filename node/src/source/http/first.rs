//! The first read of a resource, and the reads that bring all of it.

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

/// What a probe asks for: the first piece of most files, so that the first lease is of the usual size.
const PROBE_BYTES: u64 = 4 * 1024 * 1024;
/// Bytes that two answers without a strong validator have in common, to be compared.
const OVERLAP_BYTES: u64 = 64 * 1024;
/// What an answer says of the content's state besides its length, strong or not.
const WORDS: [HeaderName; 5] = [
    header::ETAG,
    header::LAST_MODIFIED,
    header::CONTENT_TYPE,
    header::CONTENT_ENCODING,
    header::CONTENT_DISPOSITION,
];

impl Read<'_> {
    /// The first read of a task: nothing is known, and this same answer brings the first bytes.
    pub(super) async fn probe(&self) -> Result<u64, Cut> {
        let (memory, key) = self.memory();
        match memory.step(key) {
            Step::Conditional | Step::Unconditional => {}
            step @ (Step::Whole | Step::Once) => return self.plain(step).await,
        }
        let asked = range_header(&(0..PROBE_BYTES));
        let answer = match self.asking.get(None, &asked).await {
            Ok(answer) => answer,
            // Some servers just hang up on a range.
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

    /// An answer that begins the resource, of which it has the first `have` bytes.
    async fn first_part(&self, answer: Answer, have: u64, total: u64) -> Result<u64, Cut> {
        if have < total && !names_version(&answer.head) {
            return self.in_two_answers(answer, have, total).await;
        }
        self.begin(answer, have).await
    }

    /// The first `have` bytes of a version that can be gone on with, or that they are all of.
    async fn begin(&self, answer: Answer, have: u64) -> Result<u64, Cut> {
        self.note_given(&answer);
        self.tell_head((answer.head, answer.is_chosen), 0).await?;
        let window = Window {
            can_resume: true,
            ..Window::all(Some(have))
        };
        self.sink.pump(answer.response, window, &answer.host).await
    }

    /// An answer with all of the resource.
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

    /// The resource by a GET without any condition or range, as every server understands it.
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
            // It sends no more at once, but can be asked for the rest.
            Held::Part { first: 0, last, .. } if names_version(&answer.head) => {
                return self.begin(answer, last + 1).await;
            }
            // Some servers call every answer a part.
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

    /// The whole of a resource without a strong validator, of which `first` brings `have` bytes of `total`.
    ///
    /// Nothing proves that two answers are of one state; so this is one reader's one read all the same, and all
    /// that can be done is done: the rest is asked for at once, before the first answer's body is read, it must say of
    /// itself all that the first said, and the end of the first must be its beginning, byte for byte. If not, one
    /// answer must bring all, now and next time.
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
            // It changed, or did not wait until the first answer was read.
            memory.go_down(key, Step::Once);
        }
        Ok(given + more?)
    }
}

/// Whether nothing but the status says that an answer is a part.
fn is_just_called_part(response: &Response) -> bool {
    let headers = response.headers();
    let kind = headers.get(header::CONTENT_TYPE);
    let is_in_parts = kind.is_some_and(|kind| kind.as_bytes().starts_with(b"multipart/byteranges"));
    response.status() == StatusCode::PARTIAL_CONTENT
        && !headers.contains_key(header::CONTENT_RANGE)
        && !is_in_parts
}

/// Whether two answers say the same of the content's state.
fn says_the_same(one: &HeaderMap, two: &HeaderMap) -> bool {
    WORDS
        .iter()
        .all(|word| one.get_all(word).iter().eq(two.get_all(word).iter()))
}

/// Whether two parts with this head are known to be of one version.
fn names_version(head: &SourceHead) -> bool {
    head.digest.is_some() || head.validators.are_strong()
}

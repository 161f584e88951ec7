//! A range of a version that is known, from whichever server behind the URL still has it.

use std::ops::Range;

use dfnode_tracker::{Meta, SourceFailure, Validators};
use hyper::header::{self, HeaderMap};
use tracing::debug;

use super::{Answer, Read, conditions, range_header};
use crate::source::body::{Cut, Window};
use crate::source::failure::final_;
use crate::source::held::Held;
use crate::source::judge::{Fit, Others};
use crate::source::memory::Step;
use crate::source::redact::host_of;
use crate::source::send::{Target, drain};

/// Number of responses with another version after which to give up. Several servers may share one name.
const MAX_OTHERS: usize = 5;
/// How many of those attempts are conditional. A failed condition transfers no body.
const MAX_FAILED_CONDITIONS: usize = 3;

impl Read<'_> {
    /// Reads a range of a known version.
    pub(super) async fn part(&self, meta: &Meta, range: Range<u64>) -> Result<u64, Cut> {
        let (memory, key) = self.memory();
        let mut place = memory.place(key, meta.version);
        let mut others = Others::default();
        let mut by_range = meta.ranges && memory.step(key) < Step::Whole;
        let mut has_condition = memory.step(key) != Step::Unconditional;
        let mut count = 0;
        while count < MAX_OTHERS {
            let is_conditional = has_condition && count < MAX_FAILED_CONDITIONS;
            let mut asked = HeaderMap::new();
            if is_conditional {
                asked.extend(unchanged_headers(&meta.validators));
            }
            if by_range {
                asked.extend(range_header(&range));
            }
            let asked = self.asking.get(place.as_ref(), &asked).await;
            if let Some(place) = place.take() {
                match asked {
                    Ok(answer) => {
                        if let Fit::Good(window) = answer.fit(meta, &range, is_conditional) {
                            return self
                                .give(meta, range.start, answer, window, Some(place))
                                .await;
                        }
                        drain(answer.response).await;
                    }
                    Err(failure) => {
                        debug!(%failure, "where redirects led before is no way any more");
                    }
                }
                // Signed URLs expire and mirrors disappear. Get a new redirect from the source.
                memory.leave_place(key);
                continue;
            }
            let answer = asked?;
            match answer.fit(meta, &range, is_conditional) {
                Fit::Good(window) => {
                    if !is_conditional && by_range {
                        memory.go_down(key, Step::Unconditional);
                    }
                    return self.give(meta, range.start, answer, window, None).await;
                }
                Fit::Other => {
                    count += 1;
                    if answer.response.status().is_success() {
                        others.add(answer.head);
                    }
                }
                Fit::Useless if is_conditional || by_range => {
                    let failure = answer.failure();
                    let is_busy = matches!(failure, SourceFailure::Busy { .. });
                    if answer.held == Held::Nothing && is_busy && !memory.has_trouble(key) {
                        return Err(failure.into());
                    }
                    // The server may be rejecting the condition or the range. Drop one of them.
                    if is_conditional && (answer.held == Held::Nothing || !by_range) {
                        has_condition = false;
                    } else {
                        by_range = false;
                    }
                    drain(answer.response).await;
                }
                Fit::Useless if answer.held == Held::Nothing => {
                    return Err(answer.failure().into());
                }
                Fit::Useless => return Err(self.contradicted(meta).into()),
            }
        }
        if others.contradict(meta) {
            return Err(self.contradicted(meta).into());
        }
        Err(SourceFailure::Changed.into())
    }

    /// Delivers bytes of a known version, starting at `offset`.
    async fn give(
        &self,
        meta: &Meta,
        offset: u64,
        answer: Answer,
        window: Window,
        place: Option<Target>,
    ) -> Result<u64, Cut> {
        let (memory, key) = self.memory();
        memory.was_given(key, meta.version, answer.place.or(place));
        self.tell_head((answer.head, answer.is_chosen), offset)
            .await?;
        self.sink.pump(answer.response, window, &answer.host).await
    }

    /// Handles a source that serves several versions at once: later reads use a single response.
    fn contradicted(&self, meta: &Meta) -> SourceFailure {
        let (memory, key) = self.memory();
        memory.go_down(key, Step::Once);
        if memory.has_seen(key, meta.version) {
            return SourceFailure::Changed;
        }
        // The version stays valid, because the hosts that received it may be able to continue.
        final_(format!(
            "{} gives this host another copy of the file than it gives others",
            host_of(&self.asking.request.url)
        ))
    }
}

/// Builds the precondition that the version is unchanged.
fn unchanged_headers(validators: &Validators) -> HeaderMap {
    conditions(validators, header::IF_MATCH, header::IF_UNMODIFIED_SINCE)
}

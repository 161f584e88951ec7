//! A read that goes on where a response ended early.

use std::mem::take;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use dfnode_http::{Resume, RetryPolicy};
use dfnode_tracker::source_retries::MAX_RETRY_AFTER;
use dfnode_tracker::{Extent, Meta, SourceFailure};
use tokio::time::sleep;
use url::Url;

use super::failure::transient;
use super::hedge::HedgedRead;
use crate::events::{Confirmed, HeadAt, SourceEvent};
use crate::{ReadRequest, Source};

/// What happens next in a [`ResumableRead`].
#[derive(Debug)]
pub enum ReadStep {
    /// A response begins. After the first one, say what you [want](ResumableRead::want) of it.
    Head(HeadAt),
    /// The validated version is current.
    Unchanged(Confirmed),
    /// The source sent bytes.
    Bytes {
        /// How many it sent.
        received: u64,
        /// The offset of `wanted` in the resource.
        at: u64,
        /// Those that continue the wanted range. There may be none.
        wanted: Bytes,
    },
    /// A request has failed or stalled, and another follows.
    Retrying {
        /// Why it failed.
        failure: SourceFailure,
        /// Whether all earlier steps are void, because nothing names the version and another response may differ.
        starts_over: bool,
    },
    /// The read is complete. Holds the resource's length if only the end of the body showed it.
    End(Option<u64>),
}

/// Reads a range of one version, in order, through as many responses as it takes. Dropping it cancels the read.
#[derive(Debug)]
pub struct ResumableRead {
    source: Source,
    first_request: ReadRequest,
    response: Option<HedgedRead>,
    resume: Resume,
    /// The version that is being read.
    meta: Option<Meta>,
    /// The pause before the next request.
    pause: Duration,
}

impl ResumableRead {
    /// Prepares a read that begins with `request`.
    pub fn new(source: &Source, request: ReadRequest, policy: RetryPolicy) -> Self {
        Self {
            source: source.clone(),
            first_request: request,
            response: None,
            resume: Resume::new(policy, 0..u64::MAX),
            meta: None,
            pause: Duration::ZERO,
        }
    }

    /// Names the version that the first head describes, and the bytes to read of it.
    pub fn want(&mut self, meta: Meta, range: Range<u64>) {
        self.meta = Some(meta);
        self.resume.want(range);
    }

    /// The URLs that the request for the last head or confirmation was redirected to.
    pub fn redirects(&self) -> Vec<Url> {
        let response = self.response.as_ref();
        response.map_or_default(|attempt| attempt.read.redirects())
    }

    /// Waits for the next step. Must not be called after the end or an error.
    ///
    /// # Errors
    /// If a retry cannot help, or the policy allows none.
    pub async fn next(&mut self) -> Result<ReadStep, SourceFailure> {
        loop {
            // The rest of a longer response may never end.
            if self.is_done() && self.length() != Some(self.resume.wanted().end) {
                return Ok(ReadStep::End(None));
            }
            let event = match self.next_event().await {
                Ok(event) => event,
                Err(_) if self.is_done() => return Ok(ReadStep::End(None)),
                Err(failure) if self.add_hedge() => {
                    let starts_over = false;
                    return Ok(ReadStep::Retrying {
                        failure,
                        starts_over,
                    });
                }
                Err(_) => continue,
            };
            let end = match event {
                Some(SourceEvent::Head(head)) => {
                    self.resume.begin(head.offset);
                    return Ok(ReadStep::Head(head));
                }
                Some(SourceEvent::Unchanged(confirmed)) => {
                    return Ok(ReadStep::Unchanged(confirmed));
                }
                Some(SourceEvent::Bytes(bytes)) => {
                    let (received, at) = (bytes.len() as u64, self.resume.wanted().start);
                    if let Some(wanted) = self.resume.accept(bytes) {
                        return Ok(ReadStep::Bytes {
                            received,
                            at,
                            wanted,
                        });
                    }
                    Err(transient("the source skips a part of the file"))
                }
                Some(SourceEvent::End(end)) => end.map(drop),
                None => Err(transient("the answer broke off")),
            };
            self.response = None;
            if let Some(step) = self.end_response(end)? {
                return Ok(step);
            }
        }
    }

    /// See [`HedgedRead::next`].
    async fn next_event(&mut self) -> Result<Option<SourceEvent>, SourceFailure> {
        if self.response.is_none() {
            if !self.pause.is_zero() {
                sleep(take(&mut self.pause)).await;
            }
            let rest = self.request_for_rest();
            let request = rest.unwrap_or_else(|| self.first_request.clone());
            self.response = Some(HedgedRead::start(&self.source, request));
        }
        match &mut self.response {
            Some(attempt) => attempt.next().await,
            None => Ok(None),
        }
    }

    /// Asks for the rest of a stalled response. Returns `false` if that cannot help.
    fn add_hedge(&mut self) -> bool {
        let can_resume = self.meta.as_ref().is_some_and(|meta| !meta.single);
        if can_resume
            && let Some(rest) = self.request_for_rest()
            && let Some(attempt) = &mut self.response
            && self.resume.retry(false).is_some()
        {
            attempt.add_hedge(self.source.clone(), rest);
            return true;
        }
        false
    }

    /// Decides how the read goes on. Returns `None` if the next response simply follows.
    fn end_response(
        &mut self,
        end: Result<(), SourceFailure>,
    ) -> Result<Option<ReadStep>, SourceFailure> {
        let starts_over = self.meta.as_ref().is_some_and(|meta| meta.single);
        let is_complete = end.is_ok();
        let failure = match end {
            Ok(()) if self.meta.is_none() || self.is_done() => {
                return Ok(Some(ReadStep::End(None)));
            }
            Ok(()) if self.length().is_none() => {
                return Ok(Some(ReadStep::End(Some(self.resume.offset()))));
            }
            Ok(()) => transient("the source sends less than it was asked for"),
            Err(failure) => failure,
        };
        let asked_pause = match failure {
            SourceFailure::Transient { .. } if self.is_done() && !starts_over => {
                return Ok(Some(ReadStep::End(None)));
            }
            SourceFailure::Transient { .. } => Duration::ZERO,
            SourceFailure::Busy { retry_after_ms, .. } if !failure.is_over_quota() => {
                Duration::from_millis(retry_after_ms)
            }
            SourceFailure::Busy { .. }
            | SourceFailure::Changed
            | SourceFailure::Final { .. }
            | SourceFailure::Refused { .. }
            | SourceFailure::NotFound => return Err(failure),
        };
        let is_complete = is_complete && !starts_over;
        let pause = if failure.is_gap() {
            self.resume.retry_in_gap()
        } else {
            self.resume.retry(is_complete)
        };
        let Some(pause) = pause.filter(|_| asked_pause <= MAX_RETRY_AFTER) else {
            return Err(failure);
        };
        self.pause = pause.max(asked_pause);
        if starts_over {
            self.meta = None;
        }
        let is_normal = is_complete && !self.resume.is_failing();
        Ok((!is_normal).then_some(ReadStep::Retrying {
            failure,
            starts_over,
        }))
    }

    /// The request for the missing bytes, once the version is known.
    fn request_for_rest(&self) -> Option<ReadRequest> {
        let (meta, wanted) = (self.meta.clone()?, self.resume.wanted());
        let first = meta.layout.block_at(wanted.start)?;
        let last = meta.layout.block_at(wanted.end.checked_sub(1)?)?;
        let run = first.0..last.0 + 1;
        let mut request = self.first_request.clone();
        (request.what.extent, request.what.from) = (Extent::Blocks { meta, run }, wanted.start);
        Some(request)
    }

    fn length(&self) -> Option<u64> {
        self.meta.as_ref()?.layout.length()
    }

    fn is_done(&self) -> bool {
        self.meta.is_some() && self.resume.wanted().is_empty()
    }
}

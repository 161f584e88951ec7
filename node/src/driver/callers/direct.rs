//! Direct downloads, which read from the source and bypass both peers and the cache.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfnode_base::ambient::{self, Clock};
use dfnode_base::limits::{ByteRate, Limiter};
use dfnode_gossip::Now;
use dfnode_source::{HeadAt, SourceEvent, SourceRequest};
use dfnode_store::whole_digest::Algorithm;
use dfnode_store::{Returns, RoomWatch};
use dfnode_tracker::{Digest, Extent, Meta, SourceFailure, SourceHead, TaskId};
use tokio::time::sleep;

use super::direct_sink::Sink;
use super::job::DownloadJob;
use crate::driver::context::DriverContext;
use crate::driver::reads::for_source;
use crate::driver::tasks::wanted;
use crate::get::{GetError, GetEvent, GetProgress, GetRequest, GetSummary, Started};

/// Maximum number of consecutive reads that fail without progress.
const MAX_FAILURES: u32 = 5;
/// Base of the exponential backoff between retries.
const FIRST_BACKOFF: Duration = Duration::from_millis(200);
/// How long all retries together may go without progress. A single read has the same timeout.
const MAX_SILENCE: Duration = Duration::from_secs(290);
/// A file that changes more often during one download is assumed to differ in every response.
const MAX_RESTARTS: u32 = 3;
/// The download fails if the source asks for a longer backoff.
const MAX_BACKOFF: Duration = Duration::from_mins(1);

/// A download returns to the cache only while it has delivered at most 1/N of what remains. The caller has to wait
/// while the delivered bytes are fetched again.
const MAX_GIVEN_PART: u64 = 4;

/// Serves one caller from the source until the download ends or the caller leaves.
///
/// If `space` finds free space in the cache first, returns the caller's record of failed returns to the cache.
pub(super) async fn run(
    context: &DriverContext,
    task: TaskId,
    id: String,
    job: &DownloadJob,
    mut space: Option<RoomWatch>,
) -> Option<Returns> {
    let (request, sender) = (Arc::clone(&job.request), &job.sender);
    let timeout = request.timeout.unwrap_or(Duration::MAX);
    let ended = tokio::select! {
        biased;
        () = sender.gone() => return None,
        () = context.stop.cancelled() => return None,
        () = sleep(timeout) => Err(GetError::Timeout.into()),
        ended = serve(context, task, id, job, space.as_mut()) => ended,
    };
    match ended {
        // The caller may have left.
        Ok(summary) => drop(sender.send(GetEvent::Done(summary))),
        Err(Stop::Failed(error)) => sender.fail(error),
        Err(Stop::CacheHasRoom) => {
            sender.send(GetEvent::Restarted).ok()?;
            return space.map(|space| space.returns());
        }
    }
    None
}

/// Why a download from the source ends early.
enum Stop {
    Failed(GetError),
    /// The cache has free space again.
    CacheHasRoom,
}

impl From<GetError> for Stop {
    fn from(error: GetError) -> Self {
        Self::Failed(error)
    }
}

/// A download under way.
struct Direct<'a> {
    context: &'a DriverContext,
    job: &'a DownloadJob,
    task: TaskId,
    id: String,
    limiter: Limiter,
    sink: Sink,
    meta: Option<Meta>,
    /// The contiguous range that has been read.
    done: Range<u64>,
    /// The highest offset reached, including by discarded attempts.
    furthest: u64,
    /// Whether only plain GETs are sent, because the source's responses were inconsistent.
    is_plain: bool,
    /// The digest of the first attempt, if it differed from the one that the source announced.
    doubted: Option<Digest>,
    space: Option<&'a mut RoomWatch>,
}

async fn serve(
    context: &DriverContext,
    task: TaskId,
    id: String,
    job: &DownloadJob,
    space: Option<&mut RoomWatch>,
) -> Result<GetSummary, Stop> {
    let began = Clock::now();
    let rate = job.request.local_limit.and_then(std::num::NonZeroU64::new);
    let mut direct = Direct {
        context,
        job,
        task,
        id,
        limiter: Limiter::of(rate.map(ByteRate::per_sec).or(context.limits.task)),
        sink: new_sink(context, &job.request).await?,
        meta: None,
        done: 0..0,
        furthest: 0,
        is_plain: false,
        doubted: None,
        space,
    };
    loop {
        direct.read_all().await?;
        if let Some(summary) = direct.finish(began).await? {
            return Ok(summary);
        }
        direct.start_over().await?;
    }
}

impl Direct<'_> {
    /// Reads all extents, with retries. Falls back to a plain GET if the source's responses are inconsistent.
    async fn read_all(&mut self) -> Result<(), Stop> {
        let (mut failures, mut restarts) = (0, 0);
        let mut advanced = Clock::now();
        while let Some(extent) = self.next_extent() {
            let read = self.read(extent).await?;
            let has_advanced = self.done.end > self.furthest;
            self.furthest = self.furthest.max(self.done.end);
            let Err(failure) = read else {
                failures = 0;
                advanced = Clock::now();
                continue;
            };
            if has_advanced {
                failures = 1;
                advanced = Clock::now();
            } else {
                failures += 1;
            }
            let is_silent = Clock::now().saturating_since(advanced) >= MAX_SILENCE;
            let pause = match &failure {
                SourceFailure::Transient { .. } => FIRST_BACKOFF * (1 << failures.min(8)),
                SourceFailure::Busy { retry_after_ms, .. } => {
                    Duration::from_millis(*retry_after_ms)
                }
                SourceFailure::Changed if restarts < MAX_RESTARTS => {
                    restarts += 1;
                    self.start_over().await?;
                    FIRST_BACKOFF
                }
                SourceFailure::Changed | SourceFailure::Final { .. }
                    if self.can_try_plain_get() =>
                {
                    self.is_plain = true;
                    self.start_over().await?;
                    continue;
                }
                SourceFailure::Changed
                | SourceFailure::Final { .. }
                | SourceFailure::Refused { .. }
                | SourceFailure::NotFound => return Err(GetError::from(failure).into()),
            };
            if failures > MAX_FAILURES || pause > MAX_BACKOFF || is_silent {
                return Err(GetError::from(failure).into());
            }
            if self.meta.as_ref().is_some_and(|meta| meta.single) {
                // Another read of it may give other bytes.
                self.start_over().await?;
            }
            let wait = self.job.sender.wait_reason();
            wait.note_failure(&self.job.request.url, &failure, MAX_FAILURES + 1);
            sleep(pause).await;
        }
        Ok(())
    }

    /// Whether a plain GET was not tried yet.
    fn can_try_plain_get(&self) -> bool {
        let request = for_source(&self.job.request, Extent::Probe, Vec::new());
        !self.is_plain && !self.context.source.is_exhausted(&request)
    }

    /// The extent that remains to be read, if any.
    fn next_extent(&self) -> Option<Extent> {
        let Some(meta) = &self.meta else {
            return Some(Extent::Probe);
        };
        let blocks = meta.layout.blocks()?;
        let wanted = self.wanted(meta.layout.length()?);
        let at = self.done.end.max(wanted.start);
        if at >= wanted.end {
            return None;
        }
        let first = meta.layout.block_at(at)?.0;
        let last = meta.layout.block_at(wanted.end - 1)?.0;
        Some(Extent::Blocks {
            meta: meta.clone(),
            run: first..(last + 1).min(blocks),
        })
    }

    fn wanted(&self, length: u64) -> Range<u64> {
        wanted(self.job.request.range, Some(length))
    }

    /// Whether the caller's range has arrived, and more may follow. The rest of the response may never end.
    fn is_past_range(&self) -> bool {
        let length = self.meta.as_ref().and_then(|meta| meta.layout.length());
        let end = wanted(self.job.request.range, length).end;
        self.done.end >= end && length != Some(end)
    }

    /// Performs one read. The outer error ends the download; the inner one is the source's and may be retried.
    async fn read(&mut self, extent: Extent) -> Result<Result<(), SourceFailure>, Stop> {
        let limits = vec![self.context.limits.download.clone(), self.limiter.clone()];
        let request = SourceRequest {
            from: self.done.end,
            plain: self.is_plain,
            ..for_source(&self.job.request, extent, limits)
        };
        let mut answer = self.context.source.read(request);
        let mut at = 0;
        while let Some(event) = answer.next().await {
            match event {
                SourceEvent::Head(HeadAt { head, offset, .. }) => {
                    at = offset;
                    if self.meta.is_none() {
                        self.begin(&head)?;
                    }
                    if offset > self.done.end {
                        self.done = offset..offset;
                    }
                }
                SourceEvent::Bytes(bytes) => {
                    self.context.stats.from_source.add(bytes.len() as u64);
                    self.job.sender.wait_reason().reset_source();
                    at = self.write(at, bytes).await?;
                    if self.is_past_range() {
                        return Ok(Ok(()));
                    }
                    if self.can_come_back().await {
                        return Err(Stop::CacheHasRoom);
                    }
                }
                SourceEvent::Unchanged(_) => {}
                SourceEvent::End(Ok(_)) => {
                    if let Some(meta) = self
                        .meta
                        .as_mut()
                        .filter(|meta| meta.layout.length().is_none())
                    {
                        meta.layout = meta.layout.ended_at(at);
                        if self.sink.may_be_shown_again() {
                            self.tell_start()?;
                        }
                    }
                    return Ok(Ok(()));
                }
                SourceEvent::End(Err(failure)) => return Ok(Err(failure)),
            }
        }
        Ok(Err(SourceFailure::Transient {
            what: "the answer broke off".to_owned(),
        }))
    }

    async fn can_come_back(&mut self) -> bool {
        // Without a validator, the next read would count as another version.
        let meta = self.meta.as_ref().filter(|meta| !meta.single);
        let Some(length) = meta.and_then(|meta| meta.layout.length()) else {
            return false;
        };
        let wanted = self.wanted(length);
        let left = wanted.end.saturating_sub(self.done.end);
        let given = self.done.end.saturating_sub(wanted.start);
        if given > left / MAX_GIVEN_PART {
            return false;
        }
        match &mut self.space {
            Some(space) => space.is_there(length, left).await,
            None => false,
        }
    }

    fn begin(&mut self, head: &SourceHead) -> Result<(), GetError> {
        let too_large = || GetError::SourceFailed {
            what: "the file is larger than this node can handle".to_owned(),
        };
        let meta = Meta::of(head, ambient::random_bytes()).ok_or_else(too_large)?;
        if let Some(stated) = self.stated(&meta) {
            self.sink.hash_by(Algorithm::of(stated));
        }
        self.meta = Some(meta);
        self.tell_start()
    }

    fn tell_start(&self) -> Result<(), GetError> {
        let Some(meta) = &self.meta else {
            return Ok(());
        };
        self.tell(GetEvent::Started(Started {
            id: self.id.clone(),
            task: self.task,
            version: meta.version,
            length: meta.layout.length(),
            file: self.sink.shown(),
        }))
    }

    async fn write(&mut self, at: u64, bytes: Bytes) -> Result<u64, GetError> {
        let end = at + bytes.len() as u64;
        let length = self.meta.as_ref().and_then(|meta| meta.layout.length());
        let wanted = self.wanted(length.unwrap_or(u64::MAX));
        let sender = &self.job.sender;
        let tell = |fresh: Range<u64>| {
            let done_bytes = fresh.end - wanted.start;
            let progress = GetProgress {
                done_bytes,
                length: length.map(|_| wanted.end - wanted.start),
                from_source: done_bytes,
                contiguous: fresh.end,
                runs: vec![fresh],
                ..GetProgress::default()
            };
            sender
                .send(GetEvent::Progress(progress))
                .map_err(|_| GetError::Cancelled)
        };
        self.sink.write(at, bytes, &wanted, tell).await?;
        self.done.end = self.done.end.max(end);
        Ok(end)
    }

    async fn start_over(&mut self) -> Result<(), GetError> {
        self.done = 0..0;
        if self.meta.take().is_some() {
            self.sink = new_sink(self.context, &self.job.request).await?;
            self.tell(GetEvent::Restarted)?;
        }
        Ok(())
    }

    fn tell(&self, event: GetEvent) -> Result<(), GetError> {
        self.job.sender.send(event).map_err(|_| GetError::Cancelled)
    }

    /// The digest that the source announces, if the caller wants the whole file and named no digest.
    fn stated<'m>(&self, meta: &'m Meta) -> Option<&'m Digest> {
        let request = &self.job.request;
        let is_asked = expected(request).is_none() && request.range.is_none();
        meta.digest.as_ref().filter(|_| is_asked)
    }

    /// Verifies the download. Returns `None` if it must be repeated: its digest differs from the announced one, and
    /// only a second read shows which is wrong.
    async fn finish(&mut self, began: Now) -> Result<Option<GetSummary>, GetError> {
        let meta = self.meta.as_ref();
        let length = meta
            .and_then(|meta| meta.layout.length())
            .unwrap_or(self.done.end);
        let wanted = self.wanted(length);
        let named = expected(&self.job.request);
        let stated = meta.and_then(|meta| self.stated(meta));
        let (mut digest, mut note) = (None, None);
        if let Some(expected) = named.or(stated) {
            let got = self.sink.digest(Algorithm::of(expected), length).await?;
            let is_right = got == *expected;
            let is_doubted = named.is_none() && !is_right;
            if is_doubted && self.doubted.is_none() {
                self.doubted = Some(got);
                return Ok(None);
            }
            if is_doubted && self.doubted.as_ref() == Some(&got) {
                note = Some(format!(
                    "the server announces {expected}, but the file that it sent, twice, is {got}: compare that with what \
                     its publisher says"
                ));
            } else if !is_right {
                let (expected, got) = (expected.to_string(), got.to_string());
                return Err(GetError::DigestMismatch { expected, got });
            }
            digest = Some(got);
        }
        let bytes = wanted.end - wanted.start;
        Ok(Some(GetSummary {
            bytes,
            seconds: (Clock::now() - began).as_secs_f64(),
            from_source: bytes,
            digest_checked: digest.is_some() && note.is_none(),
            digest,
            note,
            ..GetSummary::default()
        }))
    }
}

/// Uses a pipe if the caller accepts one, because the content may be larger than this host's disk.
async fn new_sink(context: &DriverContext, request: &GetRequest) -> Result<Sink, GetError> {
    if request.pipe {
        let first = request.range.map_or(0, |(first, _)| first);
        return Sink::pipe(first, expected(request));
    }
    Sink::file(&context.data).await
}

/// The digest that the caller expects. A range cannot be checked against it.
fn expected(request: &GetRequest) -> Option<&Digest> {
    let named = request.content.as_ref().map(|content| &content.digest);
    let expected = request.digest.as_ref().or(named);
    expected.filter(|_| request.range.is_none())
}

//! Direct downloads, which read from the source and bypass both peers and the cache.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfnode_api::get::{GetError, GetEvent, GetProgress, GetRequest, GetSummary, Started};
use dfnode_base::ambient::{self, Clock};
use dfnode_base::backoff::Backoff;
use dfnode_base::limits::{ByteRate, Limiter};
use dfnode_gossip::Now;
use dfnode_http::RetryPolicy;
use dfnode_source::hubs::{Expected, FileHasher};
use dfnode_source::{HeadAt, ReadStep, ResumableRead};
use dfnode_store::whole_digest::Algorithm;
use dfnode_store::{Returns, SpaceWatch};
use dfnode_tracker::source_retries::{
    INITIAL_BACKOFF, MAX_FAILURES, MIN_RETRY_TIME, NO_BYTE_TIMEOUT,
};
use dfnode_tracker::{Digest, Extent, Meta, SourceFailure, SourceHead, TaskId};
use tokio::time::{Instant, sleep};

use super::direct_sink::Sink;
use super::job::DownloadJob;
use super::report::{Context, Report};
use crate::driver::context::DriverContext;
use crate::driver::tasks::wanted;

/// The limits of a coordinator, but with longer pauses: each attempt may cost the source a whole copy.
const RETRIES: RetryPolicy = RetryPolicy::new(
    Backoff::new(
        INITIAL_BACKOFF,
        INITIAL_BACKOFF.saturating_mul(1 << MAX_FAILURES),
    ),
    MAX_FAILURES,
)
.lasting(MIN_RETRY_TIME, NO_BYTE_TIMEOUT);
/// A file that changes more often during one download is assumed to differ in every response.
const MAX_RESTARTS: u32 = 3;

/// A download returns to the cache only while it has delivered at most 1/N of what remains. The caller has to wait
/// while the delivered bytes are fetched again.
const MAX_GIVEN_PART: u64 = 4;

/// Serves one caller from the source until the download ends or the caller leaves.
///
/// If `space` finds free space in the cache first, returns the caller's record of failed returns to the cache.
pub(super) async fn run(
    context: &Context,
    task: TaskId,
    job: &DownloadJob,
    mut space: Option<SpaceWatch>,
) -> Option<Returns> {
    let (request, sender) = (Arc::clone(&job.request), &job.sender);
    let timeout = request.timeout.unwrap_or(Duration::MAX);
    let ended = tokio::select! {
        biased;
        () = sender.gone() => return None,
        () = context.stop.cancelled() => return None,
        () = sleep(timeout) => Err(GetError::Timeout.into()),
        ended = serve(context, task, job, space.as_mut()) => ended,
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
    limiter: Limiter,
    sink: Sink,
    /// Set if the caller wants all of a file with a git digest.
    git: Option<FileHasher>,
    meta: Option<Meta>,
    /// When the source named that version.
    named: Instant,
    /// Whether only plain GETs are sent, because the source's responses were inconsistent.
    is_plain: bool,
    /// The digest of the first attempt, if it differed from the one that the source announced.
    doubted: Option<Digest>,
    space: Option<&'a mut SpaceWatch>,
}

async fn serve(
    context: &Context,
    task: TaskId,
    job: &DownloadJob,
    space: Option<&mut SpaceWatch>,
) -> Result<GetSummary, Stop> {
    let began = Clock::now();
    if let Some(why) = job.request.unshared() {
        let url = dfnode_source::Redacted(&job.request.url);
        tracing::info!(%url, why, task = %task.short(), "the file is not shared with other hosts");
        context.stats.unshared.add(1);
    }
    let rate = job.request.local_limit.and_then(std::num::NonZeroU64::new);
    let mut direct = Direct {
        context,
        job,
        task,
        limiter: rate
            .map(ByteRate::per_sec)
            .map_or_else(|| context.limits.task.sibling(), Limiter::new),
        sink: new_sink(context, &job.request).await?,
        git: None,
        meta: None,
        named: Instant::now(),
        is_plain: false,
        doubted: None,
        space,
    };
    loop {
        direct.read_all().await?;
        if let Some(summary) = direct.finish(began).await? {
            if let Some(meta) = direct.meta.filter(|_| job.request.content.is_none()) {
                let (version, named) = (meta.version, direct.named);
                context
                    .request(|noted| Report::Bypassed(task, version, named, noted))
                    .await;
            }
            return Ok(summary);
        }
        direct.start_over().await?;
    }
}

impl Direct<'_> {
    /// Reads the caller's range. Falls back to a plain GET if the source's responses are inconsistent.
    async fn read_all(&mut self) -> Result<(), Stop> {
        let mut restarts = 0;
        while let Err(failure) = self.read().await? {
            let is_changed = failure == SourceFailure::Changed;
            let is_final = matches!(failure, SourceFailure::Final { .. });
            if is_changed && restarts < MAX_RESTARTS {
                restarts += 1;
                sleep(INITIAL_BACKOFF).await;
            } else if (is_changed || is_final) && self.can_try_plain_get() {
                self.is_plain = true;
            } else {
                return Err(GetError::from(failure).into());
            }
            self.start_over().await?;
        }
        Ok(())
    }

    /// Whether a plain GET was not tried yet.
    fn can_try_plain_get(&self) -> bool {
        let request = self.job.request.for_source(Extent::Probe, Vec::new());
        !self.is_plain && !self.context.source.has_plain_get_failed(&request)
    }

    fn length(&self) -> Option<u64> {
        self.meta.as_ref()?.layout.length()
    }

    fn wanted(&self) -> Range<u64> {
        wanted(self.job.request.range, self.length())
    }

    /// Reads one version, with retries. The outer error ends the download; the inner one is the source's.
    async fn read(&mut self) -> Result<Result<(), SourceFailure>, Stop> {
        let limits = vec![self.context.limits.download.clone(), self.limiter.clone()];
        let mut request = self.job.request.for_source(Extent::Probe, limits);
        request.set_plain(self.is_plain);
        let mut read = ResumableRead::new(&self.context.source, request, RETRIES);
        let wait = self.job.sender.wait_reason();
        loop {
            match read.next().await {
                Ok(ReadStep::Head(HeadAt { head, .. })) if self.meta.is_none() => {
                    let meta = self.begin(&head)?;
                    read.want(meta, self.wanted());
                }
                Ok(ReadStep::Head(_) | ReadStep::Unchanged(_)) => {}
                Ok(ReadStep::Bytes {
                    received,
                    at,
                    wanted,
                }) => {
                    self.context.stats.from_source.add(received);
                    wait.reset_source();
                    let end = self.write(at, wanted).await?;
                    if self.can_come_back(end).await {
                        return Err(Stop::CacheHasRoom);
                    }
                }
                Ok(ReadStep::Retrying {
                    failure,
                    starts_over,
                }) => {
                    if starts_over {
                        self.start_over().await?;
                    }
                    wait.note_failure(&self.job.request.url, &failure, MAX_FAILURES);
                }
                Ok(ReadStep::End(length)) => {
                    if let Some((meta, length)) = self.meta.as_mut().zip(length) {
                        meta.layout = meta.layout.ended_at(length);
                        if self.sink.may_be_shown_again() {
                            self.tell_start()?;
                        }
                    }
                    return Ok(Ok(()));
                }
                Err(failure @ SourceFailure::Final { .. }) => {
                    wait.note_failure(&self.job.request.url, &failure, MAX_FAILURES);
                    return Ok(Err(failure));
                }
                Err(failure) => return Ok(Err(failure)),
            }
        }
    }

    async fn can_come_back(&mut self, at: u64) -> bool {
        // Without a validator, the next read would count as another version.
        let meta = self.meta.as_ref().filter(|meta| !meta.single);
        let Some(length) = meta.and_then(|meta| meta.layout.length()) else {
            return false;
        };
        let wanted = self.wanted();
        let left = wanted.end.saturating_sub(at);
        let given = at.saturating_sub(wanted.start);
        if left == 0 || given > left / MAX_GIVEN_PART {
            return false;
        }
        match &mut self.space {
            Some(space) => space.is_there(length, left).await,
            None => false,
        }
    }

    fn begin(&mut self, head: &SourceHead) -> Result<Meta, GetError> {
        let too_large = || GetError::SourceFailed {
            what: "the file is larger than this node can handle".to_owned(),
        };
        let meta = Meta::of(head, ambient::random_bytes()).ok_or_else(too_large)?;
        if let Some(stated) = self.stated(&meta) {
            self.sink.hash_by(Algorithm::of(stated));
        }
        let request = &self.job.request;
        let in_git = request
            .expected()
            .filter(|it| it.is_in_git() && request.range.is_none());
        self.git = in_git.map(Expected::hasher);
        (self.meta, self.named) = (Some(meta.clone()), Instant::now());
        self.tell_start().map(|()| meta)
    }

    fn tell_start(&self) -> Result<(), GetError> {
        let Some(meta) = &self.meta else {
            return Ok(());
        };
        self.tell(GetEvent::Started(Started {
            id: self.task.short(),
            task: self.task,
            version: meta.version,
            length: meta.layout.length(),
            file: self.sink.shown(),
        }))
    }

    /// Delivers `bytes`, and returns the offset that follows them.
    async fn write(&mut self, at: u64, bytes: Bytes) -> Result<u64, GetError> {
        if bytes.is_empty() {
            return Ok(at);
        }
        let (wanted, fresh) = (self.wanted(), at..at + bytes.len() as u64);
        let (end, done_bytes) = (fresh.end, fresh.end - wanted.start);
        let progress = GetEvent::Progress(GetProgress {
            done_bytes,
            length: self.length().map(|_| wanted.end - wanted.start),
            from_source: done_bytes,
            contiguous: end,
            runs: vec![fresh],
            ..GetProgress::default()
        });
        if let Some(git) = &mut self.git {
            git.update(&bytes);
        }
        let sender = &self.job.sender;
        let tell = || sender.send(progress).map_err(|_| GetError::Cancelled);
        self.sink.write(at, bytes, tell).await?;
        Ok(end)
    }

    async fn start_over(&mut self) -> Result<(), GetError> {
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
        if let Some(git) = &self.git {
            let read = self.job.request.for_source(Extent::Probe, Vec::new());
            self.context.source.verify(&read, git, true).await?;
        }
        let (meta, wanted) = (self.meta.as_ref(), self.wanted());
        let named = expected(&self.job.request);
        let stated = meta.and_then(|meta| self.stated(meta));
        let unshared = self.job.request.unshared();
        let (mut digest, mut note) = (
            None,
            unshared.map(|why| format!("not shared with other hosts: {why}")),
        );
        let mut digest_checked = false;
        if let Some(expected) = named.or(stated) {
            let got = self
                .sink
                .digest(Algorithm::of(expected), wanted.end)
                .await?;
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
            (digest, digest_checked) = (Some(got), is_right);
        }
        let bytes = wanted.end - wanted.start;
        Ok(Some(GetSummary {
            bytes,
            seconds: (Clock::now() - began).as_secs_f64(),
            from_source: bytes,
            digest_checked,
            digest,
            note,
            ..GetSummary::default()
        }))
    }
}

/// Uses a pipe if the caller accepts one, because the content may be larger than this host's disk.
async fn new_sink(context: &DriverContext, request: &GetRequest) -> Result<Sink, GetError> {
    if request.pipe {
        return Sink::pipe(expected(request));
    }
    Sink::file(&context.data).await
}

/// The digest that the caller expects. A range cannot be checked against it.
fn expected(request: &GetRequest) -> Option<&Digest> {
    let named = request.content.as_ref().map(|content| &content.digest);
    let expected = request.digest.as_ref().or(named);
    expected.filter(|_| request.range.is_none())
}

#[cfg(test)]
mod tests {
    use dfnode_http::Resume;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_begun_download_retries_for_fifteen_seconds() {
        let (mut resume, began) = (Resume::new(RETRIES, 0..100), Instant::now());
        resume.begin(0);
        while let Some(pause) = resume.retry(false) {
            sleep(pause).await;
        }
        assert!((15..18).contains(&began.elapsed().as_secs()));
    }
}

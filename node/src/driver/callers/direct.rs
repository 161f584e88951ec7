//! Direct downloads, which read from the source and bypass both peers and the cache.

use dfnode_api::get::{GetError, GetEvent, GetSummary};
use dfnode_api::wanted_range::part_of;
use dfnode_base::ambient;
use dfnode_base::backoff::Backoff;
use dfnode_base::limits::{ByteRate, Limiter};
use dfnode_http::RetryPolicy;
use dfnode_source::{HeadAt, ReadStep, ResumableRead};
use dfnode_store::{CacheRetries, SpaceWatch};
use dfnode_tracker::source_retries::{
    INITIAL_BACKOFF, MAX_FAILURES, MIN_RETRY_TIME, NO_BYTE_TIMEOUT,
};
use dfnode_tracker::{Digest, Extent, Meta, SourceFailure, TaskId};
use tokio::time::{Instant, sleep};

use super::background_events::{CallerReport, Context};
use super::caller_request::DownloadJob;
use super::stream::{ByteOrigin, Recipient, Stream, credit_reused};

/// The limits of a coordinator, but with longer pauses: each attempt may cost the source a whole copy.
pub(super) const RETRIES: RetryPolicy = RetryPolicy::new(
    Backoff::new(
        INITIAL_BACKOFF,
        INITIAL_BACKOFF.saturating_mul(1 << MAX_FAILURES),
    ),
    MAX_FAILURES,
)
.lasting(MIN_RETRY_TIME, NO_BYTE_TIMEOUT);
/// A file that changes more often during one download is assumed to differ in every response.
const MAX_RESTARTS: u32 = 3;
/// A source's first response brings this much. A range in it needs no second request, which a URL may not allow.
const FIRST_RESPONSE_BYTES: u64 = 4 * 1024 * 1024;

/// A download returns to the cache only while it has delivered at most 1/N of what remains. The caller has to wait
/// while the delivered bytes are fetched again.
pub(super) const MAX_GIVEN_PART: u64 = 4;

/// Serves one caller from the source until the download ends or the caller leaves.
///
/// If `space` finds free space in the cache first, returns the caller's record of failed returns to the cache. A
/// sparse range returns there too if the source is down or cannot skip to it.
pub(super) async fn run(
    context: &Context,
    task: TaskId,
    job: &DownloadJob,
    mut space: Option<SpaceWatch>,
) -> Option<CacheRetries> {
    let (to, sender) = (job.recipient(context, task), &job.sender);
    match to
        .attend(serve(context, to, job.is_sparse, space.as_mut()))
        .await
    {
        // The caller may have left.
        Ok(summary) => drop(sender.send(GetEvent::Done(summary))),
        Err(StopReason::Failed(error)) => sender.fail(error),
        Err(StopReason::NeedsCluster) => return Some(CacheRetries::default()),
        Err(StopReason::CacheHasRoom) => {
            sender.send(GetEvent::Restarted).ok()?;
            return space.map(|space| space.returns());
        }
    }
    None
}

/// Why a download from the source ends early.
enum StopReason {
    Failed(GetError),
    /// The cache has free space again.
    CacheHasRoom,
    /// A sparse range must be shared after all. The caller has received nothing yet.
    NeedsCluster,
}

impl From<GetError> for StopReason {
    fn from(error: GetError) -> Self {
        Self::Failed(error)
    }
}

/// A download under way.
struct DirectDownload<'a> {
    to: Recipient<'a>,
    limits: Vec<Limiter>,
    /// Present once the version is known.
    stream: Option<Stream<'a>>,
    /// When the source named that version.
    named: Instant,
    /// Whether only plain GETs are sent, because the source's responses were inconsistent.
    is_plain: bool,
    is_sparse: bool,
    /// The digest of the first attempt, if it differed from the one that the source announced.
    doubted: Option<Digest>,
    space: Option<&'a mut SpaceWatch>,
}

/// The rate limits of a read that only serves this caller.
pub(super) fn limits_of(to: Recipient<'_>) -> Vec<Limiter> {
    let limits = &to.context.limits;
    let rate = to.request.local_limit.and_then(std::num::NonZeroU64::new);
    let own = rate
        .map(ByteRate::per_sec)
        .map_or_else(|| limits.task.sibling(), Limiter::new);
    vec![limits.download.clone(), own]
}

async fn serve(
    context: &Context,
    to: Recipient<'_>,
    is_sparse: bool,
    space: Option<&mut SpaceWatch>,
) -> Result<GetSummary, StopReason> {
    let Recipient { request, task, .. } = to;
    if let Some(why) = request.unshared() {
        let url = dfnode_source::Redacted(&request.url);
        tracing::info!(%url, why, task = %task.short(), "the file is not shared with other hosts");
        context.stats.unshared.add(1);
    }
    let mut direct = DirectDownload {
        to,
        limits: limits_of(to),
        stream: None,
        named: Instant::now(),
        is_plain: false,
        is_sparse,
        doubted: None,
        space,
    };
    let asked = Instant::now();
    loop {
        direct.read_all().await?;
        if let Some(summary) = direct.finish().await? {
            if let Some(stream) = &direct.stream
                && request.content.is_none()
            {
                let (version, named) = (stream.meta.version, direct.named);
                if request.pack().is_none() {
                    // This read does not tell whether the response varied, or came from a server on this host.
                    let is_plain = request.headers.is_empty()
                        && (!dfnode_source::is_web(&request.url)
                            || dfnode_source::is_from_own_url(&stream.meta));
                    let is_public = is_plain && stream.meta.public;
                    let given = crate::answers::ContentResponse {
                        version,
                        is_public,
                        was_private: false,
                        asked,
                    };
                    context.answers.note_content(&context.store, request, given);
                }
                context
                    .request(|noted| CallerReport::Bypassed(task, version, named, noted))
                    .await;
            }
            return Ok(summary);
        }
        direct.start_over()?;
    }
}

/// Whether the source seems to be down. A busy one first gets the pauses that it asks for.
const fn is_outage(step: Result<&ReadStep, &SourceFailure>) -> bool {
    matches!(
        step,
        Ok(ReadStep::Retrying {
            failure: SourceFailure::Transient { .. },
            ..
        }) | Err(SourceFailure::Transient { .. } | SourceFailure::Busy { .. })
    )
}

impl DirectDownload<'_> {
    /// Reads the caller's range. Falls back to a plain GET if the source's responses are inconsistent.
    async fn read_all(&mut self) -> Result<(), StopReason> {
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
                let Recipient {
                    context, request, ..
                } = self.to;
                if self.stream.is_none() {
                    context
                        .answers
                        .note_failure(&context.store, request, &failure, false);
                }
                return Err(GetError::from(failure).into());
            }
            self.start_over()?;
        }
        Ok(())
    }

    /// Whether a plain GET was not tried yet. A pack has none.
    fn can_try_plain_get(&self) -> bool {
        let request = self.to.request.for_source(Extent::Probe, Vec::new());
        !self.is_plain
            && self.to.request.pack().is_none()
            && !self.to.context.source.has_plain_get_failed(&request)
    }

    /// The first and last byte of the caller's range, if that gets a request of its own.
    fn far_range(&self) -> Option<(u64, u64)> {
        let (first, last) = part_of(self.to.request)?;
        (self.is_sparse || first >= FIRST_RESPONSE_BYTES).then(|| (first, last.unwrap_or(u64::MAX)))
    }

    fn new_read(&self) -> ResumableRead {
        let mut request = self
            .to
            .request
            .for_source(Extent::Probe, self.limits.clone())
            .with_download(ambient::random_bytes());
        request.set_plain(self.is_plain);
        if let Some((first, last)) = self.far_range() {
            request.limit_exactly(first, last);
        } else if part_of(self.to.request).is_none_or(|part| part == (0, None)) {
            request.open_probe(true);
        }
        ResumableRead::new(&self.to.context.source, request, RETRIES)
    }

    /// Reads one version, with retries. The outer error ends the download; the inner one is the source's.
    async fn read(&mut self) -> Result<Result<(), SourceFailure>, StopReason> {
        let mut read = self.new_read();
        let wait = self.to.sender.wait_reason();
        loop {
            let step = read.next().await;
            // A registration searches for holders that the coordinator does not know.
            if self.is_sparse && self.stream.is_none() && is_outage(step.as_ref()) {
                return Err(StopReason::NeedsCluster);
            }
            match step {
                Ok(ReadStep::Head(head)) if self.stream.is_none() => {
                    self.begin(&head, &mut read).await?;
                }
                Ok(ReadStep::Head(_) | ReadStep::Unchanged(_)) => {}
                Ok(ReadStep::Bytes {
                    received,
                    at,
                    wanted,
                }) => {
                    self.to.count_from_source(received);
                    wait.reset_source();
                    if let Some(stream) = &mut self.stream {
                        let next = stream.take(at, &wanted, ByteOrigin::Source);
                        stream.send(next).await?;
                    }
                    if self.can_come_back().await {
                        return Err(StopReason::CacheHasRoom);
                    }
                }
                Ok(ReadStep::Retrying {
                    failure,
                    starts_over,
                }) => {
                    if starts_over {
                        self.start_over()?;
                    }
                    wait.note_failure(&self.to.request.url, &failure, MAX_FAILURES);
                }
                Ok(ReadStep::End(length)) => {
                    if let Some((stream, length)) = self.stream.as_mut().zip(length) {
                        stream.end_at(length)?;
                    }
                    return Ok(Ok(()));
                }
                Err(failure @ SourceFailure::Final { .. }) => {
                    wait.note_failure(&self.to.request.url, &failure, MAX_FAILURES);
                    return Ok(Err(failure));
                }
                Err(failure) => return Ok(Err(failure)),
            }
        }
    }

    async fn can_come_back(&mut self) -> bool {
        // Without a validator, the next read would count as another version.
        let Some(stream) = self.stream.as_ref().filter(|stream| !stream.meta.single) else {
            return false;
        };
        let Some(length) = stream.meta.layout.length() else {
            return false;
        };
        let rest = stream.rest();
        let left = rest.end.saturating_sub(rest.start);
        let given = rest.start - stream.wanted().start;
        if left == 0 || given > left / MAX_GIVEN_PART {
            return false;
        }
        match &mut self.space {
            Some(space) => space.is_there(length, left).await,
            None => false,
        }
    }

    async fn begin(&mut self, head: &HeadAt, read: &mut ResumableRead) -> Result<(), StopReason> {
        let too_large = || GetError::SourceFailed {
            what: "the file is larger than this node can handle".to_owned(),
        };
        let meta = Meta::of(&head.head, ambient::random_bytes()).ok_or_else(too_large)?;
        let can_skip = meta.ranges && !meta.single && meta.layout.length().is_some();
        if self.is_sparse && !can_skip {
            return Err(StopReason::NeedsCluster);
        }
        self.named = Instant::now();
        let uncached = &self.to.context.news.uncached;
        uncached.add_download(self.to.request, meta.version);
        let sink = self.to.sink().await?;
        let stream = self.to.start(meta.clone(), self.to.request.range, sink)?;
        let is_elsewhere = !stream.wanted().is_empty() && head.offset != stream.wanted().start;
        if can_skip && self.far_range().is_some() && is_elsewhere {
            // The same read would pause after a response that brought so little.
            *read = self.new_read();
        }
        read.want(meta, stream.wanted());
        self.stream = Some(stream);
        Ok(())
    }

    fn start_over(&mut self) -> Result<(), GetError> {
        if self.stream.take().is_some() {
            self.to.tell(GetEvent::Restarted)?;
        }
        Ok(())
    }

    /// Verifies the download. Returns `None` if it must be repeated: its digest differs from the announced one, and
    /// only a second read shows which is wrong.
    async fn finish(&mut self) -> Result<Option<GetSummary>, GetError> {
        let Some(stream) = &self.stream else {
            let what = "it sent no response".to_owned();
            return Err(GetError::SourceFailed { what });
        };
        stream.verify_git().await?;
        let mut summary = stream.summary();
        credit_reused(self.to.request, &mut summary);
        let unshared = self.to.request.unshared();
        summary.note = unshared.map(|why| format!("not shared with other hosts: {why}"));
        let is_announced = self.to.named_digests().is_empty();
        match stream.verify() {
            Err(_) if is_announced && self.doubted.is_none() => {
                self.doubted = summary.digest;
                return Ok(None);
            }
            Err(GetError::DigestMismatch { expected, got })
                if is_announced && self.doubted == summary.digest =>
            {
                summary.note = Some(format!(
                    "the server announces {expected}, but the file that it sent, twice, is {got}: compare that with what \
                     its publisher says"
                ));
            }
            verified => verified?,
        }
        Ok(Some(summary))
    }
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

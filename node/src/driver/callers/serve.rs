//! Serves one caller from start to end: from the cache, after a wait for free space, or directly from the source.
//!
//! If the cache has no room and no peer has the first block, each caller costs the source a copy. Unless the task's own
//! read brings that block into its window, the caller therefore first waits for space or a peer: the download's time at
//! 100 MB/s, at most 5 s. It then reads the source alone, checks for space every second, and returns to the cache after
//! two successes, unless the node has no peers. At most three returns may bring less than 16 MiB. On return, the proxy
//! asks for the remaining bytes. `get` starts over and compares, so it returns only while it has received relatively
//! little.
//!
//! The same holds for content of unknown length, for a range with a digest, and for a guest, who may get no byte before
//! the whole digest has matched. Callers that need the cache file fail: jobs, volumes, and digests that `get` checks.

use std::sync::Arc;
use std::time::Duration;

use dfnode_api::access::{CallerId, NoVersionReason};
use dfnode_api::get::{GetError, GetEvent};
use dfnode_store::CacheRetries;
use dfnode_tracker::WaitReason;
use tokio::time::sleep;
use tracing::{Instrument as _, debug, debug_span};

use super::background_events::{CallerReport, Context, NextStep};
use super::session::{Exit, Session};
use super::{DownloadJob, direct, earlier_version, hub_check, sharer_file};
use crate::callbacks::pin_holders::WantedVersion;
use crate::driver::tasks::{part_of, wanted};

/// A caller waits for free space as long as its download would take at this rate, up to [`MAX_SPACE_WAIT`]. Waiting
/// pays because a direct download costs the source another full copy.
const SPACE_WAIT_BYTES_PER_SEC: u64 = 100_000_000;
const MAX_SPACE_WAIT: Duration = Duration::from_secs(5);
/// The pauses before the tries at a file that a member has unpacked. Its reply may overtake its word to the coordinator.
const UNPACK_PAUSES: [Duration; 3] = [
    Duration::ZERO,
    Duration::from_millis(200),
    Duration::from_secs(1),
];

/// A caller and its history.
struct ServedCaller {
    context: Context,
    job: DownloadJob,
    /// Whether it has already waited for free space.
    has_waited: bool,
    /// Its failed returns from a direct download to the cache.
    returns: CacheRetries,
    /// How many wrong copies of a hub's file it has met.
    wrong_copies: u32,
    /// How often the members have been asked to unpack its file.
    pack_searches: usize,
}

pub(super) async fn run(context: Context, job: DownloadJob, first: NextStep) {
    let mut serving = ServedCaller {
        context,
        job,
        has_waited: false,
        returns: CacheRetries::default(),
        wrong_copies: 0,
        pack_searches: 0,
    };
    let mut next = Some(first);
    while let Some(stage) = next {
        next = serving.pass(stage).await;
    }
    let ServedCaller { context, job, .. } = serving;
    drop(job);
    context.report(CallerReport::Ended).await;
}

impl ServedCaller {
    /// Runs one stage, and returns the next unless the download has ended.
    async fn pass(&mut self, stage: NextStep) -> Option<NextStep> {
        let (context, job) = (&self.context, &mut self.job);
        match stage {
            NextStep::Inherit(inherited) => {
                if let Some(request) = inherited.confirm(context).await {
                    job.request = Arc::new(request);
                }
                Some(NextStep::Route(None))
            }
            NextStep::Route(moved) => {
                let job = job.clone();
                context
                    .request(|stage| CallerReport::Route { job, moved, stage })
                    .await
            }
            NextStep::Cached(session) => self.read_cache(session).await,
            NextStep::Referenced(task, meta) => {
                let is_lost = Box::pin(sharer_file::run(context, job, task, &meta)).await;
                is_lost.then_some(NextStep::Route(None))
            }
            NextStep::WaitForSpace(length) => self.wait_for_space(length).await,
            NextStep::Direct {
                caller,
                why,
                may_return,
            } => {
                let task = caller.task;
                context.count_bypass(why);
                debug!(task = %task.short(), reason = why.label(), "download from the source alone begins");
                job.sender.wait_reason().set(Some(WaitReason::Source));
                let space = may_return.then(|| {
                    context
                        .store
                        .space_watches()
                        .watch(Some(task), self.returns)
                });
                self.returns = Box::pin(direct::run(context, task, job, space)).await?;
                self.has_waited |= !job.is_sparse;
                job.is_sparse = false;
                Some(NextStep::Route(None))
            }
            NextStep::Failed(error) => {
                job.sender.fail(error);
                None
            }
        }
    }

    async fn read_cache(&mut self, mut session: Box<Session>) -> Option<NextStep> {
        let caller = session.caller;
        let span = debug_span!("download", task = %caller.task.short());
        // The route may have marked the request as host-local.
        self.job.request = Arc::clone(&session.request);
        session.has_waited = self.has_waited;
        let exit = session.run().instrument(span).await;
        drop(session);
        let next = match exit {
            Exit::Ended => None,
            Exit::WrongCopy {
                error,
                is_from_source,
            } => return self.leave_wrong_copy(caller, error, is_from_source).await,
            Exit::Unavailable { why, has_started } => {
                return Box::pin(self.leave_for_earlier(caller, *why, has_started)).await;
            }
            Exit::Moved(to) => Some(NextStep::Route(Some((caller.task, to)))),
            Exit::NoSpace(length) => Some(NextStep::WaitForSpace(length)),
            Exit::Direct(why, reached) => {
                // Without peers, returning to the cache would only read the delivered bytes from the source again.
                let is_alone = self.context.request(CallerReport::IsAlone).await?;
                let reached = reached.filter(|_| !is_alone);
                if let Some(reached) = reached {
                    self.returns.lost(reached);
                }
                Some(NextStep::Direct {
                    caller,
                    why,
                    may_return: reached.is_some(),
                })
            }
        };
        self.context.report(CallerReport::Left(caller)).await;
        next
    }

    async fn leave_for_earlier(
        &mut self,
        caller: CallerId,
        why: NoVersionReason,
        has_started: bool,
    ) -> Option<NextStep> {
        self.context.report(CallerReport::Left(caller)).await;
        self.pack_searches += 1;
        if let Some(&pause) = UNPACK_PAUSES.get(self.pack_searches - 1)
            && let Some(unpacker) = self.context.news.unpacker.get()
            && unpacker.ask_members(Arc::clone(&self.job.request)).await
        {
            sleep(pause).await;
            if has_started {
                self.job.sender.send(GetEvent::Restarted).ok()?;
            }
            return Some(NextStep::Route(None));
        }
        let wanted = WantedVersion {
            task: caller.task,
            only: self.job.request.version(),
            except: why.private,
            max_age: None,
            may_be_private: false,
        };
        let Some(to) = earlier_version::find(&self.context, wanted).await else {
            return Some(NextStep::Failed(why.error));
        };
        if wanted.only.is_none() {
            let url = dfnode_source::Redacted(&self.job.request.url);
            tracing::warn!(%url, task = %caller.task.short(), "cannot get the newest version; serving the previous one");
        }
        if has_started {
            self.job.sender.send(GetEvent::Restarted).ok()?;
        }
        Some(NextStep::Route(Some((caller.task, to))))
    }

    async fn leave_wrong_copy(
        &mut self,
        caller: CallerId,
        error: GetError,
        is_from_source: bool,
    ) -> Option<NextStep> {
        self.context.report(CallerReport::Left(caller)).await;
        self.context
            .request(|removed| CallerReport::WrongCopy(caller.task, removed))
            .await?;
        self.wrong_copies += 1;
        let tag = hub_check::next_tag(&self.job.request.tag, self.wrong_copies);
        let Some(tag) = tag.filter(|_| !is_from_source) else {
            return Some(NextStep::Failed(error));
        };
        Arc::make_mut(&mut self.job.request).tag = tag;
        Some(NextStep::Route(None))
    }

    async fn wait_for_space(&mut self, length: u64) -> Option<NextStep> {
        let DownloadJob {
            request, sender, ..
        } = &self.job;
        let part = wanted(part_of(request), Some(length));
        let delay =
            Duration::from_millis((part.end - part.start) / (SPACE_WAIT_BYTES_PER_SEC / 1000));
        sender.wait_reason().set(Some(WaitReason::Room));
        self.has_waited = true;
        tokio::select! {
            () = sender.gone() => None,
            () = sleep(delay.min(MAX_SPACE_WAIT)) => Some(NextStep::Route(None)),
            () = sleep(request.timeout.unwrap_or(Duration::MAX)) => Some(NextStep::Failed(GetError::Timeout)),
        }
    }
}

//! Looks after callers whose content another authority supplies, and moves them if that keeps them waiting.
//!
//! [`dfnode_api::access`] decides when such a guest gets the bytes.

use std::collections::BTreeMap;

use dfnode_api::access::{SeparationReason, is_in_common_task, must_await_digest};
use dfnode_api::get::{ContentName, GetRequest, SourcePolicy};
use dfnode_gossip::Now;
use dfnode_source::Redacted;
use dfnode_tracker::{TaskId, WaitReason};
use tracing::info;

use super::slow_authority_check::{AuthorityPaceMonitor, DownloadProgress};
use super::{Callers, WaitingCaller};
use crate::driver::context::StateMachines;
use crate::driver::source_reads::SourceReads;
use crate::driver::stats::SEPARATIONS;
use crate::driver::tasks::Tasks;
use crate::host_local_urls::has_host_marker;

/// The task in which a caller begins: `usual`, unless this host is better off with that of the caller's authority.
pub(super) fn first_task(tasks: &Tasks, request: &GetRequest, usual: TaskId) -> TaskId {
    let own = request.content.as_ref().map(ContentName::own_task);
    let is_better = |own: &TaskId| {
        let can_continue = request.source != SourcePolicy::Never && tasks.contains(*own);
        tasks.is_complete(*own) || can_continue && !tasks.is_complete(usual)
    };
    own.filter(is_better).unwrap_or(usual)
}

/// The patience of a caller that joins `task`, if other authorities may supply that.
pub(super) fn patience_of(
    now: Now,
    request: &GetRequest,
    task: TaskId,
) -> Option<AuthorityPaceMonitor> {
    let is_host_local = has_host_marker(&request.content.as_ref()?.authority);
    is_in_common_task(request, task)
        .then(|| AuthorityPaceMonitor::new(now, is_host_local, request.timeout))
}

impl WaitingCaller {
    /// Whether this is a guest of content that has not matched its digest yet.
    pub(super) fn awaits_digest(&self, tasks: &Tasks, task: TaskId) -> bool {
        let meta = tasks.meta(task);
        meta.is_some_and(|meta| must_await_digest(&self.request, meta)) && !tasks.has_matched(task)
    }

    fn authority(&self) -> String {
        let content = self.request.content.as_ref();
        content.map_or_default(|it| it.authority.clone())
    }
}

impl Callers {
    /// Updates the tracker once a task's version is known. Only callers of that version's authority may read the source,
    /// and a guest needs the whole file even if it asked for a range.
    pub(in crate::driver) fn sort_by_authority(
        &self,
        now: Now,
        machines: &mut StateMachines,
        tasks: &Tasks,
        task: TaskId,
    ) {
        let mut needs_whole = None;
        for (caller, waiting) in self.callers_of(task) {
            if waiting.awaits_digest(tasks, task) {
                waiting.wait_reason.set(Some(WaitReason::Digest));
                needs_whole = waiting.request.range.map(|_| caller).or(needs_whole);
            }
        }
        let Some(meta) = tasks.meta(task).filter(|_| !tasks.is_complete(task)) else {
            return;
        };
        if let Some(caller) = needs_whole {
            self.register_whole(now, machines, caller);
        }
        let reader = machines.access.reader_of(task, Some(meta));
        let content = reader.and_then(|(_, reader)| reader.request.content.as_ref());
        if content.is_some_and(|content| content.version() == meta.version) {
            machines.tracker.allow_reading(now, &task, meta.version);
        }
    }

    /// Moves the guests whose wait will not end soon. Call it about once a second.
    pub(in crate::driver) fn watch_guests(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        tasks: &Tasks,
        reads: &mut SourceReads,
    ) {
        let mut watched = Vec::new();
        for (caller, waiting) in &self.waiting {
            if waiting.patience.is_some() {
                watched.push((*caller, self.supply(now, machines, tasks, caller.task)));
            }
        }
        // The layers of one image share the link to their source, so its speed shows only in their sum.
        let mut gains: BTreeMap<String, BTreeMap<TaskId, u64>> = BTreeMap::new();
        for (caller, supply) in &watched {
            if let Some(waiting) = self.waiting.get_mut(caller)
                && let Some(gain) = waiting.patience.as_mut().map(|it| it.observe(now, *supply))
            {
                let of_authority = gains.entry(waiting.authority()).or_default();
                of_authority.entry(caller.task).or_insert(gain);
            }
        }
        let sums = gains
            .iter()
            .map(|(authority, gains)| (authority, gains.values().sum()));
        let sums: BTreeMap<&String, u64> = sums.collect();
        for (caller, supply) in watched {
            let Some(waiting) = self.waiting.get_mut(&caller) else {
                continue;
            };
            let gain = sums[&waiting.authority()];
            let is_guest = waiting.awaits_digest(tasks, caller.task);
            let can_leave = is_guest || supply.is_none();
            let allow = |back_to_source| {
                can_leave
                    && machines
                        .tracker
                        .allow_back_to_source(now, None, back_to_source)
            };
            let is_over = waiting
                .patience
                .as_mut()
                .is_some_and(|it| it.is_over(now, gain, allow));
            if is_over && supply.is_none() {
                reads.try_own_authority(&machines.access, caller);
            } else if is_guest {
                let lengths = waiting.request.expected().zip(supply);
                let is_other = lengths.is_some_and(|(own, supply)| own.length() != supply.length);
                if is_other || tasks.is_disputed(caller.task) {
                    machines.access.separate(caller, SeparationReason::Failed);
                } else if is_over {
                    machines.access.separate(caller, SeparationReason::Slow);
                }
            }
        }
    }

    /// How far a task has come. `None` until its version is known.
    fn supply(
        &self,
        now: Now,
        machines: &StateMachines,
        tasks: &Tasks,
        task: TaskId,
    ) -> Option<DownloadProgress> {
        let (meta, tracker) = (tasks.meta(task)?, &machines.tracker);
        let (nearby, awaits_source) = tracker.bytes_nearby(now, &task).unwrap_or((0, true));
        let is_limited = matches!(
            self.wait_reason(tracker, tasks, task),
            Some(WaitReason::Room | WaitReason::Limit)
        );
        Some(DownloadProgress {
            version: meta.version,
            length: meta.layout.length().unwrap_or(u64::MAX),
            here: self.context.store.readable_bytes(task),
            nearby,
            awaits_source,
            awaits_this_host: is_limited || tasks.is_complete(task),
        })
    }

    /// Counts and logs a caller's move out of the common task `from`. Returns its new task.
    pub(super) fn separate(
        &self,
        request: &GetRequest,
        from: TaskId,
        why: SeparationReason,
    ) -> TaskId {
        let own = request.content.as_ref().map_or(from, ContentName::own_task);
        let reason = why.label();
        self.context
            .metrics
            .add(SEPARATIONS, &[("reason", reason)], 1);
        info!(url = %Redacted(&request.url), reason, task = %own.short(), "cannot use the download that all sources of this digest share; going on with this source alone");
        own
    }
}

//! Tells the tracker what each caller wants.

use std::sync::Arc;
use std::time::Duration;

use dfnode_api::access::CallerId;
use dfnode_api::get::{ContentName, GetRequest, NO_VALIDATOR, SourcePolicy};
use dfnode_gossip::Now;
use dfnode_tracker::{DownloadRequest, Part, TaskId, Tracker as _, VersionId};
use tokio::time::Instant;

use super::{Callers, WaitingCaller};
use crate::driver::context::StateMachines;
use crate::driver::tasks::part_of;

/// Maximum age at which [`GetRequest::seen`] counts as current on a calm host.
const MAX_SEEN_AGE: Duration = Duration::from_secs(2);
/// A host that is behind allows up to this multiple, because asking the source again would add to its work.
const MAX_SEEN_MULTIPLIER: u32 = 8;

impl Callers {
    /// Registers a caller with the tracker, for `part` of the file.
    pub(super) fn register(
        &self,
        now: Now,
        machines: &mut StateMachines,
        task: TaskId,
        waiting: &WaitingCaller,
        part: Option<Part>,
    ) {
        let request = &waiting.request;
        let named = request.content.as_ref().map(ContentName::version);
        let download = DownloadRequest {
            can_read: request.source != SourcePolicy::Never && waiting.earlier.is_none(),
            credentialed: waiting.has_secrets,
            // An earlier version cannot change, so it is requested like content that is named by its digest.
            named: named.or(waiting.earlier),
            seen: just_seen(request, machines.tracker.multiplier(now)).map(|(version, _)| version),
            max_age: request
                .max_age
                .unwrap_or_else(|| self.context.settings.borrow().max_age()),
            part,
        };
        machines
            .tracker
            .register_waiting(now, task, download, waiting.came);
    }

    /// Registers again the callers of a task that the tracker has forgotten.
    pub(in crate::driver) fn register_again(
        &self,
        now: Now,
        machines: &mut StateMachines,
        task: TaskId,
    ) {
        self.register_replicas(now, &mut machines.tracker, task);
        for (_, waiting) in self.callers_of(task) {
            self.register(now, machines, task, waiting, part_of(&waiting.request));
        }
    }

    /// Registers a caller of a range for the whole file.
    pub(in crate::driver) fn register_whole(
        &self,
        now: Now,
        machines: &mut StateMachines,
        caller: CallerId,
    ) {
        let waiting = self.waiting.get(&caller);
        if let Some(waiting) = waiting.filter(|waiting| waiting.request.range.is_some()) {
            self.register(now, machines, caller.task, waiting, None);
        }
    }

    /// Makes a caller accept only what the source names from now on.
    pub(in crate::driver) fn revalidate(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        caller: CallerId,
    ) {
        if let Some(waiting) = self.waiting.get_mut(&caller) {
            let request = Arc::make_mut(&mut waiting.request);
            request.max_age = Some(Duration::ZERO);
            request.seen.take_if(|(version, asked)| {
                *version != NO_VALIDATOR && asked.elapsed() >= MAX_SEEN_AGE
            });
            waiting.came = now;
        }
        if let Some(waiting) = self.waiting.get(&caller) {
            self.register(
                now,
                machines,
                caller.task,
                waiting,
                part_of(&waiting.request),
            );
        }
    }
}

/// The version that the source has just named to the caller.
pub(super) fn just_seen(request: &GetRequest, multiplier: u32) -> Option<(VersionId, Instant)> {
    let max_age = MAX_SEEN_AGE * multiplier.min(MAX_SEEN_MULTIPLIER);
    request
        .seen
        .filter(|(version, asked)| *version != NO_VALIDATOR && asked.elapsed() < max_age)
}

//! Copies a task from peers into the cache for no caller. Nobody is given its bytes, and the source is not asked.

use std::sync::Arc;
use std::time::Duration;

use dfnode_api::access::CallerId;
use dfnode_api::get::{ContentName, Fetch, GetError, SourcePolicy};
use dfnode_api::names::presume_private;
use dfnode_gossip::Now;
use dfnode_source::share::is_share;
use dfnode_store::Store;
use dfnode_tracker::{LocalTracker, TaskId};
use tokio::sync::{oneshot, watch};
use tokio::time::sleep;

use super::Callers;
use super::background_events::CallerReport;
use super::replica_journal::ReplicaJournalEntry;
use crate::driver::context::StateMachines;
use crate::driver::tasks::{TaskState, Tasks};
use crate::replica_request::ReplicaRequest;

/// How often the store is asked whether it has written the last blocks.
const WRITE_POLL: Duration = Duration::from_millis(10);

impl Callers {
    /// Starts a copy, which ends early if `reply` is closed.
    pub(in crate::driver) fn handle_replica(
        &mut self,
        now: Now,
        (machines, tasks): (&mut StateMachines, &mut Tasks),
        replica: ReplicaRequest,
        mut reply: oneshot::Sender<Result<(), GetError>>,
    ) {
        let mut request = Fetch::new(replica.url.clone())
            .in_background()
            .in_batch(replica.job.map(u64::from))
            .after_task(replica.base);
        request.source = SourcePolicy::Never;
        let named = |digest| ContentName::new(digest, &replica.url);
        request.content = replica.digest().map(named);
        if replica.task() == TaskId::of_authority(replica.version) {
            presume_private(&mut request.url);
        }
        if let Err(blocked) = self.context.policy.check_request(&request) {
            return drop(reply.send(Err(blocked.into())));
        }
        self.last_number += 1;
        let caller = CallerId {
            task: replica.task(),
            number: self.last_number,
        };
        machines.access.hide(caller.task);
        let request = Arc::new(request);
        let mut state = tasks.enter_replica(now, machines, caller, Arc::clone(&request));
        let record =
            ReplicaJournalEntry::begin(self.context.clone(), &replica, &request, state.clone());
        let limiter = tasks.limiter(&caller.task);
        let before = state.borrow_and_update().clone();
        tasks.publish(now, machines, replica.name.task());
        register(now, &mut machines.tracker, &replica);
        tasks.report_limit(now, &mut machines.tracker, &caller.task);
        self.replicas.insert(caller, replica);
        let context = self.context.clone();
        self.context.spawn(async move {
            let outcome = tokio::select! {
                () = reply.closed() => None,
                outcome = end(&context.store, caller.task, state, before) => Some(outcome),
                never = record.follow(&limiter) => match never {},
            };
            if outcome == Some(Ok(())) {
                record.succeed();
            }
            drop(record);
            context.report(CallerReport::Left(caller)).await;
            drop(outcome.map(|outcome| reply.send(outcome)));
        });
    }

    /// Registers again the copies of a task that the tracker has forgotten.
    pub(super) fn register_replicas(&self, now: Now, tracker: &mut LocalTracker, task: TaskId) {
        for (_, replica) in self.replicas.range(CallerId::all_of(task)) {
            register(now, tracker, replica);
        }
    }
}

fn register(now: Now, tracker: &mut LocalTracker, replica: &ReplicaRequest) {
    if let Some(age) = replica.offered {
        tracker.restore_confirmation(now, replica.task(), replica.version, age);
    }
    let has_one_version = replica.digest().is_some()
        || replica.offered.is_some()
        || is_share(&replica.url)
        || replica.task() == TaskId::of_authority(replica.version);
    let named = has_one_version.then_some(replica.version);
    tracker.register_replica(now, replica.task(), named, replica.wants_newest);
}

/// Waits until the task is complete and written, or has failed.
async fn end(
    store: &Store,
    task: TaskId,
    mut state: watch::Receiver<TaskState>,
    before: TaskState,
) -> Result<(), GetError> {
    loop {
        let is_complete = {
            let state = state.borrow_and_update();
            if let Some(error) = state.failure.clone()
                && state.failures > before.failures
            {
                return Err(error);
            }
            state.completions > before.completions && state.completed == Some(state.attempt)
        };
        let stored = is_complete.then(|| store.summary(task)).flatten();
        if stored.is_some_and(|it| it.meta.layout.blocks() == Some(it.blocks)) {
            return Ok(());
        }
        tokio::select! {
            changed = state.changed() => changed.map_err(|_| GetError::Cancelled)?,
            () = sleep(WRITE_POLL), if is_complete => {}
        }
    }
}

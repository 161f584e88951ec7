//! Says how far this host is with a job. It is ready with a pin only when files, entry and hold are on its disk.

use std::collections::BTreeMap;
use std::sync::Arc;

use dfnode_gossip::PeerId;
use dfnode_node::ops::{OpError, Principal};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::progress::{HostJobState, Problem};
use crate::entries::job::Job;
use crate::jobs::Jobs;
use crate::jobs::copy::MAX_EXACT_FILES;
use crate::jobs::versions::HeldAmount;
use crate::record::sync::pull_all;

/// The limit on the jobs in one question.
pub(in crate::jobs) const MAX_JOBS: usize = 256;
/// The limit on the jobs that this host declines because its record does not accept them.
const MAX_UNACCEPTED: usize = 4096;
const UNACCEPTED: &str = "does not accept the job; its clock or its admin-key may differ";

/// Asks a member how far it is with these jobs.
#[derive(Serialize, Deserialize)]
pub(crate) struct JobProgressQuery(pub(in crate::jobs) Vec<u32>);

pub(crate) async fn jobs_here(
    jobs: Arc<Jobs>,
    who: Principal,
    JobProgressQuery(ids): JobProgressQuery,
) -> Result<BTreeMap<u32, HostJobState>, OpError> {
    let (mut replies, mut unknown) = (BTreeMap::new(), Vec::new());
    for id in ids.into_iter().take(MAX_JOBS) {
        if let Some(job) = jobs.get(id) {
            replies.insert(id, reply(&jobs, &job));
        } else if let Some(asked) = jobs.unaccepted.lock().get_mut(&id) {
            *asked = Instant::now();
            let problem = Some(Problem::Other(UNACCEPTED.to_owned()));
            replies.insert(
                id,
                HostJobState {
                    problem,
                    ..HostJobState::default()
                },
            );
        } else {
            unknown.push(id);
        }
    }
    if let Principal::Peer(asker) = who
        && asker != jobs.cx.node.peer()
        && !unknown.is_empty()
    {
        jobs.cx
            .spawn(learn_or_decline(Arc::clone(&jobs), asker, unknown));
    }
    // A host that is ready knows the job's files by name.
    if replies.values().any(|it| it.is_ready) {
        crate::jobs::catalogue_import::enter_jobs(&jobs).await;
    }
    Ok(replies)
}

/// Takes the record of a member that knows these jobs, and declines those that are still not in effect here.
async fn learn_or_decline(jobs: Arc<Jobs>, member: PeerId, ids: Vec<u32>) {
    let Ok(_turn) = jobs.learning.try_acquire() else {
        return;
    };
    if pull_all(&jobs.record, member).await {
        jobs.refresh();
        let mut unaccepted = jobs.unaccepted.lock();
        let room = MAX_UNACCEPTED.saturating_sub(unaccepted.len());
        let unknown = ids.into_iter().filter(|id| jobs.get(*id).is_none());
        unaccepted.extend(unknown.take(room).map(|id| (id, Instant::now())));
        jobs.needs_plan.notify_one();
    }
}

fn reply(jobs: &Jobs, job: &Job) -> HostJobState {
    // A pin is ready only once it is secured. Securing compares the versions, so the count need not.
    let mut here = count(jobs, job, !job.spec.is_pin, false);
    if !job.spec.is_pin && job.is_active() && jobs.record.removals.are_running() {
        here.is_ready = false;
    }
    let all = jobs.local.lock();
    let local = all.get(&job.id);
    here.is_ready &= !job.spec.is_pin || local.is_some_and(|it| it.is_secured);
    here.is_leaving = local.is_some_and(|it| it.is_leaving);
    here
}

/// Whether the cache has all files of a job, alone or in packs, whether or not this host keeps it.
pub(in crate::jobs) fn has_files(jobs: &Jobs, job: &Job) -> bool {
    count(jobs, job, true, true).is_ready
}

/// Without `needs_versions`, any whole file of a long list counts. With `takes_packs`, a pack will do for a pin too.
fn count(jobs: &Jobs, job: &Job, needs_versions: bool, takes_packs: bool) -> HostJobState {
    let Some(store) = jobs.cx.node.hooks().store() else {
        return HostJobState::default();
    };
    let local = jobs
        .local
        .lock()
        .get(&job.id)
        .map(|it| (it.problem.clone(), it.versions.clone(), it.is_secured));
    let (problem, versions, is_secured) = local.unwrap_or_default();
    let mut here = HostJobState {
        is_ready: job.is_listed,
        problem,
        ..HostJobState::default()
    };
    let is_estimate =
        (!needs_versions || !job.is_listed || is_secured) && job.files.len() > MAX_EXACT_FILES;
    // A caller may have replaced a file with a newer version since this host finished a preheat.
    let has_finished = is_secured && !job.spec.is_pin;
    for file in &job.files {
        let held = if (is_estimate || has_finished) && store.has_all(file.task)
            || takes_packs && versions.is_anywhere(&store, file)
        {
            HeldAmount::All
        } else {
            versions.held(&store, job, file)
        };
        here.is_ready &= held == HeldAmount::All;
        here.lacks_files |= file.length > 0 && matches!(held, HeldAmount::Bytes(_));
        here.bytes = here.bytes.saturating_add(match held {
            HeldAmount::All => file.length,
            HeldAmount::Bytes(bytes) => bytes,
            HeldAmount::Other => 0,
        });
    }
    here
}

//! Surveys pins whose hosts have changed, until they come to rest, even if no user looks.
//!
//! The question makes a host decline a job that it cannot accept, and the replies let a pin replace the earlier ones.
//!
//! A host that is asked about an unknown job pulls the asker's record, and declines the job if it is still not in
//! effect. The asking host and a pin's first two hosts ask whenever the chosen hosts change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dfnode_gossip::PeerId;
use tokio::time::{Instant, sleep};

use super::survey;
use super::view::JobState;
use crate::entries::job::Job;
use crate::jobs::Jobs;
use crate::jobs::lifecycle::replaced_by;
use crate::jobs::placement::{GRACE, place};

const PERIOD: Duration = Duration::from_secs(2);
/// A pin that has come to rest without replacing the earlier ones is surveyed again after this long.
const RETRY_PAUSE: Duration = Duration::from_secs(30);
/// How many of a pin's hosts follow it, besides the asking host.
const FOLLOWERS: usize = 2;

pub(in crate::jobs) async fn run(jobs: Arc<Jobs>) {
    let (me, began, mut changes) = (jobs.cx.node.peer(), Instant::now(), jobs.subscribe());
    let inherited: BTreeSet<_> = jobs.all().keys().copied().collect();
    // The hosts with which each pin has come to rest, and when.
    let mut settled = BTreeMap::<u32, (Vec<PeerId>, Instant)>::new();
    let is_pin = |job: &Job| job.spec.is_pin && job.is_active() && job.is_listed;
    while changes
        .wait_for(|all| all.values().any(|it| is_pin(it)))
        .await
        .is_ok()
    {
        sleep(PERIOD).await;
        let (all, roster, now) = (jobs.all(), jobs.members.roster(), Instant::now());
        settled.retain(|id, _| all.contains_key(id));
        let (mut asked, mut hosts) = (Vec::new(), Vec::new());
        for job in all.values().filter(|job| is_pin(job)) {
            let replaces = replaced_by(&job.spec).iter().any(|id| all.contains_key(id));
            let has_part = job.asking_host == me || jobs.local.lock().contains_key(&job.id);
            let knows_members = now - began >= GRACE || !inherited.contains(&job.id);
            if !(has_part && knows_members && (replaces || job.spec.hosts.count.is_some())) {
                continue;
            }
            let placement = place(job.id, &job.spec, job.asking_host, &roster, now);
            let chosen: Vec<_> = placement.chosen.iter().map(|it| it.member.peer).collect();
            let is_follower =
                job.asking_host == me || chosen.iter().take(FOLLOWERS).any(|it| *it == me);
            let rest = settled.get(&job.id).filter(|it| it.0 == chosen);
            if is_follower && rest.is_none_or(|it| replaces && now - it.1 >= RETRY_PAUSE) {
                asked.push(Arc::clone(job));
                hosts.push(chosen);
            }
        }
        for (view, chosen) in survey::views(&jobs, asked).await.iter().zip(hosts) {
            if view.state != JobState::Running {
                settled.insert(view.id, (chosen, now));
            }
        }
    }
}

//! Gets a pinned or listed version from its holders when the file's task stands for another version in the cluster.
//!
//! Peers exchange only one version under a task. So a holder moves its copy to the version's own id, and the host that
//! has asked fetches it under that id like any other file.
//!
//! The host sends `offer-version` to up to 17 of the pin's hosts in turn. A holder signs the digests for the new id,
//! and replies with the version and the age of its confirmation. The host also asks before it gives out an unconfirmed
//! version that the pin does not list, in case the held one is newer. For a version that a folder's listing names and
//! no pin holds, it asks up to 64 members in turn. Releases up to 0.3.0 neither ask nor offer.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dfnode_node::internal_api::{Holders, OfferedVersion, WantedVersion};
use dfnode_node::ops::{OpError, Principal};
use dfnode_tracker::TaskId;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::Jobs;
use super::placement::place;
use super::versions::can_change;
use crate::entries::job::Job;
use crate::members::roster::Host;

/// The limit on the hosts that are asked for one file, among the chosen ones and among the next in rank.
const MAX_ASKED_HOLDERS: usize = 8;
/// The limit on the hosts that are asked for a version that no pin holds.
const MAX_ASKED_CACHES: usize = 64;
/// How long a holder waits for its own callers to leave the task, and how often it looks.
const IN_USE_TIMEOUT: Duration = Duration::from_secs(3);
const IN_USE_PAUSE: Duration = Duration::from_millis(50);
/// After this long, the next holder is asked.
const HOLDER_TIMEOUT: Duration = Duration::from_secs(5);
/// A reply that takes longer says too little about a version's age, so the holder is asked again.
const PROMPT_REPLY: Duration = Duration::from_millis(20);
const MAX_REPEATS: usize = 3;

/// Asks a member to offer the version of a file that it keeps for a pin, or without a job one in its cache.
#[derive(Serialize, Deserialize)]
pub(crate) struct ServePinnedVersion {
    job: Option<u32>,
    wanted: WantedVersion,
}

pub(crate) async fn offer_version(
    jobs: Arc<Jobs>,
    _: Principal,
    ServePinnedVersion { job, wanted }: ServePinnedVersion,
) -> Result<Option<OfferedVersion>, OpError> {
    Ok(offer(&jobs, job, wanted).await)
}

/// Offers a version of this host. Both the wanted and the offered age count from the call.
async fn offer(jobs: &Jobs, job: Option<u32>, wanted: WantedVersion) -> Option<OfferedVersion> {
    let began = Instant::now();
    while began.elapsed() < IN_USE_TIMEOUT {
        let delay = began.elapsed();
        let wanted = wanted.after(delay);
        let offered = match job {
            Some(id) => kept(jobs, id, wanted)?,
            None => cached(jobs, wanted)?,
        };
        if jobs
            .cx
            .node
            .hooks()
            .offer_version(wanted.task, offered.version)
            .await
        {
            let age = offered.age.saturating_sub(delay);
            return Some(OfferedVersion { age, ..offered });
        }
        sleep(IN_USE_PAUSE).await;
    }
    None
}

/// The whole version that this host keeps for a job, if that would do.
fn kept(jobs: &Jobs, id: u32, wanted: WantedVersion) -> Option<OfferedVersion> {
    let (job, store) = (jobs.get(id)?, jobs.cx.node.hooks().store()?);
    let mut files = job
        .files
        .iter()
        .filter(|it| it.task == wanted.task && can_change(it));
    files.find_map(|file| {
        let version = jobs.local.lock().get(&id)?.versions.of(file);
        let stored = store.summary(store.find_version(file.task, version)?)?;
        let age = store.clock().age_of(stored.about.validated_at_ms);
        let offered = OfferedVersion { version, age };
        wanted
            .accepts(offered, stored.meta.public)
            .then_some(offered)
    })
}

/// The one version that would do, if it is public and whole in this cache. Content that is named by its digest has no versions.
fn cached(jobs: &Jobs, wanted: WantedVersion) -> Option<OfferedVersion> {
    let version = wanted.only?;
    let store = jobs.cx.node.hooks().store()?;
    let stored = store.summary(store.find_version(wanted.task, version)?)?;
    let age = store.clock().age_of(stored.about.validated_at_ms);
    let offered = OfferedVersion { version, age };
    let is_content = stored.meta.digest.as_ref().map(TaskId::of_digest) == Some(wanted.task)
        || TaskId::of_authority(version) == wanted.task;
    (stored.meta.public && !is_content && wanted.accepts(offered, true)).then_some(offered)
}

/// Asks the other hosts that may hold a pin, until one offers a version.
pub(super) async fn ask(jobs: &Jobs, job: &Job, wanted: WantedVersion) -> Option<OfferedVersion> {
    let roster = jobs.members.roster();
    // A host that is handing the pin over is next in rank, or is the asking host.
    let mut unlimited = job.spec.clone();
    unlimited.hosts.count = None;
    let mut hosts = Vec::new();
    for spec in [&job.spec, &unlimited] {
        let placement = place(job.id, spec, job.asking_host, &roster, Instant::now());
        hosts.extend(
            placement
                .chosen
                .into_iter()
                .chain(placement.declining)
                .take(MAX_ASKED_HOLDERS),
        );
    }
    hosts.extend(roster.get(&job.asking_host));
    ask_in_turn(jobs, hosts, Some(job.id), wanted).await
}

async fn ask_in_turn(
    jobs: &Jobs,
    hosts: Vec<&Host>,
    job: Option<u32>,
    wanted: WantedVersion,
) -> Option<OfferedVersion> {
    let began = Instant::now();
    let mut asked = BTreeSet::from([jobs.cx.node.peer()]);
    for host in hosts {
        if host.down_since.is_some() || host.member.labels.leech || !asked.insert(host.member.peer)
        {
            continue;
        }
        let send = move |wanted: WantedVersion| async move {
            let request = ServePinnedVersion { job, wanted };
            jobs.members
                .ask(host, request, HOLDER_TIMEOUT)
                .await
                .flatten()
        };
        if let Some(offered) = ask_one(wanted.after(began.elapsed()), send).await {
            return Some(offered);
        }
    }
    None
}

/// Asks one holder. The wanted age counts from the call, and the offered one from the return.
///
/// A version seems older by the time that the request took to arrive, and never newer than it is. So the lowest age of
/// several replies is the best.
async fn ask_one<F>(
    wanted: WantedVersion,
    send: impl Fn(WantedVersion) -> F,
) -> Option<OfferedVersion>
where
    F: Future<Output = Option<OfferedVersion>>,
{
    let began = Instant::now();
    let mut found = Vec::new();
    for _ in 0..=MAX_REPEATS {
        let asked_at = Instant::now();
        // The holder cannot know how long the request took, so it may rule out only what is too old in any case.
        let Some(offered) = send(wanted.after(began.elapsed() + HOLDER_TIMEOUT)).await else {
            break;
        };
        found.push((offered, asked_at));
        if wanted.only.is_some()
            || asked_at.elapsed() <= PROMPT_REPLY
            || began.elapsed() >= HOLDER_TIMEOUT
        {
            break;
        }
    }
    let now = Instant::now();
    let offered = newest(&found, now)?;
    wanted
        .after(now - began)
        .accepts(offered, true)
        .then_some(offered)
}

/// The last confirmed of some offers, with its age at `now`. Each comes with the moment from which its age counts.
fn newest(found: &[(OfferedVersion, Instant)], now: Instant) -> Option<OfferedVersion> {
    let aged = found.iter().map(|&(offered, at)| offered.after(now - at));
    aged.min_by_key(|it| it.age)
}

/// The holders of all pins, as the node sees them.
#[derive(Debug)]
struct PinHolders(Weak<Jobs>);

impl Holders for PinHolders {
    fn is_listed(&self, task: TaskId) -> bool {
        let Some(jobs) = self.0.upgrade() else {
            return false;
        };
        let all = jobs.all();
        all.values()
            .any(|job| job.is_active() && job.files.iter().any(|it| it.task == task))
    }

    fn has_public_pin(&self, task: TaskId, time: Duration) -> bool {
        let Some(jobs) = self.0.upgrade() else {
            return false;
        };
        let (all, now) = (jobs.all(), dfnode_base::ambient::unix_millis());
        let mut pins = all
            .values()
            .filter(|it| it.is_active() && it.spec.is_public && !it.feed.is_unconfirmed);
        pins.any(|job| {
            Duration::from_millis(now.saturating_sub(job.spec.created)) < time
                && job.files.iter().any(|it| it.task == task)
        })
    }

    fn ask(&self, wanted: WantedVersion) -> BoxFuture<'_, Option<OfferedVersion>> {
        Box::pin(async move {
            let began = Instant::now();
            let jobs = self.0.upgrade()?;
            let mut pins: Vec<_> = jobs.all().values().cloned().collect();
            pins.retain(|job| job.spec.is_pin && job.spec.share.is_none() && job.is_active());
            pins.retain(|job| {
                let listed = job.files.iter().find(|it| it.task == wanted.task);
                listed.is_some_and(|it| Some(it.version) != wanted.except)
            });
            let mut found = Vec::new();
            for job in pins {
                let now = Instant::now();
                if let Some(own) = offer(&jobs, Some(job.id), wanted.after(now - began)).await {
                    found.push((own, now));
                } else if let Some(offered) = ask(&jobs, &job, wanted.after(began.elapsed())).await
                {
                    found.push((offered, Instant::now()));
                }
            }
            // The rule for names counts the files of every cache.
            if found.is_empty() && wanted.only.is_some() {
                let roster = jobs.members.roster();
                let hosts = roster.live().take(MAX_ASKED_CACHES).collect();
                return ask_in_turn(&jobs, hosts, None, wanted.after(began.elapsed())).await;
            }
            newest(&found, Instant::now())
        })
    }
}

pub(super) fn start(jobs: &Arc<Jobs>) {
    let holders = PinHolders(Arc::downgrade(jobs));
    jobs.cx.node.hooks().set_holders(Box::new(holders));
}

#[cfg(test)]
mod tests {
    use dfnode_tracker::VersionId;
    use tokio::time::sleep_until;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_messages_do_not_reorder_versions() {
        let wanted = WantedVersion {
            task: TaskId::from_bytes([1; 32]),
            only: None,
            except: None,
            max_age: Some(Duration::from_secs(10)),
            may_be_private: false,
        };
        for (age_ms, is_newer) in [(9_800, true), (10_200, false)] {
            let began = Instant::now();
            let send = move |wanted: WantedVersion| async move {
                // The first request waits for a connection, and every reply is slow.
                sleep_until(began + Duration::from_millis(450)).await;
                let offered = OfferedVersion {
                    version: VersionId::from_bytes([2; 32]),
                    age: Duration::from_millis(age_ms) + began.elapsed(),
                };
                sleep(Duration::from_millis(450)).await;
                wanted.accepts(offered, true).then_some(offered)
            };
            assert_eq!(ask_one(wanted, send).await.is_some(), is_newer);
        }
    }
}

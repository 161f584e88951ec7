//! Gets a pinned or listed version from its holders when the file's task stands for another version in the cluster.
//!
//! Peers exchange only one version under a task. So a holder moves its copy to the version's own id, and the host that
//! has asked fetches it under that id like any other file.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dfnode_node::hooks::{Holders, OfferedVersion, WantedVersion};
use dfnode_node::ops::{OpError, Principal};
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

/// Asks a member to offer the version of a file that it keeps for a pin, or without a job one in its cache.
#[derive(Serialize, Deserialize)]
pub(crate) struct OfferVersion {
    job: Option<u32>,
    wanted: WantedVersion,
}

pub(crate) async fn offer_version(
    jobs: Arc<Jobs>,
    _: Principal,
    OfferVersion { job, wanted }: OfferVersion,
) -> Result<Option<OfferedVersion>, OpError> {
    Ok(offer(&jobs, job, wanted).await)
}

async fn offer(jobs: &Jobs, job: Option<u32>, wanted: WantedVersion) -> Option<OfferedVersion> {
    let deadline = Instant::now() + IN_USE_TIMEOUT;
    while Instant::now() < deadline {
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
            return Some(offered);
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

/// The one version that would do, if it is public and whole in this cache. Only a store's listing names such versions.
fn cached(jobs: &Jobs, wanted: WantedVersion) -> Option<OfferedVersion> {
    let version = wanted.only?;
    let store = jobs.cx.node.hooks().store()?;
    let stored = store.summary(store.find_version(wanted.task, version)?)?;
    let age = store.clock().age_of(stored.about.validated_at_ms);
    let offered = OfferedVersion { version, age };
    let is_listed = stored.meta.public && stored.about.url?.starts_with("s3://");
    (is_listed && wanted.accepts(offered, true)).then_some(offered)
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
    let mut asked = BTreeSet::from([jobs.cx.node.peer()]);
    for host in hosts {
        if host.down_since.is_some() || host.member.labels.leech || !asked.insert(host.member.peer)
        {
            continue;
        }
        let request = OfferVersion { job, wanted };
        if let Some(Some(offered)) = jobs.members.ask(host, request, HOLDER_TIMEOUT).await {
            return Some(offered);
        }
    }
    None
}

/// The holders of all pins, as the node sees them.
#[derive(Debug)]
struct OfPins(Weak<Jobs>);

impl Holders for OfPins {
    fn ask(&self, wanted: WantedVersion) -> BoxFuture<'_, Option<OfferedVersion>> {
        Box::pin(async move {
            let jobs = self.0.upgrade()?;
            let mut pins: Vec<_> = jobs.all().values().cloned().collect();
            pins.retain(|job| job.spec.is_pin && job.spec.share.is_none() && job.is_active());
            pins.retain(|job| {
                let listed = job.files.iter().find(|it| it.task == wanted.task);
                listed.is_some_and(|it| Some(it.version) != wanted.except)
            });
            let mut found = Vec::new();
            for job in pins {
                match offer(&jobs, Some(job.id), wanted).await {
                    Some(own) => found.push(own),
                    None => found.extend(ask(&jobs, &job, wanted).await),
                }
            }
            // The rule for names counts the files of every cache.
            if found.is_empty() && wanted.only.is_some() {
                let roster = jobs.members.roster();
                let hosts = roster.all().take(MAX_ASKED_CACHES).collect();
                return ask_in_turn(&jobs, hosts, None, wanted).await;
            }
            found.into_iter().min_by_key(|it| it.age)
        })
    }
}

pub(super) fn start(jobs: &Arc<Jobs>) {
    let holders = OfPins(Arc::downgrade(jobs));
    jobs.cx.node.hooks().set_holders(Box::new(holders));
}

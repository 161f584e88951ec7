//! Ends a name's earlier versions: those beyond `--keep`, and the oldest when a host lacks room for the newest.
//!
//! A version is *acknowledged* once this host has seen it ready on all its hosts. It may give way if a later one is
//! acknowledged, or if it has never been acknowledged itself. After a restart the daemon knows only the former.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dfnode_node::store::Store;
use dfnode_source::share::Name;
use dfnode_tracker::TaskId;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tracing::{debug, info};

use super::PendingShares;
use super::replicated_versions::Acknowledged;
use crate::entries::job::Job;
use crate::entries::share::{KEPT_VERSIONS, Share, check_blocks};
use crate::error::Error;
use crate::jobs::retention::{check_room, wait_for_release};
use crate::jobs::share_lookup::{all, versions_of};
use crate::jobs::{self, JobState, JobView, Jobs, is_lack_of_room};

/// How often the names are looked at for which no command waits.
const PERIOD: Duration = Duration::from_secs(2);
/// How long a replica has to use the room of an ended version, before it counts as short again.
const ROOM_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a version that has given way waits for its first upload.
const READER_TIMEOUT: Duration = Duration::from_secs(6);
/// The limit on the versions whose files stay for running downloads. The oldest is dropped.
const MAX_RETIRED: usize = 64;

type Version = (Arc<Job>, Share);

/// What this run of the daemon knows of the shares of names.
pub(super) struct VersionStates {
    saved: Acknowledged,
    /// Those in effect, by id.
    known: Mutex<BTreeMap<u32, VersionState>>,
    /// Those that have just given way, and when.
    retired: Mutex<Vec<(Version, Instant)>>,
}

#[derive(Debug, Default, Clone)]
struct VersionState {
    /// `None` for a version of another host or an earlier run, until it is found ready or saved.
    is_acknowledged: Option<bool>,
    /// A sentence for each version that has made room for this one.
    notes: Vec<String>,
    /// When a version last made room for it on a replica.
    made_room: Option<Instant>,
}

/// A version that may give way.
pub(super) struct DroppableVersion {
    job: Arc<Job>,
    pub(super) share: Share,
    view: JobView,
}

impl VersionStates {
    pub(super) fn load(data: &Path) -> Self {
        Self {
            saved: Acknowledged::load(data),
            known: Mutex::default(),
            retired: Mutex::default(),
        }
    }

    fn of(&self, id: u32) -> VersionState {
        self.known.lock().get(&id).cloned().unwrap_or_default()
    }

    pub(super) fn is_acknowledged(&self, id: u32) -> bool {
        self.of(id).is_acknowledged == Some(true)
    }

    /// Notes a `new` share. If it has the content of one that it has `ended`, it stands in for that one's promise.
    pub(super) fn add(&self, new: &Share, ended: &[Version], notes: Vec<String>) {
        let is_promised = ended.iter().any(|(_, old)| {
            old.address == new.address && self.of(old.id).is_acknowledged != Some(false)
        });
        let mut all = self.known.lock();
        let known = all.entry(new.id).or_default();
        if !is_promised {
            known.is_acknowledged.get_or_insert(false);
        }
        known.notes = notes;
        drop(all);
        self.retired
            .lock()
            .extend(ended.iter().map(|it| (it.clone(), Instant::now())));
    }

    /// The tasks of the versions that have given way while another host downloads them. No hold keeps them any more.
    pub(super) fn still_read(&self, jobs: &Jobs, store: &Store) -> Vec<TaskId> {
        let mut tasks = Vec::new();
        let mut retired = self.retired.lock();
        let surplus = retired.len().saturating_sub(MAX_RETIRED);
        retired.drain(..surplus);
        retired.retain(|((job, share), ended)| {
            let has_name = share
                .name
                .as_ref()
                .is_some_and(|it| !versions_of(jobs, it).is_empty());
            if !has_name || check_blocks(jobs.cx.node.hooks().policy(), share).is_err() {
                return false;
            }
            let own = || job.files.iter().map(|it| it.task);
            let is_read = own().any(|task| store.recent_upload(task) > Some(*ended));
            if is_read {
                tasks.extend(own());
            }
            is_read || ended.elapsed() < READER_TIMEOUT
        });
        tasks
    }

    /// Says which versions have made room for this one.
    pub(super) fn notes(&self, id: u32) -> Vec<String> {
        self.of(id).notes
    }
}

/// Describes shares, and notes those that are ready before anybody is told.
pub(super) async fn views(shares: &PendingShares, found: &[Version]) -> Vec<JobView> {
    let asked = found.iter().map(|(job, _)| Arc::clone(job)).collect();
    let views = Box::pin(jobs::views(&shares.jobs, asked)).await;
    let mut to_save = Vec::new();
    {
        let mut known = shares.versions.known.lock();
        known.retain(|id, _| shares.jobs.get(*id).is_some());
        for ((job, share), view) in found.iter().zip(&views) {
            if view.state != JobState::Ready && !shares.versions.saved.has(share) {
                continue;
            }
            known.entry(view.id).or_default().is_acknowledged = Some(true);
            // Without replicas, a version is found ready again after a restart.
            let is_own = job.asking_host == shares.jobs.cx.node.peer();
            if is_own && share.name.is_some() && share.replicas > 0 {
                to_save.push(share);
            }
        }
    }
    shares.versions.saved.save(&shares.jobs, &to_save).await;
    views
}

/// Those of a name's `versions` that this host may end for a later one, the oldest first.
pub(super) async fn spare(shares: &PendingShares, versions: &[Version]) -> Vec<DroppableVersion> {
    let views = views(shares, versions).await;
    let mut found = Vec::new();
    let mut has_successor = false;
    // With an admin key, no member accepts this host's signature for another host's share.
    let is_open = shares.jobs.record.lock().admins().is_empty();
    let changes_hosts = is_open && versions.iter().any(|(_, it)| it.owner_key.is_some());
    let (here, roster) = (shares.jobs.cx.node.peer(), shares.jobs.members.roster());
    for ((job, share), view) in versions.iter().cloned().zip(views) {
        let is_acknowledged = shares.versions.of(share.id).is_acknowledged;
        let may_end = has_successor || is_acknowledged == Some(false);
        has_successor |= is_acknowledged == Some(true) && view.state != JobState::Lost;
        // Once its own host is gone, a version is as safe as it was promised to be if all its replicas have it.
        has_successor |= changes_hosts
            && view.ready >= share.replicas.max(1)
            && job.asking_host != here
            && roster.live().all(|it| it.member.peer != job.asking_host);
        if may_end && (changes_hosts || job.asking_host == here) {
            found.push(DroppableVersion { job, share, view });
        }
    }
    found.reverse();
    found
}

/// Logs that a version has ended for room on `host`, and returns the sentence for its user.
pub(super) fn tell(old: &Share, host: &str) -> String {
    let name = old.name.as_ref().map_or_default(Name::to_string);
    let note = format!(
        "ended the earlier version {} of {name} to make room on {host}",
        old.address
    );
    info!("{note}");
    note
}

/// Signs the end of a version. The caller has the turn to publish.
async fn end(shares: &PendingShares, old: &DroppableVersion) -> Result<(), Error> {
    let record = &shares.jobs.record;
    let end = record.sign(
        &record.identity,
        "",
        vec![old.share.end(&old.job.entries[0])],
    );
    let outcome = record.commit(|| Ok(end)).await;
    shares.jobs.refresh();
    // On a full disk an end takes effect although it cannot be saved.
    if shares.jobs.get(old.share.id).is_none() {
        let version = (Arc::clone(&old.job), old.share.clone());
        shares
            .versions
            .retired
            .lock()
            .push((version, Instant::now()));
        return Ok(());
    }
    outcome.map(drop)
}

/// Ends the user's oldest spare version of `name` for `bytes` on this host, and says so. Returns `None` if there is none,
/// and fails if the bytes would not fit even without all of them. The caller has the turn to publish.
pub(super) async fn make_room(
    shares: &PendingShares,
    uid: u32,
    name: Option<&Name>,
    bytes: u64,
) -> Result<Option<String>, Error> {
    let jobs = &shares.jobs;
    let versions = name.map_or_default(|name| versions_of(jobs, name));
    let mut spare = spare(shares, &versions).await;
    spare.retain(|it| (it.job.asking_host, it.share.uid) == (jobs.cx.node.peer(), uid));
    // The newest version has no successor yet.
    spare.retain(|it| it.share.id != versions[0].1.id);
    let ids: Vec<_> = spare.iter().map(|it| it.share.id).collect();
    check_room(jobs, &[], bytes, &ids).await?;
    let Some(old) = spare.first() else {
        return Ok(None);
    };
    end(shares, old).await?;
    let note = tell(&old.share, "this host");
    wait_for_release(jobs, old.share.id).await;
    Ok(Some(note))
}

/// Makes room for the files of a name's newest version that their user has deleted.
async fn make_room_for_deleted(shares: &PendingShares, job: &Job, newest: &Share) {
    let Some(store) = shares.jobs.cx.node.hooks().store() else {
        return;
    };
    let bytes: u64 = job
        .files
        .iter()
        .filter(|it| store.awaits_room(it.task))
        .map(|it| it.length)
        .sum();
    if bytes > 0 && check_room(&shares.jobs, &[], bytes, &[]).await.is_err() {
        let _turn = shares.publishing.lock().await;
        // Without room, the node goes on serving the deleted files.
        let _ = make_room(shares, newest.uid, newest.name.as_ref(), bytes).await;
    }
}

/// Ends the versions that must give way to `newest`. Its `view` becomes running again if a replica gets room by that.
pub(super) async fn settle(shares: &PendingShares, newest: &Share, view: &mut JobView) {
    let is_waiting = || {
        shares
            .versions
            .of(newest.id)
            .made_room
            .is_some_and(|at| at.elapsed() < ROOM_TIMEOUT)
    };
    let is_short = view.state == JobState::Short;
    let is_due = is_short || view.state == JobState::Ready && newest.keep.is_some();
    if is_due && let Some(name) = &newest.name {
        let versions = versions_of(&shares.jobs, name);
        let spare = spare(shares, &versions).await;
        let _turn = shares.publishing.lock().await;
        let versions = versions_of(&shares.jobs, name);
        let keep = newest.keep.unwrap_or(KEPT_VERSIONS);
        let is_newest = versions.first().is_some_and(|(_, it)| it.id == newest.id);
        for old in spare {
            let place = versions.iter().position(|(_, it)| it.id == old.share.id);
            let (true, Some(place @ 1..)) = (is_newest, place) else {
                continue;
            };
            let crowded = if is_waiting() || newest.is_image() {
                None
            } else {
                crowded_host(view, &old.view)
            };
            // A version that falls short replaces none that has more copies.
            let is_surplus = place >= keep && (!is_short || view.ready >= old.view.ready);
            if view.ready == 0 || crowded.is_none() && !is_surplus {
                continue;
            }
            if let Err(error) = end(shares, &old).await {
                debug!(%error, "cannot end an earlier version of {name}");
                break;
            }
            if let Some(host) = crowded {
                let mut all = shares.versions.known.lock();
                let known = all.entry(newest.id).or_default();
                known.notes.push(tell(&old.share, &host));
                known.made_room = Some(Instant::now());
            }
            wait_for_release(&shares.jobs, old.share.id).await;
        }
    }
    if is_short && is_waiting() {
        view.state = JobState::Running;
        view.error = None;
    }
}

/// The name of a host that lacks room for the `new` version and has some of the `old` one. A host that has no room
/// for that one either does not hold it, even if it has a few of its bytes.
fn crowded_host(new: &JobView, old: &JobView) -> Option<String> {
    let crowded = new.hosts.iter().find(|host| {
        host.problem.as_deref().is_some_and(is_lack_of_room)
            && old.hosts.iter().any(|it| {
                it.address == host.address
                    && it.bytes > 0
                    && !it.problem.as_deref().is_some_and(is_lack_of_room)
            })
    });
    crowded.map(|host| host.name.clone())
}

/// Settles the names of which this host has a version, and notices when the newest is acknowledged.
pub(super) async fn follow(shares: Arc<PendingShares>) {
    let jobs = &shares.jobs;
    let mut changes = jobs.subscribe();
    let is_own = |job: &Job| job.spec.share.is_some() && job.asking_host == jobs.cx.node.peer();
    while changes
        .wait_for(|all| all.values().any(|it| is_own(it)))
        .await
        .is_ok()
    {
        sleep(PERIOD).await;
        let mut names = BTreeMap::<Name, Vec<Version>>::new();
        for (job, share) in all(jobs) {
            if let Some(name) = share.name.clone() {
                names.entry(name).or_default().push((job, share));
            }
        }
        let mut due = Vec::new();
        for mut versions in names.into_values() {
            let (job, newest) = versions.remove(0);
            let has_surplus = versions.len() >= newest.keep.unwrap_or(KEPT_VERSIONS);
            let is_open = newest.replicas > 0 && !shares.versions.is_acknowledged(job.id);
            let has_earlier = versions.iter().any(|(job, _)| is_own(job));
            if has_earlier && is_own(&job) {
                Box::pin(make_room_for_deleted(&shares, &job, &newest)).await;
            }
            if has_earlier && has_surplus || is_open && (has_earlier || is_own(&job)) {
                due.push((job, newest));
            }
        }
        let views = views(&shares, &due).await;
        for ((_, newest), mut view) in due.into_iter().zip(views) {
            Box::pin(settle(&shares, &newest, &mut view)).await;
        }
    }
}

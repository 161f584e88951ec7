//! Carries out the [plan](super::plan): starts the copies, and keeps the files from eviction.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dfnode_api::policy::Policy;
use dfnode_content::Target;
use dfnode_content::catalogue::Resolved;
use dfnode_node::hooks::ReplicaName;
use dfnode_node::metrics::Metric;
use dfnode_node::ops::Principal;
use dfnode_node::store::{Pin, Store};
use dfnode_tracker::TaskId;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::copy::{self, report};
use super::placement::GRACE;
use super::plan::{Duty, Past, Room, Situation};
use super::progress::Problem;
use super::{Jobs, survey};
use crate::entries::block::{at_source, check_name};
use crate::entries::job::Job;
use crate::entries::share::check_blocks;

const PINNED_BYTES: Metric = Metric::new(
    "pinned_bytes",
    "Bytes of the pins that this host holds or fetches",
);
const PINS_MISSING: Metric =
    Metric::new("pins_missing", "Pins that this host should hold and cannot");
/// Graces end and cache sizes change without a signal.
const PERIOD: Duration = Duration::from_secs(2);
/// The pause between two questions whether the chosen hosts have a pin.
const HANDOVER_PAUSE: Duration = Duration::from_secs(10);

struct Holdings {
    jobs: Arc<Jobs>,
    began: Instant,
    /// The jobs of the last plan.
    seen: BTreeSet<u32>,
    /// The jobs from the disk.
    inherited: BTreeSet<u32>,
    held: BTreeMap<u32, Holding>,
    /// For each job, its state when it was checked against the blocks, and the result.
    blocked: BTreeMap<u32, (Arc<Job>, Option<String>)>,
}

/// A job that this host holds.
struct Holding {
    job: Arc<Job>,
    duty: Duty,
    pins: BTreeMap<TaskId, Pin>,
    /// Ends when the files need no protection any more.
    work: AbortOnDropHandle<()>,
}

pub(super) fn start(jobs: &Arc<Jobs>) {
    let mut holdings = Holdings {
        jobs: Arc::clone(jobs),
        began: Instant::now(),
        seen: BTreeSet::new(),
        inherited: jobs.all().keys().copied().collect(),
        held: BTreeMap::new(),
        blocked: BTreeMap::new(),
    };
    let (mut changes, mut rosters) = (jobs.subscribe(), jobs.members.subscribe());
    let record = Arc::clone(&jobs.record);
    holdings.update();
    jobs.cx.spawn(async move {
        loop {
            tokio::select! {
                _ = changes.changed() => {}
                _ = rosters.changed(), if !holdings.seen.is_empty() => {}
                () = record.blocks_changed.notified() => holdings.blocked.clear(),
                () = sleep(PERIOD), if !holdings.seen.is_empty() => {}
            }
            holdings.update();
        }
    });
}

impl Holdings {
    fn update(&mut self) {
        let jobs = Arc::clone(&self.jobs);
        let Some(store) = jobs.cx.node.hooks().store() else {
            return;
        };
        let (all, roster) = (jobs.all(), jobs.members.roster());
        let past = |id| match self.held.get(&id) {
            Some(it) if it.duty == Duty::HandOver && it.work.is_finished() => Past::HandedOver,
            Some(_) => Past::Held,
            None if self.seen.contains(&id) => Past::NotHeld,
            None => Past::New,
        };
        let situation = Situation {
            me: jobs.cx.node.peer(),
            roster: &roster,
            now: Instant::now(),
            began: self.began,
            inherited: &self.inherited,
            past: &past,
            is_cached: &|task| store.summary(task).is_some(),
        };
        let references = store.references().into_iter().collect();
        let mut room = Room::new(store.stats().cache_bytes, references);
        let policy = jobs.cx.node.hooks().policy();
        let mut checked = std::mem::take(&mut self.blocked);
        let plan = situation.plan(&all, &mut room, |job| {
            let known = checked.remove(&job.id).filter(|it| Arc::ptr_eq(&it.0, job));
            let known = known.unwrap_or_else(|| (Arc::clone(job), first_block(policy, job)));
            self.blocked.entry(job.id).or_insert(known).1.clone()
        });
        let (mut held, mut declined, mut chosen) =
            (BTreeMap::new(), BTreeSet::new(), BTreeSet::new());
        for (job, decision) in plan {
            chosen.extend((decision != Ok(Duty::HandOver)).then_some(job.id));
            declined.extend(matches!(decision, Err(Problem::NoRoom(_))).then_some(job.id));
            match decision {
                Ok(duty) => drop(held.insert(job.id, self.hold(job, duty, &store))),
                Err(why) => report(&jobs, job, Some(why)),
            }
        }
        let active = all.values().filter(|job| job.is_active());
        (self.held, self.seen) = (held, active.map(|job| job.id).collect());
        jobs.local.lock().retain(|id, _| chosen.contains(id));
        jobs.members.decline(declined);
        policy.set_pinned(room.pinned);
        let gauge = |metric, value: u64| {
            jobs.cx
                .node
                .metrics()
                .set(metric, &[], value.try_into().unwrap_or(i64::MAX));
        };
        gauge(PINNED_BYTES, room.pinned_bytes);
        gauge(PINS_MISSING, jobs.warnings(Principal::Program).len() as u64);
    }

    fn hold(&mut self, job: &Arc<Job>, duty: Duty, store: &Store) -> Holding {
        let (mut pins, mut is_current, mut work) = (BTreeMap::new(), false, None);
        if let Some(old) = self.held.remove(&job.id) {
            (pins, is_current) = (old.pins, Arc::ptr_eq(&old.job, job));
            work = Some(old.work).filter(|_| old.duty == duty);
        }
        if work.as_ref().is_some_and(AbortOnDropHandle::is_finished) {
            pins.clear();
        } else if !is_current {
            for file in &job.files {
                pins.entry(file.task)
                    .or_insert_with(|| store.pin(file.task));
            }
        }
        let work = work.unwrap_or_else(|| {
            report(&self.jobs, job, None);
            let jobs = Arc::clone(&self.jobs);
            AbortOnDropHandle::new(match duty {
                Duty::Copy => self.jobs.cx.spawn(copy::run(jobs, job.id)),
                Duty::HandOver => self
                    .jobs
                    .cx
                    .spawn(hand_over(jobs, job.id, self.began + GRACE)),
            })
        });
        Holding {
            job: Arc::clone(job),
            duty,
            pins,
            work,
        }
    }
}

fn first_block(policy: &Policy, job: &Job) -> Option<String> {
    if let Some(Err(blocked)) = job.spec.share.as_ref().map(|it| check_blocks(policy, it)) {
        return Some(blocked.to_string());
    }
    let mut files = job.files.iter().filter(|_| policy.has_blocks());
    let blocked = files.find_map(|file| {
        let by_digest = match &file.name {
            ReplicaName::Content(digest) => policy.check_digest(digest).err(),
            ReplicaName::Task(_) => None,
        };
        by_digest.or_else(|| policy.check_url(&file.url.parse().ok()?).err())
    });
    // The URLs of its files name no tag, revision or endpoint.
    let by_name = |it: &Resolved| {
        check_name(policy, &it.name, &it.source).err().or_else(|| {
            let folder = it
                .name
                .parse::<Target>()
                .ok()
                .filter(|_| !it.source.is_empty())?
                .stored_url();
            let mut own = job
                .files
                .iter()
                .filter(|file| file.url.starts_with(&folder));
            own.find_map(|file| {
                let mut url = at_source(file.url.parse().ok()?, &it.source);
                url.set_fragment(None);
                policy.check_commit(&url, it.version.as_deref()).err()
            })
        })
    };
    let mut names = job.feed.resolved.iter().filter(|_| policy.has_blocks());
    let blocked = blocked.or_else(|| names.find_map(by_name));
    blocked.map(|blocked| blocked.to_string())
}

/// Ends when the chosen hosts have a pin, but not before `earliest`, when this host knows its members.
async fn hand_over(jobs: Arc<Jobs>, id: u32, earliest: Instant) {
    tokio::time::sleep_until(earliest).await;
    while let Some(job) = jobs.get(id) {
        if survey::is_handed_over(&jobs, &job).await {
            return;
        }
        sleep(HANDOVER_PAUSE).await;
    }
}

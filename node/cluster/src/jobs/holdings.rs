//! Decides which jobs this host holds, and keeps their files from eviction.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dfnode_node::hooks::{Policy, ReplicaName};
use dfnode_node::metrics::Metric;
use dfnode_node::ops::Principal;
use dfnode_node::store::{Pin, Store};
use dfnode_tracker::TaskId;
use indicatif::BinaryBytes;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::copy::{self, report};
use super::placement::{GRACE, is_abandoned, place};
use super::progress::Problem;
use super::{Jobs, survey};
use crate::entries::job::Job;
use crate::entries::share::{Share, check_blocks};
use crate::members::roster::Roster;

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

struct Keeper {
    jobs: Arc<Jobs>,
    began: Instant,
    /// The jobs of the last plan.
    seen: BTreeSet<u32>,
    /// The jobs from the disk. The first members that a node sees are not all, so it might take itself for chosen.
    inherited: BTreeSet<u32>,
    holdings: BTreeMap<u32, Holding>,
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

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Duty {
    /// The host is chosen.
    Copy,
    /// It is not, but keeps what it has of a pin until the chosen hosts have that.
    HandOver,
}

pub(super) fn start(jobs: &Arc<Jobs>) {
    let mut keeper = Keeper {
        jobs: Arc::clone(jobs),
        began: Instant::now(),
        seen: BTreeSet::new(),
        inherited: jobs.all().keys().copied().collect(),
        holdings: BTreeMap::new(),
        blocked: BTreeMap::new(),
    };
    let (mut active, mut rosters, own) =
        (jobs.subscribe(), jobs.members.subscribe(), Arc::clone(jobs));
    keeper.plan();
    jobs.cx.spawn(async move {
        loop {
            tokio::select! {
                _ = active.changed() => {}
                _ = rosters.changed(), if !keeper.seen.is_empty() => {}
                () = own.record.blocks_changed.notified() => keeper.blocked.clear(),
                () = sleep(PERIOD), if !keeper.seen.is_empty() => {}
            }
            keeper.plan();
        }
    });
}

impl Keeper {
    fn plan(&mut self) {
        let jobs = Arc::clone(&self.jobs);
        let Some(store) = jobs.cx.node.hooks().store() else {
            return;
        };
        let (all, roster) = (jobs.all(), jobs.members.roster());
        let mut active: Vec<_> = all.values().filter(|job| job.is_active()).collect();
        let mut newest = BTreeMap::new();
        for share in active.iter().filter_map(|job| job.spec.share.as_ref()) {
            let created = newest.entry(share.name.as_ref()).or_default();
            *created = share.created.max(*created);
        }
        let is_superseded = |share: &Share| {
            share.name.is_some() && newest.get(&share.name.as_ref()) != Some(&share.created)
        };
        // A new job takes room only from earlier versions of names.
        active.sort_by_key(|job| {
            (
                !job.spec.is_pin,
                job.spec.share.as_deref().is_some_and(is_superseded),
                !self.holdings.contains_key(&job.id),
                job.spec.created,
            )
        });
        let mut room = Room {
            cache_bytes: store.stats().cache_bytes,
            pinned_bytes: 0,
            pinned: BTreeSet::new(),
            references: store.references().into_iter().collect(),
        };
        let (mut holdings, mut declined, mut concerned) =
            (BTreeMap::new(), BTreeSet::new(), BTreeSet::new());
        for job in &active {
            let Some(duty) = self.duty(job, &roster, &store) else {
                continue;
            };
            let refusal = match self.block_of(job) {
                Some(block) => Some(Problem::Blocked(format!("refuses it, because {block}"))),
                None => room
                    .take(job)
                    .map(Problem::NoRoom)
                    .inspect(|_| declined.extend((duty == Duty::Copy).then_some(job.id))),
            };
            concerned.extend((duty == Duty::Copy).then_some(job.id));
            match refusal {
                Some(why) if duty == Duty::Copy => report(&jobs, job, Some(why)),
                Some(_) => {}
                None => drop(holdings.insert(job.id, self.hold(job, duty, &store))),
            }
        }
        self.holdings = holdings;
        self.seen = active.iter().map(|job| job.id).collect();
        self.blocked
            .retain(|id, _| self.holdings.contains_key(id) || concerned.contains(id));
        jobs.local.lock().retain(|id, _| concerned.contains(id));
        jobs.members.decline(declined);
        jobs.cx.node.hooks().policy().set_pinned(room.pinned);
        let gauge = |metric, value: u64| {
            jobs.cx
                .node
                .metrics()
                .set(metric, &[], value.try_into().unwrap_or(i64::MAX));
        };
        gauge(PINNED_BYTES, room.pinned_bytes);
        gauge(PINS_MISSING, jobs.warnings(Principal::Program).len() as u64);
    }

    fn duty(&self, job: &Job, roster: &Roster, store: &Store) -> Option<Duty> {
        let (me, is_inherited) = (self.jobs.cx.node.peer(), self.inherited.contains(&job.id));
        let is_unsure =
            is_inherited && job.spec.hosts.count.is_some() && self.began.elapsed() < GRACE;
        let placement = place(job.id, &job.spec, job.feeder, roster, Instant::now());
        let mut hosts = placement.chosen.iter().chain(&placement.declining);
        if hosts.any(|host| host.member.peer == me) && !(is_unsure && job.spec.is_pin) {
            return (!is_abandoned(job, roster)).then_some(Duty::Copy);
        }
        let has_files = match self.holdings.get(&job.id) {
            Some(holding) => holding.duty == Duty::Copy || !holding.work.is_finished(),
            None if self.seen.contains(&job.id) => false,
            None => {
                job.feeder == me && !is_inherited
                    || job
                        .files
                        .iter()
                        .any(|file| store.summary(file.task).is_some())
            }
        };
        (job.spec.is_pin && has_files).then_some(Duty::HandOver)
    }

    fn block_of(&mut self, job: &Arc<Job>) -> Option<String> {
        if !self
            .blocked
            .get(&job.id)
            .is_some_and(|(checked, _)| Arc::ptr_eq(checked, job))
        {
            let block = first_block(self.jobs.cx.node.hooks().policy(), job);
            self.blocked.insert(job.id, (Arc::clone(job), block));
        }
        self.blocked.get(&job.id)?.1.clone()
    }

    fn hold(&mut self, job: &Arc<Job>, duty: Duty, store: &Store) -> Holding {
        let (mut pins, mut is_current, mut work) = (BTreeMap::new(), false, None);
        if let Some(old) = self.holdings.remove(&job.id) {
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
    blocked.map(|blocked| blocked.to_string())
}

/// The part of the cache that jobs may take.
struct Room {
    cache_bytes: u64,
    pinned_bytes: u64,
    pinned: BTreeSet<TaskId>,
    /// The tasks that lie in files outside the cache.
    references: BTreeSet<TaskId>,
}

impl Room {
    /// Takes room for a job, or says why it does not fit. Pins share half of the cache, and a preheat has the rest.
    fn take(&mut self, job: &Job) -> Option<String> {
        let counted = job.files.iter().filter(|file| {
            self.pinned.contains(&file.task) || self.references.contains(&file.task)
        });
        let needed = counted.fold(job.bytes, |bytes, file| bytes.saturating_sub(file.length));
        let (limit, what) = if job.spec.is_pin {
            (self.cache_bytes / 2, "pins may take half of its cache")
        } else {
            (self.cache_bytes, "its cache is too small")
        };
        let left = limit.saturating_sub(self.pinned_bytes);
        if needed > left {
            return Some(format!(
                "has no room for {}: {what}, and {} are left",
                BinaryBytes(needed),
                BinaryBytes(left)
            ));
        }
        if job.spec.is_pin {
            self.pinned_bytes += needed;
            self.pinned.extend(job.files.iter().map(|file| file.task));
        }
        None
    }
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

//! Decides which jobs this host holds. It does no I/O and reads no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dfnode_gossip::PeerId;
use dfnode_tracker::TaskId;
use indicatif::BinaryBytes;
use tokio::time::Instant;

use super::placement::{GRACE, is_abandoned, place};
use super::progress::Problem;
use crate::entries::job::{AllJobs, Job};
use crate::entries::share::Share;
use crate::members::roster::Roster;

/// What a host knows when it decides.
pub(super) struct Situation<'a> {
    pub(super) me: PeerId,
    pub(super) roster: &'a Roster,
    pub(super) now: Instant,
    /// When the daemon started.
    pub(super) began: Instant,
    /// The jobs from the disk. The first members that a node sees are not all, so it might take itself for chosen.
    pub(super) inherited: &'a BTreeSet<u32>,
    pub(super) past: &'a dyn Fn(u32) -> Past,
    pub(super) is_cached: &'a dyn Fn(TaskId) -> bool,
}

/// What has become of a job under the last plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Past {
    New,
    NotHeld,
    Held,
    HandedOver,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Duty {
    /// The host is chosen.
    Copy,
    /// It is not, but keeps what it has of a pin until the chosen hosts have that.
    HandOver,
}

/// This host's duty in a job, or why it refuses one for which it is chosen.
pub(super) type Decision = Result<Duty, Problem>;

impl Situation<'_> {
    /// Decides on each job that concerns this host, and takes `room` for those that it holds.
    pub(super) fn plan<'j>(
        &self,
        all: &'j AllJobs,
        room: &mut Room,
        mut block_of: impl FnMut(&Arc<Job>) -> Option<String>,
    ) -> Vec<(&'j Arc<Job>, Decision)> {
        let decide = |job: &'j Arc<Job>| {
            let duty = self.duty(job)?;
            let refusal = match block_of(job) {
                Some(block) => Some(Problem::Blocked(format!("refuses it, because {block}"))),
                None => room.take(job).map(Problem::NoRoom),
            };
            match refusal {
                Some(why) => (duty == Duty::Copy).then_some((job, Err(why))),
                None => Some((job, Ok(duty))),
            }
        };
        self.in_order(all).into_iter().filter_map(decide).collect()
    }

    /// The active jobs, in the order in which they get room.
    fn in_order<'j>(&self, all: &'j AllJobs) -> Vec<&'j Arc<Job>> {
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
                matches!((self.past)(job.id), Past::New | Past::NotHeld),
                job.spec.created,
            )
        });
        active
    }

    fn duty(&self, job: &Job) -> Option<Duty> {
        let (spec, is_inherited) = (&job.spec, self.inherited.contains(&job.id));
        let is_unsure = is_inherited && spec.hosts.count.is_some() && self.now - self.began < GRACE;
        let placement = place(job.id, spec, job.asking_host, self.roster, self.now);
        let mut hosts = placement.chosen.iter().chain(&placement.declining);
        if hosts.any(|host| host.member.peer == self.me) && !(is_unsure && spec.is_pin) {
            return (!is_abandoned(job, self.roster)).then_some(Duty::Copy);
        }
        let has_files = match (self.past)(job.id) {
            Past::Held => true,
            Past::NotHeld | Past::HandedOver => false,
            Past::New if job.asking_host == self.me && !is_inherited => true,
            Past::New => job.files.iter().any(|file| (self.is_cached)(file.task)),
        };
        (spec.is_pin && has_files).then_some(Duty::HandOver)
    }
}

/// The part of the cache that jobs may take.
pub(super) struct Room {
    cache_bytes: u64,
    pub(super) pinned_bytes: u64,
    pub(super) pinned: BTreeSet<TaskId>,
    /// The tasks that lie in files outside the cache.
    references: BTreeSet<TaskId>,
}

impl Room {
    pub(super) const fn new(cache_bytes: u64, references: BTreeSet<TaskId>) -> Self {
        Self {
            cache_bytes,
            pinned_bytes: 0,
            pinned: BTreeSet::new(),
            references,
        }
    }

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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::members::roster::example;

    /// The plan of host 1 among three, whose cache takes 100 bytes and has file 9. Job 8 is blocked.
    fn plan(jobs: Vec<Job>, past: &dyn Fn(u32) -> Past, since_restart: Option<Duration>) -> String {
        let all: AllJobs = jobs.into_iter().map(|it| (it.id, Arc::new(it))).collect();
        let (began, members) = (Instant::now(), (1..=3).map(|it| example(it, |_| {})));
        let situation = Situation {
            me: example(1, |_| {}).0.peer,
            roster: &Roster::default().next(began, members.collect()),
            now: began + since_restart.unwrap_or_default(),
            began,
            inherited: &since_restart
                .map(|_| all.keys().copied().collect())
                .unwrap_or_default(),
            past,
            is_cached: &|task| task == TaskId::from_bytes([9; 32]),
        };
        let mut room = Room::new(100, BTreeSet::new());
        let plan = situation.plan(&all, &mut room, |job| (job.id == 8).then(String::new));
        let words = plan.iter().map(|(job, decision)| match decision {
            Ok(Duty::Copy) => format!("copy {}", job.id),
            Ok(Duty::HandOver) => format!("keep {}", job.id),
            Err(Problem::NoRoom(_)) => format!("decline {}", job.id),
            Err(_) => format!("refuse {}", job.id),
        });
        words.collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn a_host_keeps_pins_until_others_do() {
        for (chosen, file, past, since_restart, expected) in [
            ("h1", 1, Past::New, None, "copy 1"),
            ("h3", 1, Past::New, None, ""),
            ("h3", 9, Past::New, None, "keep 1"),
            ("h3", 1, Past::Held, None, "keep 1"),
            ("h3", 9, Past::HandedOver, None, ""),
            ("h3", 9, Past::NotHeld, None, ""),
            ("h1", 1, Past::New, Some(GRACE / 2), ""),
            ("h1", 9, Past::New, Some(GRACE / 2), "keep 1"),
            ("h1", 1, Past::NotHeld, Some(GRACE), "copy 1"),
        ] {
            let mut job = Job::example(1, true, file, 10);
            job.spec.hosts.names.insert(chosen.to_owned());
            job.spec.hosts.count = Some(1);
            let plan = plan(vec![job], &|_| past, since_restart);
            assert_eq!(plan, expected, "{chosen} {file} {past:?} {since_restart:?}");
        }
    }

    #[test]
    fn held_and_older_pins_get_room_first() {
        let pin = |id, file, bytes| Job::example(id, true, file, bytes);
        let preheat = |id, bytes| Job::example(id, false, 0, bytes);
        let version = |id, file| pin(id, file, 30).shared();
        for (jobs, held, expected) in [
            ([pin(1, 1, 30), pin(2, 2, 20)], 0, "copy 1, copy 2"),
            ([pin(1, 1, 30), pin(2, 2, 21)], 0, "copy 1, decline 2"),
            ([pin(1, 1, 30), pin(2, 2, 21)], 2, "copy 2, decline 1"),
            ([pin(1, 1, 50), pin(2, 1, 50)], 0, "copy 1, copy 2"),
            ([preheat(1, 70), pin(2, 2, 30)], 1, "copy 2, copy 1"),
            ([preheat(1, 71), pin(2, 2, 30)], 1, "copy 2, decline 1"),
            ([pin(8, 1, 50), pin(9, 2, 50)], 8, "refuse 8, copy 9"),
            ([version(1, 1), version(2, 2)], 1, "copy 2, decline 1"),
        ] {
            let past = |id| if id == held { Past::Held } else { Past::New };
            assert_eq!(plan(jobs.into(), &past, None), expected);
        }
    }
}

//! Decides which jobs this host takes on, and which holds the [rule](super::release_rule) ends. It does no I/O and reads no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dfnode_gossip::PeerId;
use dfnode_tracker::TaskId;
use tokio::time::Instant;

use super::capacity::{CacheWithHolds, QuotaOwner, Room};
use super::release_rule::{EntryStatus, LocalHold, MemberReports, ReleaseEvidence, ReleaseReason};
use crate::entries::job::{AllJobs, Job};
use crate::jobs::placement::{GRACE, is_abandoned, place};
use crate::jobs::status::progress::Problem;
use crate::jobs::status::view::refusal;
use crate::members::roster::Roster;

/// What a host knows when it decides.
pub(super) struct PlanInput<'a> {
    pub(super) me: PeerId,
    pub(super) roster: &'a Roster,
    pub(super) now: Instant,
    pub(super) unix_ms: u64,
    pub(super) members: MemberReports,
    /// When the daemon started.
    pub(super) began: Instant,
    /// The jobs that were read from the disk at the start. A starting node knows only some members, so it might wrongly
    /// conclude that it is chosen for them.
    pub(super) inherited: &'a BTreeSet<u32>,
    /// Whether it may have promised any of its files, as after an upgrade from a release without holds.
    pub(super) has_unclaimed: bool,
    pub(super) cache: CacheWithHolds<'a>,
    pub(super) past: &'a dyn Fn(u32) -> PreviousJobState,
    pub(super) standing: &'a dyn Fn(u32) -> EntryStatus,
    /// The block of a job or hold, in words.
    pub(super) block_of: &'a dyn Fn(u32) -> Option<String>,
    pub(super) is_cached: &'a dyn Fn(TaskId) -> bool,
}

/// What has become of a job under the last plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PreviousJobState {
    /// No plan has seen all its files.
    New,
    NoDuty,
    Duty,
    HandedOver,
    /// Its hold has expired, although this host's clock says otherwise.
    Expired,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    /// The host is chosen.
    Copy,
    /// The host is not chosen, but keeps its files of a pin until the chosen hosts have them.
    HandOver,
}

/// This host's duty in a job, or why it refuses one for which it is chosen.
pub(super) type Decision = Result<Action, Problem>;

/// What to do. A hold that it does not mention stays.
pub(super) struct Plan {
    pub(super) decisions: Vec<(Arc<Job>, Decision)>,
    /// These holds end, after the new ones have been taken.
    pub(super) ends: BTreeMap<u32, ReleaseReason>,
}

impl PlanInput<'_> {
    pub(super) fn plan(&self, all: &AllJobs) -> Plan {
        let holds = self.cache.holds.iter();
        let ends =
            holds.filter_map(|(id, kept)| Some((*id, kept.end(&self.evidence(*id, kept, all))?)));
        let mut plan = Plan {
            decisions: Vec::new(),
            ends: ends.collect(),
        };
        let mut active: Vec<_> = all.values().filter(|job| job.is_active()).collect();
        active.retain(|job| {
            plan.ends
                .get(&job.id)
                .is_none_or(|it| *it == ReleaseReason::Blocked)
        });
        // A job may be handed over meanwhile, and a key that changes during a sort makes it panic.
        active.sort_by_cached_key(|job| {
            (
                !job.spec.is_pin,
                (self.past)(job.id) != PreviousJobState::Duty,
                job.spec.created,
            )
        });
        // Counting takes time, and most plans have no new job.
        let mut room = None;
        let leaving: Vec<_> = plan.ends.keys().copied().collect();
        for job in active {
            let Some(duty) = self.duty(job) else {
                continue;
            };
            let admitted = match (self.block_of)(job.id) {
                Some(block) => Err(Problem::Blocked(refusal(job.files.len(), &block))),
                None if self.cache.holds.contains_key(&job.id) => Ok(()),
                None => {
                    let room = room.get_or_insert_with(|| self.cache.room(all, &leaving));
                    self.admit(job, room).map_err(Problem::NoRoom)
                }
            };
            if admitted.is_ok() || duty == Action::Copy {
                plan.decisions
                    .push((Arc::clone(job), admitted.map(|()| duty)));
            }
        }
        plan
    }

    fn evidence(&self, id: u32, kept: &LocalHold, all: &AllJobs) -> ReleaseEvidence {
        let standing = (self.standing)(id);
        let renews = |job: &Arc<Job>| {
            let mut shares = job.spec.share.iter().zip(&kept.share);
            shares.any(|(new, old)| new.address == old.address && new.follows(old))
                && !self.cache.holds.contains_key(&job.id)
                && matches!(
                    (self.past)(job.id),
                    PreviousJobState::New | PreviousJobState::Duty
                )
        };
        ReleaseEvidence {
            standing,
            is_blocked: (self.block_of)(id).is_some()
                && (kept.share.is_some() || !kept.tasks.iter().any(|it| (self.is_cached)(*it))),
            is_taken_over: (self.past)(id) == PreviousJobState::HandedOver
                && all.get(&id).is_some_and(|job| !self.is_chosen(job)),
            awaits_renewal: standing == EntryStatus::Ended && all.values().any(renews),
            now: self.now,
            unix_ms: self.unix_ms,
            members: self.members,
        }
    }

    fn is_chosen(&self, job: &Job) -> bool {
        let placement = place(job.id, &job.spec, job.asking_host, self.roster, self.now);
        let mut hosts = placement.chosen.iter().chain(&placement.declining);
        hosts.any(|host| host.member.peer == self.me)
    }

    fn has_files(&self, job: &Job) -> bool {
        job.is_listed
            && job
                .files
                .iter()
                .all(|it| it.length == 0 || (self.is_cached)(it.task))
    }

    fn duty(&self, job: &Job) -> Option<Action> {
        let (spec, past) = (&job.spec, (self.past)(job.id));
        let is_inherited = self.inherited.contains(&job.id);
        let is_unsure = is_inherited
            && spec.is_pin
            && spec.hosts.count.is_some()
            && self.now - self.began < GRACE;
        if past != PreviousJobState::Expired
            && self.is_chosen(job)
            && (!is_unsure || self.has_files(job))
        {
            return (!is_abandoned(job, self.roster)).then_some(Action::Copy);
        }
        let has_some = match past {
            _ if self.cache.holds.contains_key(&job.id) => true,
            PreviousJobState::Duty => true,
            PreviousJobState::NoDuty | PreviousJobState::HandedOver | PreviousJobState::Expired => {
                false
            }
            PreviousJobState::New if job.asking_host == self.me && !is_inherited => true,
            PreviousJobState::New => job.files.iter().any(|file| (self.is_cached)(file.task)),
        };
        (spec.is_pin && has_some).then_some(Action::HandOver)
    }

    /// Takes room for a job that has no hold, or says why it does not fit.
    fn admit(&self, job: &Job, room: &mut Room) -> Result<(), String> {
        if !job.spec.is_pin {
            return room.check_preheat(&job.files, job.bytes);
        }
        let is_share = job.spec.share.is_some();
        let budget = QuotaOwner::of(is_share);
        // The command has checked the room for this host's own share, which may have no other copy.
        let is_due = (self.has_unclaimed || is_share && job.asking_host == self.me)
            && self.has_files(job)
            || job.is_listed && self.cache.has_holds_on(budget, &job.files);
        if !is_due {
            room.check(budget, &job.files, job.bytes)?;
        }
        room.take(budget, &job.files, job.bytes);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use dfnode_node::store::SpaceLimits;

    use super::*;
    use crate::members::roster::example;

    /// The plan of host 1 among three, whose cache takes 100 bytes and has file 9. Job 7 has ended, and 8 is blocked.
    fn plan(
        jobs: Vec<Job>,
        held: u32,
        past: PreviousJobState,
        since_restart: Option<Duration>,
    ) -> String {
        let mut all: AllJobs = jobs.into_iter().map(|it| (it.id, Arc::new(it))).collect();
        let (began, members) = (Instant::now(), (1..=3).map(|it| example(it, |_| {})));
        let holds =
            BTreeMap::from_iter(all.get(&held).map(|job| (held, LocalHold::of(job, began))));
        all.remove(&7);
        let situation = PlanInput {
            me: example(1, |_| {}).0.peer,
            roster: &Roster::default().next(began, members.collect()),
            now: began + since_restart.unwrap_or_default(),
            unix_ms: 0,
            members: MemberReports::default(),
            began,
            inherited: &since_restart.map_or_default(|_| all.keys().copied().collect()),
            has_unclaimed: false,
            cache: CacheWithHolds {
                space: SpaceLimits::fixed(100),
                references: &[],
                holds: &holds,
            },
            past: &|_| past,
            standing: &|id| {
                if id == 7 {
                    EntryStatus::Ended
                } else {
                    EntryStatus::Open
                }
            },
            block_of: &|id| (id == 8).then(String::new),
            is_cached: &|task| task == TaskId::from_bytes([9; 32]),
        };
        let plan = situation.plan(&all);
        let words = plan.decisions.iter().map(|(job, decision)| match decision {
            Ok(Action::Copy) => format!("copy {}", job.id),
            Ok(Action::HandOver) => format!("keep {}", job.id),
            Err(Problem::NoRoom(_)) => format!("decline {}", job.id),
            Err(_) => format!("refuse {}", job.id),
        });
        let ends = plan.ends.keys().map(|id| format!("end {id}"));
        words.chain(ends).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn a_host_keeps_pins_until_others_do() {
        for (chosen, file, held, past, since_restart, expected) in [
            ("h1", 1, 0, PreviousJobState::New, None, "copy 1"),
            ("h3", 1, 0, PreviousJobState::New, None, ""),
            ("h3", 9, 0, PreviousJobState::New, None, "keep 1"),
            ("h3", 1, 1, PreviousJobState::Duty, None, "keep 1"),
            ("h3", 9, 1, PreviousJobState::HandedOver, None, "end 1"),
            ("h1", 9, 1, PreviousJobState::HandedOver, None, "copy 1"),
            ("h3", 9, 0, PreviousJobState::NoDuty, None, ""),
            ("h1", 1, 0, PreviousJobState::New, Some(GRACE / 2), ""),
            ("h1", 9, 1, PreviousJobState::New, Some(GRACE / 2), "copy 1"),
            ("h1", 1, 0, PreviousJobState::NoDuty, Some(GRACE), "copy 1"),
        ] {
            let mut job = Job::example(1, true, file, 10);
            job.spec.hosts.names.insert(chosen.to_owned());
            job.spec.hosts.count = Some(1);
            let plan = plan(vec![job], held, past, since_restart);
            assert_eq!(plan, expected, "{chosen} {file} {past:?} {since_restart:?}");
        }
    }

    #[test]
    fn only_new_jobs_need_room() {
        let pin = |id, file, bytes| Job::example(id, true, file, bytes);
        let preheat = |id, bytes| Job::example(id, false, 0, bytes);
        let share = |id, file, bytes| pin(id, file, bytes).shared();
        for (jobs, held, expected) in vec![
            ([pin(1, 1, 30), pin(2, 2, 70)], 0, "copy 1, copy 2"),
            ([pin(1, 1, 30), pin(2, 2, 71)], 0, "copy 1, decline 2"),
            ([pin(1, 1, 30), pin(2, 2, 71)], 2, "decline 1, copy 2"),
            ([pin(1, 1, 90), pin(2, 1, 90)], 0, "copy 1, copy 2"),
            ([pin(1, 1, 500), pin(2, 2, 1)], 1, "copy 1, decline 2"),
            ([pin(1, 1, 90), share(2, 2, 11)], 1, "copy 1, decline 2"),
            ([preheat(1, 70), pin(2, 2, 30)], 0, "copy 2, copy 1"),
            ([preheat(1, 71), pin(2, 2, 30)], 0, "copy 2, decline 1"),
            ([pin(8, 1, 90), pin(9, 2, 50)], 8, "refuse 8, copy 9, end 8"),
            ([pin(8, 9, 50), pin(9, 2, 50)], 8, "refuse 8, copy 9"),
            ([pin(7, 1, 90), pin(9, 2, 50)], 7, "copy 9, end 7"),
            ([share(1, 1, 30), share(2, 2, 30)], 1, "copy 1, decline 2"),
            ([share(1, 1, 90), pin(2, 2, 50)], 1, "copy 1, copy 2"),
            ([share(7, 1, 90), share(9, 1, 90)], 7, "copy 9"),
        ] {
            assert_eq!(
                plan(jobs.into(), held, PreviousJobState::New, None),
                expected
            );
        }
    }
}

//! Seeded histories of the rule and the plan on five hosts, without any I/O. `DFNODE_FULL=1` runs 10,000.
//!
//! A host's cache drops whatever no hold covers. The judge knows the true time and all signed ends. It checks that no
//! plan gives up the last copy of a live job, that healed hosts hold exactly their part, and that everything ends.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfnode_gossip::{Member, PeerId};
use dfnode_node::store::SpaceLimits;
use tokio::time::Instant;

use super::capacity::CacheWithHolds;
use super::plan::{Action, Plan, PlanInput, PreviousJobState};
use super::release_rule::{
    EntryStatus, LocalHold, MemberReports, ReleaseReason, agreed_time, is_taken_over, majority,
};
use crate::entries::job::{AllJobs, Job};
use crate::jobs::placement::{GRACE, place};
use crate::jobs::status::progress::{HostJobState, Problem};
use crate::members::roster::{Roster, example};

const HOSTS: usize = 5;
const STEPS: usize = 150;
const DAY_MS: u64 = 86_400_000;
const LARGE_CACHE: u64 = 10_000;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum JobEvent {
    Started,
    Ended,
    Discarded,
    Blocked,
}

#[derive(Clone, Default)]
struct Disk {
    record: BTreeSet<(u32, JobEvent)>,
    holds: BTreeMap<u32, LocalHold>,
    /// The jobs whose file is here.
    files: BTreeSet<u32>,
}

/// What a restart loses.
#[derive(Default)]
struct VolatileState {
    roster: Roster,
    inherited: BTreeSet<u32>,
    past: BTreeMap<u32, PreviousJobState>,
    duties: BTreeMap<u32, Action>,
    /// A job whose signer's revocation has arrived before its new signature.
    unsigned: Option<u32>,
}

struct Host {
    card: (Member, Option<Bytes>),
    disk: Disk,
    backup: Disk,
    memory: VolatileState,
    began: Instant,
    cache_bytes: u64,
    is_full: bool,
    /// Hosts reach each other if their sides have a bit in common. One without any is down.
    side: usize,
}

struct World {
    seed: u64,
    random: u64,
    now: Instant,
    unix_ms: u64,
    /// The one host whose clock may be wrong, and by how much.
    skew: (usize, i64),
    hosts: Vec<Host>,
    jobs: AllJobs,
    truth: BTreeSet<(u32, JobEvent)>,
    reasons: BTreeSet<String>,
}

fn card(at: usize, declined: BTreeSet<u32>) -> (Member, Option<Bytes>) {
    example(u8::try_from(at).unwrap(), |card| card.declined = declined)
}

fn is_over(job: &Job, facts: &BTreeSet<(u32, JobEvent)>, unix_ms: u64) -> bool {
    [JobEvent::Ended, JobEvent::Discarded]
        .iter()
        .any(|it| facts.contains(&(job.id, *it)))
        || job
            .spec
            .share
            .as_ref()
            .is_some_and(|it| it.expires <= unix_ms)
}

impl World {
    fn new(seed: u64) -> Self {
        let now = Instant::now();
        let host = |at| Host {
            card: card(at, BTreeSet::new()),
            disk: Disk::default(),
            backup: Disk::default(),
            memory: VolatileState::default(),
            began: now,
            cache_bytes: LARGE_CACHE,
            is_full: false,
            side: 3,
        };
        Self {
            seed,
            random: seed,
            now,
            unix_ms: 1000 * DAY_MS,
            skew: (0, 0),
            hosts: (0..HOSTS).map(host).collect(),
            jobs: AllJobs::new(),
            truth: BTreeSet::new(),
            reasons: BTreeSet::new(),
        }
    }

    fn below(&mut self, limit: usize) -> usize {
        self.random = self
            .random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        usize::try_from(self.random >> 33).unwrap() % limit
    }

    fn pass(&mut self, millis: u64) {
        self.now += Duration::from_millis(millis);
        self.unix_ms += millis;
    }

    const fn clock(&self, at: usize) -> u64 {
        self.unix_ms
            .saturating_add_signed(if self.skew.0 == at { self.skew.1 } else { 0 })
    }

    fn neighbours(&self, at: usize) -> Vec<usize> {
        let is_reached = |it: &usize| *it != at && self.hosts[*it].side & self.hosts[at].side != 0;
        (0..HOSTS).filter(is_reached).collect()
    }

    fn is_promised(&self, job: &Job) -> bool {
        !is_over(job, &self.truth, self.unix_ms)
            && !self.truth.contains(&(job.id, JobEvent::Blocked))
    }

    fn holders(&self, id: u32) -> BTreeSet<PeerId> {
        let hosts = self.hosts.iter().filter(|it| it.disk.files.contains(&id));
        hosts.map(|it| it.card.0.peer).collect()
    }

    fn sign(&mut self, at: usize, id: u32, fact: JobEvent) {
        self.truth.insert((id, fact));
        self.hosts[at].disk.record.insert((id, fact));
    }

    fn start_job(&mut self, at: usize) {
        let file = u8::try_from(self.jobs.len()).unwrap();
        let (id, replicas) = (u32::from(file), self.below(3));
        let mut job = Job::example(id, true, file, 10);
        job.asking_host = self.hosts[at].card.0.peer;
        if self.below(2) == 0 {
            job = job.shared();
            let share = job.spec.share.as_mut().unwrap();
            (share.name, share.uid, share.replicas) = (None, id, replicas);
            (share.created, share.expires) = (
                self.unix_ms,
                self.unix_ms + [200_000, DAY_MS][self.below(2)],
            );
        }
        job.spec.names = vec![self.below(1000).to_string()];
        job.spec.hosts.count = Some(1 + replicas);
        self.sign(at, id, JobEvent::Started);
        self.hosts[at]
            .disk
            .holds
            .insert(id, LocalHold::of(&job, self.now));
        self.hosts[at].disk.files.insert(id);
        self.jobs.insert(id, Arc::new(job));
    }

    fn restart(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        (host.memory, host.began) = (VolatileState::default(), self.now);
        host.memory.inherited = host.disk.record.iter().map(|it| it.0).collect();
    }

    fn restore(&mut self, at: usize) {
        self.hosts[at].disk = self.hosts[at].backup.clone();
        self.restart(at);
        // Nothing protects a copy that is destroyed at the moment of its hand-over.
        for host in &mut self.hosts {
            host.memory
                .past
                .retain(|_, it| *it != PreviousJobState::HandedOver);
        }
    }

    fn step(&mut self) {
        let (at, id) = (self.below(HOSTS), self.below(self.jobs.len()));
        let id = u32::try_from(id).unwrap();
        match self.below(50) {
            0 | 1 => self.start_job(at),
            2 => {
                let fact = [JobEvent::Ended, JobEvent::Discarded, JobEvent::Blocked][self.below(3)];
                self.sign(at, id, fact);
            }
            3..=5 => self.hosts[at].side = self.below(4),
            6 => self.skew = (at, [0, 8, -2, 400][self.below(4)] * DAY_MS.cast_signed()),
            7 => self.hosts[at].cache_bytes = [1, 25, LARGE_CACHE][self.below(3)],
            8 => self.hosts[at].is_full ^= true,
            9 => self.hosts[at].backup = self.hosts[at].disk.clone(),
            10 => self.restore(at),
            11 => self.restart(at),
            12 => {
                self.hosts[at].disk.record.clear();
                self.restart(at);
            }
            13 => self.hosts[at].memory.unsigned = Some(id),
            14..=18 => self.pass(30_000),
            _ if self.hosts[at].side == 0 => {}
            other => self.run(at, other % 3 > 0),
        }
    }

    fn listen(&mut self, at: usize) -> MemberReports {
        let others = self.neighbours(at);
        let cards = [&at]
            .into_iter()
            .chain(&others)
            .map(|it| self.hosts[*it].card.clone());
        let roster = self.hosts[at].memory.roster.next(self.now, cards.collect());
        let known = roster.all().count() - 1;
        let facts: Vec<_> = others
            .iter()
            .flat_map(|it| &self.hosts[*it].disk.record)
            .copied()
            .collect();
        let (host, is_caught_up) = (&mut self.hosts[at], others.len() >= majority(known));
        host.disk.record.extend(facts);
        host.memory.roster = roster;
        host.memory.unsigned.take_if(|_| is_caught_up);
        let unix_ms = agreed_time(others.iter().map(|it| self.clock(*it)).collect(), known);
        MemberReports {
            unix_ms,
            is_caught_up,
        }
    }

    fn plan(&self, at: usize, members: MemberReports) -> (AllJobs, Plan) {
        let host = &self.hosts[at];
        let (disk, memory, unix_ms) = (&host.disk, &host.memory, self.clock(at));
        let knows = |id, fact| disk.record.contains(&(id, fact));
        let mut all = self.jobs.clone();
        all.retain(|id, job| {
            knows(*id, JobEvent::Started)
                && !is_over(job, &disk.record, unix_ms)
                && memory.unsigned != Some(*id)
        });
        let situation = PlanInput {
            me: host.card.0.peer,
            roster: &memory.roster,
            now: self.now,
            unix_ms,
            members,
            began: host.began,
            inherited: &memory.inherited,
            has_unclaimed: false,
            cache: CacheWithHolds {
                space: SpaceLimits::fixed(host.cache_bytes),
                references: &[],
                holds: &disk.holds,
            },
            past: &|id| {
                memory
                    .past
                    .get(&id)
                    .copied()
                    .unwrap_or(PreviousJobState::New)
            },
            standing: &|id| match id {
                _ if knows(id, JobEvent::Ended) => EntryStatus::Ended,
                _ if knows(id, JobEvent::Discarded) || memory.unsigned == Some(id) => {
                    EntryStatus::Revoked
                }
                _ => EntryStatus::Open,
            },
            block_of: &|id| knows(id, JobEvent::Blocked).then(String::new),
            is_cached: &|task| {
                let id = u32::from(task.as_bytes()[0]);
                disk.files.contains(&id) && !knows(id, JobEvent::Blocked)
            },
        };
        let plan = situation.plan(&all);
        (all, plan)
    }

    /// Makes one plan on a host, and carries it out.
    fn run(&mut self, at: usize, listens: bool) {
        let members = if listens {
            self.listen(at)
        } else {
            MemberReports::default()
        };
        let ((all, plan), others) = (self.plan(at, members), self.neighbours(at));
        let mut past: BTreeMap<_, _> = all
            .keys()
            .map(|id| (*id, PreviousJobState::NoDuty))
            .collect();
        for (id, past) in &mut past {
            if plan.ends.get(id) == Some(&ReleaseReason::Expired)
                || self.hosts[at].memory.past.get(id) == Some(&PreviousJobState::Expired)
            {
                *past = PreviousJobState::Expired;
            }
        }
        let (mut declined, mut duties) = (BTreeSet::new(), BTreeMap::new());
        for (job, decision) in plan.decisions {
            let Ok(duty) = decision else {
                declined.extend(matches!(decision, Err(Problem::NoRoom(_))).then_some(job.id));
                continue;
            };
            let is_done = duty == Action::HandOver && self.is_taken_over(at, &job);
            past.insert(
                job.id,
                if is_done {
                    PreviousJobState::HandedOver
                } else {
                    PreviousJobState::Duty
                },
            );
            duties.insert(job.id, duty);
            let is_offered = others
                .iter()
                .any(|it| self.hosts[*it].disk.files.contains(&job.id));
            let Host { disk, is_full, .. } = &mut self.hosts[at];
            if *is_full {
                declined.extend(
                    (duty == Action::Copy && !disk.files.contains(&job.id)).then_some(job.id),
                );
            } else {
                disk.holds
                    .entry(job.id)
                    .or_insert_with(|| LocalHold::of(&job, self.now));
                disk.files
                    .extend((duty == Action::Copy && is_offered).then_some(job.id));
            }
        }
        for (id, reason) in plan.ends {
            self.hosts[at].disk.holds.remove(&id);
            let was_last = self.hosts[at].disk.files.remove(&id) && self.holders(id).is_empty();
            assert!(
                !self.is_promised(&self.jobs[&id])
                    || reason == ReleaseReason::TakenOver && !was_last,
                "seed {}: host {at} has wrongly given up job {id}, because {reason}",
                self.seed
            );
            self.reasons.insert(reason.to_string());
        }
        let host = &mut self.hosts[at];
        (host.memory.past, host.memory.duties, host.card) = (past, duties, card(at, declined));
    }

    fn is_taken_over(&self, at: usize, job: &Job) -> bool {
        let host = &self.hosts[at];
        let placement = place(
            job.id,
            &job.spec,
            job.asking_host,
            &host.memory.roster,
            self.now,
        );
        let reached = self.neighbours(at).into_iter().map(|it| &self.hosts[it]);
        let chosen = reached.filter(|other| {
            placement
                .chosen
                .iter()
                .any(|it| it.member.peer == other.card.0.peer)
        });
        let reply = |other: &Host| {
            let duty = other.memory.duties.get(&job.id);
            HostJobState {
                is_ready: duty.is_some() && other.disk.files.contains(&job.id),
                is_leaving: duty == Some(&Action::HandOver),
                ..HostJobState::default()
            }
        };
        self.now - host.began >= GRACE
            && is_taken_over(&placement, &chosen.map(reply).collect::<Vec<_>>())
    }

    fn settle(&mut self, rounds: usize) {
        for at in (0..HOSTS).cycle().take(rounds * HOSTS) {
            self.run(at, true);
        }
    }

    fn heal_and_end(&mut self) {
        let seed = self.seed;
        for host in &mut self.hosts {
            (host.side, host.is_full, host.cache_bytes) = (3, false, LARGE_CACHE);
        }
        self.skew = (0, 0);
        self.hosts[0].disk.record.extend(&self.truth);
        self.pass(60_000);
        self.settle(5);
        for job in self.jobs.values() {
            let placement = place(
                job.id,
                &job.spec,
                job.asking_host,
                &self.hosts[0].memory.roster,
                self.now,
            );
            let chosen: BTreeSet<_> = placement.chosen.iter().map(|it| it.member.peer).collect();
            let holders = self.holders(job.id);
            assert!(
                holders.is_empty() || self.is_promised(job) && holders == chosen,
                "seed {seed}: job {} is misplaced",
                job.id
            );
        }
        for job in self
            .jobs
            .clone()
            .values()
            .filter(|it| it.spec.share.is_none())
        {
            self.sign(0, job.id, JobEvent::Ended);
        }
        self.settle(1);
        // Shares must also end on a host that is alone, and on one whose clock is far behind.
        (self.hosts[1].side, self.skew) = (4, (2, -500 * DAY_MS.cast_signed()));
        // The host with the slow clock takes on expired shares, and takes on more when it replaces the isolated host.
        // It keeps each for one lifetime.
        for _ in 0..3 {
            self.pass(DAY_MS);
            self.settle(1);
        }
        assert!(
            self.hosts.iter().all(|it| it.disk.holds.is_empty()),
            "seed {seed}: a hold stays for ever"
        );
    }
}

#[test]
fn no_history_loses_or_hoards_a_copy() {
    let is_full = std::env::var("DFNODE_FULL").as_deref() == Ok("1");
    let mut reasons = BTreeSet::new();
    for seed in 0..if is_full { 10_000 } else { 200 } {
        let mut world = World::new(seed);
        world.start_job(0);
        for _ in 0..STEPS {
            world.step();
        }
        reasons.append(&mut world.reasons);
        world.heal_and_end();
    }
    assert_eq!(reasons.len(), 5, "some ends never occur: {reasons:?}");
}

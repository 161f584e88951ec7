//! Asks the chosen hosts how far they are. That costs nothing while nobody looks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dfnode_gossip::PeerId;
use dfnode_node::ops::{OpError, Principal};
use futures::{FutureExt as _, StreamExt as _, stream};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::Jobs;
use super::copy::{Held, held};
use super::placement::{Placement, place};
use super::progress::{Here, Problem};
use super::view::JobView;
use crate::entries::job::Job;
use crate::members::roster::{Host, Roster};

/// The limit on hosts that are asked at once, and on the jobs in one question.
const MAX_ASKED: usize = 64;
const MAX_JOBS: usize = 256;
/// How long a host has to reply, and all together.
const HOST_TIMEOUT: Duration = Duration::from_secs(2);
const SURVEY_TIMEOUT: Duration = Duration::from_secs(20);
/// Replies are used again for this long, and for that much longer with each host.
const FRESH_FOR: Duration = Duration::from_millis(200);
const FRESH_PER_HOST: Duration = Duration::from_millis(5);
/// How many of the chosen hosts must have a pin before another lets go of it.
const MAX_WITNESSES: usize = 8;

/// Asks a member how far it is with these jobs.
#[derive(Serialize, Deserialize)]
pub(crate) struct JobsHere(Vec<u32>);

pub(crate) async fn jobs_here(
    jobs: Arc<Jobs>,
    _: Principal,
    JobsHere(ids): JobsHere,
) -> Result<BTreeMap<u32, Here>, OpError> {
    let known = ids.into_iter().take(MAX_JOBS).filter_map(|id| jobs.get(id));
    let reply = known.map(|job| (job.id, here(&jobs, &job))).collect();
    // A host that is ready knows the job's files by name.
    super::catalogue::enter_jobs(&jobs).await;
    Ok(reply)
}

pub(super) fn here(jobs: &Jobs, job: &Job) -> Here {
    let Some(store) = jobs.cx.node.hooks().store() else {
        return Here::default();
    };
    let local = jobs
        .local
        .lock()
        .get(&job.id)
        .map(|it| (it.problem.clone(), it.changed.clone(), it.is_unsynced));
    let (problem, changed, is_unsynced): (_, BTreeSet<_>, bool) = local.unwrap_or_default();
    let mut here = Here {
        bytes: 0,
        is_ready: job.is_listed && !is_unsynced,
        problem,
    };
    for file in &job.files {
        let held = held(&store, job, file, &changed);
        here.is_ready &= held == Held::All;
        here.bytes = here.bytes.saturating_add(match held {
            Held::All => file.length,
            Held::Bytes(bytes) => bytes,
            Held::Older => 0,
        });
    }
    here
}

/// Whether enough of the chosen hosts have a pin.
pub(super) async fn is_handed_over(jobs: &Jobs, job: &Job) -> bool {
    let roster = jobs.members.roster();
    let Placement { chosen, .. } =
        place(job.id, &job.spec, job.asking_host, &roster, Instant::now());
    for host in chosen.iter().take(MAX_WITNESSES) {
        let replies = ask(jobs, host, vec![job.id], HOST_TIMEOUT).await;
        if host.member.peer == jobs.cx.node.peer() || !replies.iter().all(|(_, here)| here.is_ready)
        {
            return false;
        }
    }
    !chosen.is_empty()
}

async fn ask(jobs: &Jobs, host: &Host, ids: Vec<u32>, limit: Duration) -> Vec<(u32, Here)> {
    let mut replies = match host.down_since {
        Some(_) => Err("is down"),
        None => jobs
            .members
            .ask(host, JobsHere(ids.clone()), limit)
            .await
            .ok_or("does not answer"),
    };
    let reply = |id| {
        let reply = replies
            .as_mut()
            .map_err(|why| *why)
            .and_then(|all| all.remove(&id).ok_or("has not accepted the job yet"));
        (
            id,
            reply.unwrap_or_else(|why| Here {
                problem: Some(Problem::Other(why.to_owned())),
                ..Here::default()
            }),
        )
    };
    ids.into_iter().map(reply).collect()
}

/// Describes jobs, with one question to each host that has a part in any.
pub(crate) async fn views(jobs: &Jobs, asked: Vec<Arc<Job>>) -> Vec<JobView> {
    let (roster, began) = (jobs.members.roster(), Instant::now());
    let placed = |job: &Job| {
        job.is_active()
            .then(|| place(job.id, &job.spec, job.asking_host, &roster, began))
    };
    let placements: Vec<_> = asked
        .iter()
        .map(|job| placed(job).unwrap_or_default())
        .collect();
    let mut asks = Vec::new();
    for (peer, ids) in questions(jobs, &roster, &asked, &placements) {
        for (host, ids) in roster
            .get(&peer)
            .into_iter()
            .cycle()
            .zip(ids.chunks(MAX_JOBS).map(<[u32]>::to_vec))
        {
            asks.push(
                async move {
                    let limit = SURVEY_TIMEOUT
                        .saturating_sub(began.elapsed())
                        .min(HOST_TIMEOUT);
                    (peer, ask(jobs, host, ids, limit).await, Instant::now())
                }
                .boxed(),
            );
        }
    }
    let answers: Vec<_> = stream::iter(asks)
        .buffer_unordered(MAX_ASKED)
        .collect()
        .boxed()
        .await;
    let (record_names, now) = (signers(jobs, &asked), Instant::now());
    let mut surveys = jobs.surveys.lock();
    for (peer, replies, at) in answers {
        for (id, here) in replies {
            let survey = surveys.entry(id).or_default();
            survey.ended = Some(now);
            if here.problem.is_none() {
                survey.history.add(peer, at, here.bytes);
            }
            survey.replies.insert(peer, here);
        }
    }
    let all = asked.iter().zip(&placements).zip(record_names);
    let views = all.map(|((job, placement), by)| {
        JobView::of(
            job,
            by,
            &roster,
            placement,
            surveys.entry(job.id).or_default(),
        )
    });
    let (views, current) = (views.collect(), jobs.all());
    surveys.retain(|id, _| current.get(id).is_some_and(|job| job.is_active()));
    views
}

fn signers(jobs: &Jobs, asked: &[Arc<Job>]) -> Vec<String> {
    let record = jobs.record.lock();
    asked
        .iter()
        .map(|job| crate::record::audit::name_of(&record, &job.entries[0].author))
        .collect()
}

/// The jobs about which each host must be asked.
fn questions(
    jobs: &Jobs,
    roster: &Roster,
    asked: &[Arc<Job>],
    placements: &[Placement<'_>],
) -> BTreeMap<PeerId, Vec<u32>> {
    let (mut questions, mut surveys) = (BTreeMap::<_, Vec<_>>::new(), jobs.surveys.lock());
    for (job, placement) in asked
        .iter()
        .zip(placements)
        .filter(|(job, _)| job.is_active())
    {
        let survey = surveys.entry(job.id).or_default();
        let fresh_for =
            FRESH_FOR + FRESH_PER_HOST * u32::try_from(placement.chosen.len()).unwrap_or(0);
        let is_fresh = survey
            .ended
            .is_some_and(|ended| ended.elapsed() < fresh_for);
        let asking_host = roster.get(&job.asking_host).filter(|_| !job.is_listed);
        let hosts = placement
            .chosen
            .iter()
            .chain(&placement.declining)
            .copied()
            .chain(asking_host);
        let peers: BTreeSet<_> = hosts.map(|host| host.member.peer).collect();
        survey.replies.retain(|peer, _| peers.contains(peer));
        survey.history.retain(&peers);
        for peer in peers {
            // A preheat is done for a host that has had it.
            let is_known = |here: &Here| is_fresh || here.is_ready && !job.spec.is_pin;
            if !survey.replies.get(&peer).is_some_and(is_known) {
                questions.entry(peer).or_default().push(job.id);
            }
        }
    }
    questions
}

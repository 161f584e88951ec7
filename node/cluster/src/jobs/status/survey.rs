//! Asks the chosen hosts how far they are.
//!
//! Progress is not stored. The node that a user asks sends `jobs-here` to the chosen hosts, and the asking host does so
//! until it writes a preheat's end. A listing thus costs one request to each host that has a part in any job. The
//! forecast extends each host's rate of the last 20 s.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dfnode_gossip::PeerId;
use futures::{FutureExt as _, StreamExt as _, stream};
use tokio::time::Instant;

use super::local::{JobProgressQuery, MAX_JOBS};
use super::progress::{HostJobState, Problem};
use super::view::{JobState, JobView};
use crate::entries::job::Job;
use crate::jobs::Jobs;
use crate::jobs::blocked::first_block;
use crate::jobs::lifecycle::{due_ends, has_stalled, may_replace};
use crate::jobs::placement::{Placement, place};
use crate::members::roster::{Host, Roster};

/// The limit on hosts that are asked at once.
const MAX_ASKED: usize = 64;
/// How long a host has to reply, and all together.
const HOST_TIMEOUT: Duration = Duration::from_secs(2);
const SURVEY_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a reply is reused. The constants below add time for each host and each file.
const FRESH_FOR: Duration = Duration::from_millis(200);
const FRESH_PER_HOST: Duration = Duration::from_millis(5);
const FRESH_PER_FILE: Duration = Duration::from_micros(50);
const MAX_FRESH_FOR_FILES: Duration = Duration::from_secs(2);

pub(in crate::jobs) async fn ask_one(jobs: &Jobs, host: &Host, id: u32) -> HostJobState {
    let reply = ask(jobs, host, vec![id], HOST_TIMEOUT).await.pop();
    reply.unwrap_or_default().1
}

async fn ask(jobs: &Jobs, host: &Host, ids: Vec<u32>, limit: Duration) -> Vec<(u32, HostJobState)> {
    let mut replies = match host.down_since {
        Some(_) => Err("is down"),
        None => jobs
            .members
            .ask(host, JobProgressQuery(ids.clone()), limit)
            .await
            .ok_or("does not answer"),
    };
    let reply = |id| {
        let reply = replies
            .as_mut()
            .map_err(|why| *why)
            .and_then(|all| all.remove(&id).ok_or("has not started the job yet"));
        (
            id,
            reply.unwrap_or_else(|why| HostJobState {
                problem: Some(Problem::Other(why.to_owned())),
                ..HostJobState::default()
            }),
        )
    };
    ids.into_iter().map(reply).collect()
}

/// Describes jobs. A pin that is found ready ends those that it replaces, before anybody is told.
pub(crate) async fn views(jobs: &Jobs, asked: Vec<Arc<Job>>) -> Vec<JobView> {
    let views = Box::pin(look(jobs, asked.clone())).await;
    for (job, new) in asked.iter().zip(&views) {
        if !job.is_listed || !matches!(new.state, JobState::Ready | JobState::Short) {
            continue;
        }
        for (old, end) in due_ends(&job.spec, &jobs.all()) {
            if Box::pin(look(jobs, vec![old]))
                .await
                .iter()
                .all(|old| may_replace(new, old))
            {
                // If this host stops before it has saved the end, the next survey finds it due again.
                jobs.record.apply(vec![end], "this host");
                jobs.refresh();
            }
        }
    }
    views
}

/// The hosts to ask about a job. For a preheat that has succeeded, they are the live ones that had it then.
fn hosts_of<'a>(job: &Job, roster: &'a Roster, now: Instant) -> Placement<'a> {
    let placed = || place(job.id, &job.spec, job.asking_host, roster, now);
    match job.feed.end.as_ref().filter(|_| job.feed.error.is_none()) {
        Some(end) if end.ready <= end.hosts.len() => {
            let had_it = |host: &&Host| end.hosts.iter().any(|it| it.name == host.name());
            Placement {
                chosen: roster.live().filter(had_it).collect(),
                ..Placement::default()
            }
        }
        None if !job.is_active() => Placement::default(),
        Some(_) | None => placed(),
    }
}

/// Describes jobs, with one question to each host that has a part in any.
async fn look(jobs: &Jobs, asked: Vec<Arc<Job>>) -> Vec<JobView> {
    let (roster, began) = (jobs.members.roster(), Instant::now());
    let placements: Vec<_> = asked
        .iter()
        .map(|job| hosts_of(job, &roster, began))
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
            // The replies of a few hosts, such as those that decline, do not make the others' any fresher.
            survey.ended.get_or_insert(now);
            if here.problem.is_none() {
                survey.history.add(peer, at, here.bytes);
            }
            survey.replies.insert(peer, here);
        }
    }
    let all = asked.iter().zip(&placements).zip(record_names);
    let views = all.map(|((job, placement), by)| {
        let survey = surveys.entry(job.id).or_default();
        let mut view = JobView::of(job, by, &roster, placement, survey);
        if has_stalled(job, &view, survey.idle(now)) {
            let why = view.error.take().unwrap_or_else(|| view.shortfall());
            (view.state, view.error, view.forecast) = (JobState::Short, Some(why), None);
        }
        // Checking a long list at each step of its progress would take too long.
        let is_open = job.feed.error.is_none() && !job.spec.is_cancelled;
        let is_moving =
            view.state == JobState::Running && view.hosts.iter().all(|it| it.problem.is_none());
        if is_open
            && !is_moving
            && let Some(block) = first_block(jobs.cx.node.hooks().policy(), job)
        {
            view.set_blocked(&block);
        }
        view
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
    for (job, placement) in asked.iter().zip(placements) {
        let survey = surveys.entry(job.id).or_default();
        let fresh_for = FRESH_FOR
            + FRESH_PER_HOST * u32::try_from(placement.chosen.len()).unwrap_or(0)
            + MAX_FRESH_FOR_FILES.min(FRESH_PER_FILE * u32::try_from(job.files.len()).unwrap_or(0));
        survey.ended.take_if(|ended| ended.elapsed() >= fresh_for);
        let is_fresh = survey.ended.is_some();
        let asking_host = roster
            .get(&job.asking_host)
            .filter(|_| !job.is_listed && job.is_active());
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
            // A host's reason for declining may be newer than its last reply.
            let declines = placement.declining.iter().any(|it| it.member.peer == peer);
            let is_fresh = is_fresh && !declines;
            // A preheat is done for a host that has had it.
            let is_known = |here: &HostJobState| is_fresh || here.is_ready && !job.spec.is_pin;
            if !job.is_active() || !survey.replies.get(&peer).is_some_and(is_known) {
                questions.entry(peer).or_default().push(job.id);
            }
        }
    }
    questions
}

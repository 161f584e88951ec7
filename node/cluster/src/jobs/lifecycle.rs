//! Decides when a preheat ends, a pin stalls or replaces another, and a share's cached files go. It does no I/O and reads no clock.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dfnode_record::Entry;
use dfnode_tracker::TaskId;
use tokio::time::Instant;

use super::status::view::{JobState, JobView};
use crate::entries::job::{AllJobs, Job, JobResult, PREFIX, SourceProgress, Spec};
use crate::entries::share::Share;

/// If all is read and the hosts gain nothing for this long, a preheat fails and a pin counts as short. That is enough for
/// a gap in the network, and for downloads that have priority.
const STALL_TIMEOUT: Duration = Duration::from_mins(10);
/// The same for a pin if every host that is not ready reports a problem.
const PROBLEM_TIMEOUT: Duration = Duration::from_mins(1);
/// A file stays for this long after its last share, because the entries of one that replaces it may arrive apart.
const GRACE: Duration = Duration::from_secs(3);

/// The last entry of a preheat, if it ends. Its hosts have gained nothing for `idle`.
pub(super) fn of_preheat(
    job: &Job,
    view: JobView,
    idle: Duration,
    unix_ms: u64,
) -> Option<SourceProgress> {
    let shortfall = (view.state != JobState::Ready).then(|| view.shortfall());
    (view.state != JobState::Running || idle > STALL_TIMEOUT).then(|| SourceProgress {
        error: view.error.or(shortfall),
        end: Some(JobResult {
            unix_ms,
            wanted: view.wanted,
            ready: view.ready,
            hosts: view.hosts,
        }),
        ..job.feed.clone()
    })
}

/// Whether nobody should wait any longer for a pin whose hosts have gained nothing for `idle`. They keep trying.
pub(super) fn has_stalled(job: &Job, view: &JobView, idle: Duration) -> bool {
    let is_explained = view.hosts.iter().all(|it| it.ready || it.problem.is_some());
    let limit = if is_explained {
        PROBLEM_TIMEOUT
    } else {
        STALL_TIMEOUT
    };
    job.spec.is_pin && job.feed.lists.is_some() && view.state == JobState::Running && idle > limit
}

fn ended_by(end: &Entry) -> Option<u32> {
    let id = end.body.key.strip_prefix(PREFIX)?.parse().ok();
    id.filter(|_| end.body.value.is_none())
}

/// The pins that a new one ends once it is ready.
pub(super) fn replaced_by(new: &Spec) -> Vec<u32> {
    new.ends.iter().filter_map(|end| ended_by(end)).collect()
}

/// The pins that `new` replaces and that still exist, each with the entry that ends it.
pub(super) fn due_ends(new: &Spec, all: &AllJobs) -> Vec<(Arc<Job>, Arc<Entry>)> {
    let with_pin =
        |end: &Arc<Entry>| Some((Arc::clone(all.get(&ended_by(end)?)?), Arc::clone(end)));
    new.ends.iter().filter_map(with_pin).collect()
}

/// Whether a pin has come far enough to end the one that it replaces. One that is short must have as many copies.
pub(super) fn may_replace(new: &JobView, old: &JobView) -> bool {
    has_settled(new.state, new.ready, copies_to_replace(old))
}

/// How many copies a short pin needs to end this one.
pub(crate) fn copies_to_replace(old: &JobView) -> usize {
    old.ready.max(usize::from(old.wanted > 0))
}

/// Whether a pin is ready, or is short and has the `needed` copies.
pub(crate) fn has_settled(state: JobState, ready: usize, needed: usize) -> bool {
    state == JobState::Ready || state == JobState::Short && ready >= needed
}

/// Notes in `known` when each file of a share was last wanted, and returns those to remove. The store spares held ones.
pub(crate) fn unwanted_files(
    known: &mut BTreeMap<TaskId, Instant>,
    all: &AllJobs,
    is_blocked: impl Fn(&Share) -> bool,
    now: Instant,
) -> Vec<TaskId> {
    for job in all.values().filter(|job| job.is_active()) {
        let share = job.spec.share.as_deref();
        let is_blocked = share.is_some_and(&is_blocked);
        for file in &job.files {
            if is_blocked {
                known.entry(file.task).or_insert(now);
            } else if share.is_some() || known.contains_key(&file.task) {
                known.insert(file.task, now);
            }
        }
    }
    let ended = known.iter().filter(|(_, wanted)| now - **wanted > GRACE);
    ended.map(|(task, _)| *task).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::placement::place;
    use crate::jobs::status::progress::{HostJobState, HostReports, Problem};
    use crate::members::roster::{Roster, example};

    #[test]
    fn a_preheat_ends_ready_lost_or_stalled() {
        let (job, now) = (Job::example(1, false, 1, 10), Instant::now());
        let roster = Roster::default().next(now, vec![example(2, |_| {})]);
        let placement = place(job.id, &job.spec, job.asking_host, &roster, now);
        let stalled = "only 0 of 1 hosts have it; h2.lan makes no progress";
        let lost = "no live host has all of it any more; start the job again";
        for (is_ready, problem, idle, expected) in [
            (true, None, Duration::ZERO, Some("")),
            (false, None, STALL_TIMEOUT, None),
            (false, None, STALL_TIMEOUT * 2, Some(stalled)),
            (false, Some(Problem::NoCopy), Duration::ZERO, Some(lost)),
        ] {
            let mut survey = HostReports::default();
            let here = HostJobState {
                is_ready,
                problem,
                ..HostJobState::default()
            };
            survey.replies.insert(job.asking_host, here);
            let view = JobView::of(&job, String::new(), &roster, &placement, &survey);
            let error = of_preheat(&job, view, idle, 0).map(|it| it.error.unwrap_or_default());
            assert_eq!(error.as_deref(), expected);
        }
    }

    #[test]
    fn a_pin_without_its_list_says_so() {
        let (mut job, now) = (Job::example(1, true, 1, 10), Instant::now());
        let roster = Roster::default().next(now, vec![example(2, |_| {})]);
        let placement = place(job.id, &job.spec, job.asking_host, &roster, now);
        for is_listed in [true, false] {
            job.is_listed = is_listed;
            let view = JobView::of(
                &job,
                String::new(),
                &roster,
                &placement,
                &HostReports::default(),
            );
            assert_eq!(view.state, JobState::Running);
            assert_eq!(view.error.is_none(), is_listed);
        }
    }

    #[test]
    fn nobody_waits_for_ever_for_a_pin() {
        let (job, now) = (Job::example(1, true, 1, 10), Instant::now());
        let roster = Roster::default().next(now, vec![example(2, |_| {})]);
        let placement = place(job.id, &job.spec, job.asking_host, &roster, now);
        let silent = Some(Problem::Other("does not answer".to_owned()));
        for (problem, limit) in [(None, STALL_TIMEOUT), (silent, PROBLEM_TIMEOUT)] {
            let mut survey = HostReports::default();
            let stalled = [(0, 1), (1, 1), (2, 1), (3, 2)].map(|(step, bytes)| {
                let here = HostJobState {
                    bytes,
                    problem: problem.clone(),
                    ..HostJobState::default()
                };
                survey.replies.insert(job.asking_host, here);
                let view = JobView::of(&job, String::new(), &roster, &placement, &survey);
                has_stalled(&job, &view, survey.idle(now + limit * step))
            });
            assert_eq!(stalled, [false, false, true, false]);
        }
    }

    #[test]
    fn a_shared_file_stays_while_anything_wants_it() {
        let pin = || Some(Job::example(1, true, 1, 10));
        let share = || pin().map(Job::shared);
        let all = |job: Option<Job>| AllJobs::from_iter(job.map(|it| (it.id, Arc::new(it))));
        for (case, before, after, is_blocked, later, removed) in [
            ("shared", share(), share(), false, GRACE * 2, 0),
            ("just ended", share(), None, false, GRACE, 0),
            ("ended", share(), None, false, GRACE * 2, 1),
            ("blocked", share(), share(), true, GRACE * 2, 1),
            ("ended but pinned", share(), pin(), false, GRACE * 2, 0),
            ("never shared", pin(), None, false, GRACE * 2, 0),
        ] {
            let (mut known, now) = (BTreeMap::new(), Instant::now());
            let mut count =
                |job, now| unwanted_files(&mut known, &all(job), |_| is_blocked, now).len();
            let counts = [count(before, now), count(after, now + later)];
            assert_eq!(counts, [0, removed], "{case}");
        }
    }
}

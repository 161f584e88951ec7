//! Applies the tracker's rule for versions to each caller.

use std::time::Duration;

use dfnode_api::access::{CallerId, Decision, NoVersionReason, Rejection, ReroutedTask};
use dfnode_api::get::{GetError, NO_VALIDATOR, SourcePolicy};
use dfnode_base::ambient::Clock;
use dfnode_gossip::Now;
use dfnode_tracker::{LocalTracker, Need, Ruling, SourceFailure, TaskFailure, TaskId, VersionId};
use tracing::info;

use super::session::AdmittedVersion;
use super::{Callers, WaitingCaller, earlier_version};
use crate::driver::context::StateMachines;
use crate::driver::tasks::Tasks;
use crate::replica_request::unconfirmed_for_job;

/// A confirmation that is younger than this when the caller comes is as good as one that was made for it.
const MIN_TOLD_AGE: Duration = Duration::from_secs(1);

impl Callers {
    /// Admits the callers that the rule lets have the task's version.
    pub(in crate::driver) fn admit(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        tasks: &Tasks,
        task: TaskId,
    ) {
        let StateMachines { tracker, access } = machines;
        let (mut has_admitted, mut in_doubt) = (false, Vec::new());
        for (caller, waiting) in self.callers_of(task) {
            let before = *waiting.admission.borrow();
            let (ruling, version) = self.ruling(tracker, task, waiting);
            if before.is_some_and(|before| Some(before.version) == version) {
                continue;
            }
            let meta = tasks
                .meta(task)
                .filter(|meta| Some(meta.version) == version);
            let is_dismissed = matches!(*waiting.decision.borrow(), Decision::Dismissed(_));
            let is_confirmed = ruling == Ruling::Confirmed && waiting.earlier.is_none();
            let only = waiting.earlier.or_else(|| waiting.request.version());
            let goes_back = || self.goes_back(now, tracker, task, waiting);
            match (ruling, meta) {
                (Ruling::Confirmed | Ruling::Unconfirmed, Some(meta))
                    if only.is_some_and(|only| only != meta.version) =>
                {
                    let why = match waiting.earlier {
                        Some(_) => Rejection::Failed(GetError::NoSource),
                        None => unavailable(tasks, task, GetError::NoSource),
                    };
                    access.dismiss(caller, why);
                }
                (Ruling::Confirmed | Ruling::Unconfirmed, Some(_))
                    if !is_confirmed && needs_source(waiting) =>
                {
                    access.dismiss(caller, Rejection::Failed(unconfirmed_for_job()));
                }
                (Ruling::Confirmed | Ruling::Unconfirmed, Some(_))
                    if !is_confirmed && waiting.request.version().is_none() && goes_back() =>
                {
                    info!(url = %tasks.url(task), task = %task.short(), "the cached version is older than one that a direct download delivered");
                    let why = match waiting.request.source {
                        SourcePolicy::Never => Rejection::Failed(GetError::NoSource),
                        SourcePolicy::Auto | SourcePolicy::Only => Rejection::Direct,
                    };
                    access.dismiss(caller, why);
                }
                (Ruling::Confirmed | Ruling::Unconfirmed, Some(meta))
                    if !is_confirmed && waiting.request.needs_confirmed(meta.version) =>
                {
                    let what =
                        "it does not confirm that the cached version comes from an allowed host";
                    let what = what.to_owned();
                    access.dismiss(caller, Rejection::Failed(GetError::SourceFailed { what }));
                }
                (Ruling::Unconfirmed, Some(meta)) if !meta.public && !may_be_stale(waiting) => {
                    let what = "it cannot be reached, and allows no use of its earlier response";
                    let what = what.to_owned();
                    access.dismiss(caller, Rejection::Failed(GetError::SourceFailed { what }));
                }
                (Ruling::Unconfirmed, Some(meta)) if meta.public && !waiting.is_compared => {
                    let age = tracker.confirmation_age(now, &task);
                    let at = Clock::instant(now);
                    let compare =
                        || earlier_version::compare(&self.context, at, caller, meta.version, age);
                    waiting.comparison.call_once(compare);
                }
                (Ruling::Confirmed, Some(meta))
                    if takes_earlier_confirmation(waiting)
                        && (goes_back()
                            || self.is_overtaken(now, tracker, waiting, meta.version)) =>
                {
                    in_doubt.push(caller);
                }
                (Ruling::Confirmed | Ruling::Unconfirmed, Some(meta)) => {
                    let admission = AdmittedVersion {
                        version: meta.version,
                        is_confirmed,
                        age: age_on_arrival(now, tracker, task, waiting)
                            .filter(|_| !meta.has_no_source()),
                    };
                    if is_confirmed && wants_current(waiting) {
                        self.copies.note(now, waiting.file, task, meta.version);
                    }
                    waiting.admission.send_replace(Some(admission));
                    has_admitted = true;
                }
                (Ruling::Unshared, _) if !is_dismissed => {
                    access.dismiss(caller, Rejection::Direct);
                    self.context.stats.unshared.add(1);
                    info!(url = %tasks.url(task), task = %task.short(), "the response that other callers are receiving has no strong validator and is too old for this caller; reading the source for it alone");
                }
                _ => {}
            }
        }
        if has_admitted {
            tasks.note_confirmed(now, tracker, task);
        }
        for caller in in_doubt {
            self.revalidate(now, machines, caller);
        }
    }

    /// Whether the task's version may be older than one that this host has delivered past the cache.
    fn goes_back(
        &self,
        now: Now,
        tracker: &LocalTracker,
        task: TaskId,
        waiting: &WaitingCaller,
    ) -> bool {
        let last = self.bypassed.last(waiting.asked_for);
        last.is_some_and(|(other, age)| tracker.may_precede(now, &task, other, age))
    }

    /// Whether a caller may have got another version, past the cache or from another copy, since the source confirmed this one.
    fn is_overtaken(
        &self,
        now: Now,
        tracker: &LocalTracker,
        waiting: &WaitingCaller,
        version: VersionId,
    ) -> bool {
        let uncached = &self.context.news.uncached;
        let past_cache = uncached.last_other_than(&waiting.request.url, version);
        let from_copy = self.copies.last_other_than(waiting.file, version);
        past_cache
            .map(Clock::at)
            .max(from_copy)
            .is_some_and(|other| {
                let age = tracker.confirmation_age(now, &waiting.asked_for);
                age.is_none_or(|age| age >= now.saturating_since(other))
            })
    }

    /// Moves a caller that still waits to a `newer` version, or else lets it have the task's.
    pub(super) fn end_comparison(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        tasks: &mut Tasks,
        caller: CallerId,
        newer: Option<ReroutedTask>,
    ) {
        let Some(waiting) = self.waiting.get_mut(&caller) else {
            return;
        };
        if matches!(*waiting.decision.borrow(), Decision::Dismissed(_)) {
            return;
        }
        if let Some(newer) = newer
            && waiting.admission.borrow().is_none()
        {
            return machines.access.dismiss(caller, Rejection::Moved(newer));
        }
        waiting.is_compared = true;
        self.admit(now, machines, tasks, caller.task);
        self.complete_for_admitted(now, machines, tasks, caller.task);
    }

    /// Fails the callers whose requests the policy blocks.
    pub(in crate::driver) fn end_blocked(&self, machines: &mut StateMachines) {
        for (caller, waiting) in &self.waiting {
            if let Err(blocked) = self.context.policy.check_fetch(&waiting.request) {
                let why = Rejection::Failed(blocked.into());
                machines.access.dismiss(*caller, why);
            }
        }
    }

    fn ruling(
        &self,
        tracker: &LocalTracker,
        task: TaskId,
        waiting: &WaitingCaller,
    ) -> (Ruling, Option<VersionId>) {
        let max_age = waiting
            .request
            .max_age
            .unwrap_or_else(|| self.context.settings.borrow().max_age());
        let of = |max_age| tracker.ruling(&task, Need::new(waiting.came, max_age));
        let joins_others = waiting
            .request
            .seen
            .is_some_and(|(seen, _)| seen == NO_VALIDATOR);
        match of(max_age) {
            (Ruling::Unshared, _) if joins_others => of(self.context.settings.borrow().max_age()),
            ruling => ruling,
        }
    }

    /// Completes the task for the admitted callers, while the tracker waits for the source on behalf of later ones.
    pub(in crate::driver) fn complete_for_admitted(
        &self,
        now: Now,
        machines: &mut StateMachines,
        tasks: &mut Tasks,
        task: TaskId,
    ) {
        let mut callers = self.callers_of(task);
        if !tasks.is_disputed(task)
            && callers.any(|(_, waiting)| waiting.admission.borrow().is_some())
        {
            tasks.handle_complete(now, machines, task);
        }
    }

    /// Lets the callers of a task whose source is down look for an earlier version. A caller stays if
    /// the source has confirmed the task's current version since the caller came.
    pub(in crate::driver) fn fall_back(
        &self,
        now: Now,
        machines: &mut StateMachines,
        tasks: &Tasks,
        task: TaskId,
        failure: &TaskFailure,
    ) {
        let error = match failure {
            TaskFailure::NoSource => GetError::NoSource,
            TaskFailure::Source(
                down @ (SourceFailure::Transient { .. } | SourceFailure::Busy { .. }),
            ) => down.clone().into(),
            TaskFailure::Source(_) | TaskFailure::WrongDigest | TaskFailure::KeepsChanging => {
                return;
            }
        };
        let age = machines.tracker.confirmation_age(now, &task);
        for (caller, waiting) in self.callers_of(task) {
            let request = &waiting.request;
            let is_dismissed = matches!(*waiting.decision.borrow(), Decision::Dismissed(_));
            let has_one_version = request.content.is_some() || waiting.earlier.is_some();
            if is_dismissed || has_one_version || needs_source(waiting) {
                continue;
            }
            if request.version().is_some() || age.is_none_or(|age| age > now - waiting.came) {
                machines
                    .access
                    .dismiss(caller, unavailable(tasks, task, error.clone()));
            }
        }
    }
}

/// Whether a caller wants the current version of a URL.
fn wants_current(waiting: &WaitingCaller) -> bool {
    let request = &waiting.request;
    request.content.is_none() && request.version().is_none() && waiting.earlier.is_none()
}

/// Whether it also accepts a confirmation from before it came.
fn takes_earlier_confirmation(waiting: &WaitingCaller) -> bool {
    wants_current(waiting) && waiting.request.max_age != Some(Duration::ZERO)
}

/// A job gets an unconfirmed version only if it asks for one.
fn needs_source(waiting: &WaitingCaller) -> bool {
    waiting.request.is_background() && !waiting.request.is_unconfirmed()
}

fn unavailable(tasks: &Tasks, task: TaskId, error: GetError) -> Rejection {
    let private = tasks
        .meta(task)
        .filter(|it| !it.public)
        .map(|it| it.version);
    Rejection::Unavailable(Box::new(NoVersionReason { error, private }))
}

/// How old the task's confirmation was when the caller came. Content that a digest names does not age.
fn age_on_arrival(
    now: Now,
    tracker: &LocalTracker,
    task: TaskId,
    waiting: &WaitingCaller,
) -> Option<Duration> {
    let request = &waiting.request;
    if request.content.is_some() || request.digest.is_some() || request.expected().is_some() {
        return None;
    }
    let age = tracker.confirmation_age(now, &task)?;
    let age = age.saturating_sub(now.saturating_since(waiting.came));
    (age >= MIN_TOLD_AGE).then_some(age)
}

/// Whether a caller may get an unconfirmed version that is not public, as long as its authorization lasts.
fn may_be_stale(waiting: &WaitingCaller) -> bool {
    let request = &waiting.request;
    let takes_cached =
        request.source == SourcePolicy::Never && request.max_age != Some(Duration::ZERO);
    waiting.has_secrets || takes_cached
}

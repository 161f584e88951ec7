//! The commands that list, show and cancel jobs.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dfnode_content::Target;
use dfnode_record::{PREHEATER_IDS, UnsignedEntry};
use dfnode_view::{counted, size};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::name_matching::{JobSelector, NameMatch, named};
use super::status::survey;
use super::status::view::JobView;
use super::{Jobs, retention};
use crate::command_author::Actor;
use crate::entries::job::{Job, Spec, key_of};
use crate::entries::{apply_marker, draft};
use crate::error::Error;
use crate::record::Written;

/// How long a node waits for a job that another has just started.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(3);

/// Lists the pins, and the preheats of the last 24 hours, the oldest first.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListJobs {}

/// Shows how far a job is.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ShowJob {
    /// Its id, or one of its names.
    pub job: String,
}

/// Ends a preheat or a pin. Its files stay in the caches until they are evicted.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CancelJob {
    /// Its id, or a name, which means the newest job with that name.
    pub job: String,
    /// Whether it means all pins with that name instead, and no preheat.
    #[serde(default)]
    #[schemars(skip)]
    pub only_pins: bool,
}

fn no_such(kind: &str) -> Error {
    Error::NotFound(format!("there is no such {kind}; `dfnode jobs` lists them"))
}

const fn is_pin(job: &Job) -> bool {
    job.spec.is_pin && job.spec.share.is_none()
}

/// Whether every user may see a job. One that has failed may have lacked the login for a private name.
pub(super) fn is_public(job: &Job) -> bool {
    is_pin(job) && job.spec.is_public && job.feed.error.is_none() && is_answered(job)
}

/// Whether the source of each name has given content. A job lists a file once that has begun.
fn is_answered(job: &Job) -> bool {
    let (feed, begun) = (&job.feed, job.files.len());
    // The list does not say to which of several names a file belongs.
    let needed = if job.spec.names.len() == 1 {
        1
    } else {
        feed.files
    };
    !feed.is_unconfirmed && (feed.lists.is_some() || feed.files > 0 && begun >= needed)
}

/// Removes what needs a role: the name of the key, and the texts that may quote a block or another job.
fn redact(view: &mut JobView) {
    "an operator".clone_into(&mut view.by);
    if let Some(error) = &mut view.error {
        "it lacks copies; root and viewers can see why".clone_into(error);
    }
    for problem in view.hosts.iter_mut().filter_map(|it| it.problem.as_mut()) {
        "is not ready".clone_into(problem);
    }
}

/// The jobs that `takes` accepts and that an id or a name means, the newest first.
async fn find(jobs: &Jobs, actor: &Actor, text: &str, takes: fn(&Job) -> bool) -> Vec<Arc<Job>> {
    let mut changes = jobs.subscribe();
    if let Ok(id) = text.parse::<u32>() {
        if jobs
            .record
            .lock()
            .get(&key_of(id))
            .is_none_or(|entry| entry.body.value.is_some())
        {
            let _ = timeout(
                SPREAD_TIMEOUT,
                changes.wait_for(|all| all.contains_key(&id)),
            )
            .await;
        }
        return Vec::from_iter(jobs.get(id).filter(|job| takes(job)));
    }
    let Ok(target) = text.parse::<Target>() else {
        return Vec::new();
    };
    let wanted = JobSelector::new(jobs, target).await;
    let found = wanted.closest(jobs, NameMatch::SameVersion, takes);
    // The question for a model's owner has no allowlist, so a request over HTTP must not cause it.
    let may_ask = found.is_empty() && !actor.is_remote();
    let Some(url) = wanted.target.url().filter(|_| may_ask) else {
        return found;
    };
    let target = Target::of_url(&jobs.cx.node.hooks().with_owner(url).await, false);
    let wanted = JobSelector::new(jobs, target).await;
    wanted.closest(jobs, NameMatch::SameVersion, takes)
}

/// Says that `text` means no job of this kind, and names the closest one.
async fn nothing_matches(jobs: &Jobs, text: &str, kind: &str) -> Error {
    let is_open = |job: &Job| job.is_active() || job.spec.is_pin;
    let mut near = Vec::new();
    if let Ok(target) = text.parse() {
        let wanted = JobSelector::new(jobs, target).await;
        near = wanted.closest(jobs, NameMatch::Near, is_open);
    }
    near.extend(named(jobs, text).await);
    let Some(job) = near.first() else {
        return no_such(kind);
    };
    let (id, name) = (job.id, job.spec.name());
    let other = if job.spec.share.is_some() {
        return Error::Invalid("that is a share, which `dfnode unshare` ends".to_owned());
    } else if job.spec.is_pin {
        format!("pin {id} of {name}, which `dfnode unpin {id}` ends as a whole")
    } else if job.is_active() {
        format!("preheat {id} of {name}, which `dfnode jobs {id} --cancel` ends")
    } else {
        format!("the ended preheat {id} of {name}, whose files `dfnode rm --cluster` removes")
    };
    Error::NotFound(format!("there is no such {kind}, only {other}"))
}

/// Says what the end of a pin has freed. `view` is from before the end.
fn describe_end(jobs: &Jobs, job: &Job, view: &JobView) -> String {
    let (files, bytes) = (counted(view.files as u64, "file"), size(view.bytes));
    let (id, names, hosts) = (job.id, view.names.join(", "), view.ready_hosts());
    if view.ready == 0 {
        return format!(
            "ended pin {id} of {names}: {files} of {bytes}; none of its hosts had reported a whole copy"
        );
    }
    let tasks: BTreeSet<_> = job.files.iter().map(|file| file.task).collect();
    let all = jobs.all();
    let mut pins = all.values().filter(|it| is_pin(it) && it.is_active());
    let rest = pins
        .find(|it| it.files.iter().any(|file| tasks.contains(&file.task)))
        .map_or_else(
            || "the copies stay until they are evicted or removed".to_owned(),
            |it| {
                format!(
                    "pin {} of {} still keeps some or all of that",
                    it.id,
                    it.spec.name()
                )
            },
        );
    format!("ended pin {id} of {names}: {files} of {bytes} on {hosts}; {rest}")
}

pub(super) async fn view_of(jobs: &Jobs, id: u32) -> Result<JobView, Error> {
    let job = jobs.get(id).ok_or_else(|| no_such("job"))?;
    survey::views(jobs, vec![job])
        .await
        .pop()
        .ok_or_else(|| no_such("job"))
}

pub(crate) async fn list(
    jobs: Arc<Jobs>,
    actor: Actor,
    _: ListJobs,
) -> Result<Vec<JobView>, Error> {
    let mut found: Vec<_> = jobs.all().values().cloned().collect();
    found.retain(|job| job.spec.share.is_none() && (is_public(job) || !actor.is_plain_user()));
    found.sort_by_key(|job| job.spec.created);
    let mut views = survey::views(&jobs, found).await;
    if actor.is_plain_user() {
        views.iter_mut().for_each(redact);
    }
    Ok(views)
}

pub(crate) async fn show(
    jobs: Arc<Jobs>,
    actor: Actor,
    request: ShowJob,
) -> Result<JobView, Error> {
    if actor.is_plain_user() {
        let found = find(&jobs, &actor, &request.job, is_public).await;
        let why = "there is no such public pin; any other job needs root, or a key with the role viewer; name its file with --access-key";
        let job = found
            .first()
            .ok_or_else(|| Error::Unauthenticated(why.to_owned()))?;
        let mut view = view_of(&jobs, job.id).await?;
        redact(&mut view);
        return Ok(view);
    }
    let mut found = find(&jobs, &actor, &request.job, |_| true).await;
    if actor.only_preheats(&jobs.record) {
        // An operator who cancels a preheat signs it anew.
        let is_cancelled = |job: &Job| {
            job.spec.is_cancelled
                && PREHEATER_IDS.contains(&job.id)
                && job.id.to_string() == request.job
        };
        found.retain(|job| actor.has_signed(&job.entries[0]) || is_cancelled(job));
        let why = "this key has started no such preheat; other jobs need the role viewer";
        let job = found
            .first()
            .ok_or_else(|| Error::NotFound(why.to_owned()))?;
        let mut view = view_of(&jobs, job.id).await?;
        if !actor.has_signed(&job.entries[0]) {
            // The cancelled job may belong to another preheater, so its details are hidden.
            (view.names, view.error, view.hosts) =
                (vec!["a hidden name".to_owned()], None, Vec::new());
        }
        return Ok(view);
    }
    match found.first() {
        Some(job) => view_of(&jobs, job.id).await,
        None => Err(nothing_matches(&jobs, &request.job, "job").await),
    }
}

pub(crate) async fn cancel(
    jobs: Arc<Jobs>,
    actor: Actor,
    request: CancelJob,
) -> Result<Written, Error> {
    if let Some(id) = request
        .job
        .parse()
        .ok()
        .filter(|id| retention::is_orphan(&jobs, *id))
    {
        let entries = actor
            .write(&jobs.record, vec![draft(key_of(id), None::<&()>)?])
            .await?;
        retention::wait_for_release(&jobs, id).await;
        return Ok(Written::of(&jobs.record, &entries));
    }
    let (found, kind) = if request.only_pins {
        (find(&jobs, &actor, &request.job, is_pin).await, "pin")
    } else {
        let mut found = find(&jobs, &actor, &request.job, |job| job.spec.share.is_none()).await;
        found.truncate(1);
        (found, "job")
    };
    if found.is_empty() {
        return Err(nothing_matches(&jobs, &request.job, kind).await);
    }
    let pins: Vec<_> = found.iter().filter(|job| is_pin(job)).cloned().collect();
    let (views, mut drafts) = (survey::views(&jobs, pins.clone()).await, Vec::new());
    for job in &found {
        if job.spec.is_pin {
            drafts.push(draft(key_of(job.id), None::<&()>)?);
        } else if job.is_active() {
            let own = &job.entries[0].body;
            let cancelled = draft(
                key_of(job.id),
                Some(&Spec {
                    is_cancelled: true,
                    ..job.spec.clone()
                }),
            )?;
            drafts.push(UnsignedEntry {
                until: own.until,
                delegate: own.delegate,
                ..cancelled
            });
        }
    }
    if drafts.is_empty() {
        return Err(Error::Invalid("the preheat has ended already".to_owned()));
    }
    let entries = actor.write(&jobs.record, drafts).await?;
    jobs.refresh();
    for job in &pins {
        retention::wait_for_release(&jobs, job.id).await;
    }
    let mut written = Written::of(&jobs.record, &entries);
    if !pins.is_empty() {
        let ends = pins.iter().zip(&views).flat_map(|(job, view)| {
            let reminder = apply_marker::reminder(&job.entries[0].body);
            [describe_end(&jobs, job, view)].into_iter().chain(reminder)
        });
        written.what = ends.collect::<Vec<_>>().join("\n");
    }
    Ok(written)
}

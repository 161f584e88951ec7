//! The commands that list, show and cancel jobs.

use std::sync::Arc;
use std::time::Duration;

use dfnode_record::Draft;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::request::shown_name;
use super::survey;
use super::view::JobView;
use crate::actor::Actor;
use crate::commands::Written;
use crate::context::{Shared, draft};
use crate::entries::job::{Job, Spec, key_of};
use crate::error::Error;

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

/// The jobs with this id or name, the newest first.
pub(super) fn named(shared: &Shared, text: &str) -> Vec<Arc<Job>> {
    if let Ok(id) = text.parse() {
        return Vec::from_iter(shared.jobs.get(id));
    }
    let name = shown_name(text).unwrap_or_default();
    let has_name = |job: &&Arc<Job>| {
        job.spec
            .names
            .iter()
            .any(|it| it.trim_end_matches('/') == name.trim_end_matches('/'))
    };
    let mut jobs: Vec<_> = shared
        .jobs
        .all()
        .values()
        .filter(has_name)
        .cloned()
        .collect();
    jobs.sort_by_key(|job| std::cmp::Reverse(job.spec.created));
    jobs
}

fn no_such_job() -> Error {
    Error::NotFound("there is no such job; `dfnode jobs` lists them".to_owned())
}

async fn find(shared: &Shared, text: &str) -> Vec<Arc<Job>> {
    if let Ok(id) = text.parse::<u32>()
        && shared
            .record()
            .get(&key_of(id))
            .is_none_or(|entry| entry.body.value.is_some())
    {
        let mut jobs = shared.jobs.all.subscribe();
        let _ = timeout(SPREAD_TIMEOUT, jobs.wait_for(|all| all.contains_key(&id))).await;
    }
    named(shared, text)
}

pub(super) async fn view_of(shared: &Shared, id: u32) -> Result<JobView, Error> {
    let job = shared.jobs.get(id).ok_or_else(no_such_job)?;
    survey::views(shared, vec![job])
        .await
        .pop()
        .ok_or_else(no_such_job)
}

pub(crate) async fn list(
    shared: Arc<Shared>,
    _: Actor,
    _: ListJobs,
) -> Result<Vec<JobView>, Error> {
    let mut jobs: Vec<_> = shared.jobs.all().values().cloned().collect();
    jobs.retain(|job| job.spec.share.is_none());
    jobs.sort_by_key(|job| job.spec.created);
    Ok(survey::views(&shared, jobs).await)
}

pub(crate) async fn show(
    shared: Arc<Shared>,
    _: Actor,
    request: ShowJob,
) -> Result<JobView, Error> {
    let id = find(&shared, &request.job)
        .await
        .first()
        .ok_or_else(no_such_job)?
        .id;
    view_of(&shared, id).await
}

pub(crate) async fn cancel(
    shared: Arc<Shared>,
    actor: Actor,
    request: CancelJob,
) -> Result<Written, Error> {
    let (mut jobs, mut drafts) = (find(&shared, &request.job).await, Vec::new());
    if jobs.iter().all(|job| job.spec.share.is_some()) && !jobs.is_empty() {
        let what = "that is a share, which `dfnode unshare` ends";
        return Err(Error::Invalid(what.to_owned()));
    }
    jobs.retain(|job| job.spec.share.is_none());
    if request.only_pins {
        jobs.retain(|job| job.spec.is_pin);
    } else {
        jobs.truncate(1);
    }
    for job in &jobs {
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
            drafts.push(Draft {
                until: own.until,
                delegate: own.delegate,
                ..cancelled
            });
        }
    }
    if drafts.is_empty() {
        return Err(if request.only_pins {
            Error::NotFound("there is no such pin; `dfnode jobs` lists them".to_owned())
        } else if jobs.is_empty() {
            no_such_job()
        } else {
            Error::Invalid("the preheat has ended already".to_owned())
        });
    }
    let entries = actor.write(&shared, drafts).await?;
    super::refresh(&shared);
    Ok(Written::of(&shared, &entries))
}

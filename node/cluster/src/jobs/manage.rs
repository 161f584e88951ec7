//! The commands that list, show and cancel jobs.

use std::sync::Arc;
use std::time::Duration;

use dfnode_content::Target;
use dfnode_record::Draft;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::view::JobView;
use super::{Jobs, survey};
use crate::actor::Actor;
use crate::entries::draft;
use crate::entries::job::{Job, Spec, key_of};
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

/// The jobs with this id or name, the newest first.
pub(super) fn named(jobs: &Jobs, text: &str) -> Vec<Arc<Job>> {
    if let Ok(id) = text.parse() {
        return Vec::from_iter(jobs.get(id));
    }
    let name = text.parse().map(|target: Target| target.to_string());
    let name = name.unwrap_or_default();
    let has_name = |job: &&Arc<Job>| {
        job.spec
            .names
            .iter()
            .any(|it| it.trim_end_matches('/') == name.trim_end_matches('/'))
    };
    let mut found: Vec<_> = jobs.all().values().filter(has_name).cloned().collect();
    found.sort_by_key(|job| std::cmp::Reverse(job.spec.created));
    found
}

fn no_such_job() -> Error {
    Error::NotFound("there is no such job; `dfnode jobs` lists them".to_owned())
}

async fn find(jobs: &Jobs, text: &str) -> Vec<Arc<Job>> {
    if let Ok(id) = text.parse::<u32>()
        && jobs
            .record
            .lock()
            .get(&key_of(id))
            .is_none_or(|entry| entry.body.value.is_some())
    {
        let mut changes = jobs.subscribe();
        let _ = timeout(
            SPREAD_TIMEOUT,
            changes.wait_for(|all| all.contains_key(&id)),
        )
        .await;
    }
    named(jobs, text)
}

pub(super) async fn view_of(jobs: &Jobs, id: u32) -> Result<JobView, Error> {
    let job = jobs.get(id).ok_or_else(no_such_job)?;
    survey::views(jobs, vec![job])
        .await
        .pop()
        .ok_or_else(no_such_job)
}

pub(crate) async fn list(jobs: Arc<Jobs>, _: Actor, _: ListJobs) -> Result<Vec<JobView>, Error> {
    let mut found: Vec<_> = jobs.all().values().cloned().collect();
    found.retain(|job| job.spec.share.is_none());
    found.sort_by_key(|job| job.spec.created);
    Ok(survey::views(&jobs, found).await)
}

pub(crate) async fn show(jobs: Arc<Jobs>, _: Actor, request: ShowJob) -> Result<JobView, Error> {
    let id = find(&jobs, &request.job)
        .await
        .first()
        .ok_or_else(no_such_job)?
        .id;
    view_of(&jobs, id).await
}

pub(crate) async fn cancel(
    jobs: Arc<Jobs>,
    actor: Actor,
    request: CancelJob,
) -> Result<Written, Error> {
    let (mut found, mut drafts) = (find(&jobs, &request.job).await, Vec::new());
    if found.iter().all(|job| job.spec.share.is_some()) && !found.is_empty() {
        let what = "that is a share, which `dfnode unshare` ends";
        return Err(Error::Invalid(what.to_owned()));
    }
    found.retain(|job| job.spec.share.is_none());
    if request.only_pins {
        found.retain(|job| job.spec.is_pin);
    } else {
        found.truncate(1);
    }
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
        } else if found.is_empty() {
            no_such_job()
        } else {
            Error::Invalid("the preheat has ended already".to_owned())
        });
    }
    let entries = actor.write(&jobs.record, drafts).await?;
    jobs.refresh();
    Ok(Written::of(&jobs.record, &entries))
}

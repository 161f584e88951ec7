//! `has`: whether this host has all of an image, a file or a job.

use std::sync::Arc;

use dfnode_content::image::RegistryLogin;
use dfnode_content::registry::tasks_at;
use dfnode_content::{File, Selection, Target, resolve};
use dfnode_node::get::TaskName;
use dfnode_tracker::TaskId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::manage::named;
use super::resolve::JobAccess;
use super::{Jobs, survey};
use crate::actor::Actor;
use crate::error::Error;

/// Says whether the asked host has all of something. A job of that name says what the name means.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Has {
    /// An image, a URL, or a job's id.
    pub name: String,
    /// The login with which an image's registry is asked, if no job has its name.
    #[schemars(skip)]
    #[serde(default)]
    pub login: RegistryLogin,
}

/// The answer.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct HasReply {
    /// Whether all of it is in the cache. For private content that the asker may not see, that is false.
    pub has: bool,
}

pub(crate) async fn has(jobs: Arc<Jobs>, actor: Actor, request: Has) -> Result<HasReply, Error> {
    let (hooks, who) = (jobs.cx.node.hooks(), actor.sight(&jobs.record));
    let mut found = named(&jobs, &request.name).into_iter();
    if let Some(job) = found.find(|job| job.is_listed || job.is_active()) {
        let tasks = job.files.iter().map(|file| file.task).collect();
        if hooks.may_see(who, tasks).await {
            return Ok(HasReply {
                has: survey::here(&jobs, &job).is_ready,
            });
        }
    }
    if request.name.parse::<u32>().is_ok() {
        return Ok(HasReply { has: false });
    }
    let target: Target = request.name.parse().map_err(Error::Invalid)?;
    // For each file, the tasks that may hold it.
    let files: Vec<Vec<TaskId>> = if let Some(url) = target.url().cloned() {
        let (filter, tag) = Default::default();
        let tasks = Vec::from_iter(hooks.task_of(TaskName::Url { url, filter, tag }).await);
        Vec::from_iter(hooks.may_see(who, tasks.clone()).await.then_some(tasks))
    } else {
        let mut access = JobAccess {
            jobs: &jobs,
            actor: &actor,
            login: request.login,
            fetch: None,
        };
        // The registry's answer shows that the asker may know of these parts.
        let mut parts = Box::pin(resolve(&target, &Selection::default(), &mut access))
            .await?
            .files;
        // An engine that has pulled the image by its tag may never have asked for a manifest by its digest.
        parts.retain(|file| file.part().is_none_or(|part| !part.is_manifest));
        let tasks = |file: &File| tasks_at(&file.entry.url).into_iter().flatten().collect();
        parts.iter().map(tasks).collect()
    };
    let store = hooks
        .store()
        .ok_or_else(|| Error::Failed("the node is stopping".to_owned()))?;
    let is_whole = |task: &TaskId| store.summary(*task).is_some_and(|it| it.is_whole());
    Ok(HasReply {
        has: !files.is_empty() && files.iter().all(|tasks| tasks.iter().any(is_whole)),
    })
}

//! `has`: whether this host has all of a target or a job. The source is asked only what the catalogue does not know.

use std::sync::Arc;

use dfnode_content::catalogue::{Presence, look_for};
use dfnode_content::image::RegistryLogin;
use dfnode_content::registry::tasks_at;
use dfnode_content::{Selection, Target, resolve};
use dfnode_node::get::GetError;
use dfnode_node::ops::OpError;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::catalogue::enter_jobs;
use super::names::named;
use super::resolve::JobAccess;
use super::{Jobs, survey};
use crate::actor::Actor;
use crate::entries::job::Job;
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
    let has = Box::pin(find(&jobs, &actor, request)).await?;
    Ok(HasReply { has })
}

async fn find(jobs: &Arc<Jobs>, actor: &Actor, Has { name, login }: Has) -> Result<bool, Error> {
    let (node, who) = (&jobs.cx.node, actor.sight(&jobs.record));
    let is_id = name.parse::<u32>().is_ok();
    let mut target: Target = name.parse().map_err(Error::Invalid)?;
    let mut found = named(jobs, &name);
    // A client of the API may not choose the hub that is asked.
    if let Some(url) = target
        .url()
        .filter(|url| !actor.is_remote() || url.query().is_none())
    {
        let full = node.hooks().with_owner(url).await;
        found.extend(named(jobs, full.as_str()));
        target = Target::of_url(&full, false);
    }
    let mut found = found.into_iter();
    if let Some(job) = found.find(|job| job.is_listed || job.is_active())
        && node
            .hooks()
            .may_see(who, job.files.iter().map(|file| file.task).collect())
            .await
    {
        let is_ready = survey::here(jobs, &job).is_ready;
        if !is_ready && !is_id && Box::pin(has_later(jobs, actor, &job, &target)).await {
            return Ok(true);
        }
        match one_of_several(&job, &target).filter(|_| !is_ready && !is_id) {
            Some(version) => target = version,
            None => return Ok(is_ready),
        }
    }
    if is_id {
        return Ok(false);
    }
    enter_jobs(jobs).await;
    let look = || Box::pin(look_for(node, who, actor.caller().uid, &target));
    let known = look().await;
    if known != Presence::Unknown {
        return Ok(known == Presence::Whole);
    }
    let (mut access, all) = (
        JobAccess {
            jobs,
            actor,
            login,
            fetch: None,
            earlier: 0,
            is_lookup: true,
        },
        Selection::default(),
    );
    let Some(url) = target.url() else {
        // The registry's answer shows that the asker may know of these parts.
        let parts = Box::pin(resolve(&target, &all, &mut access)).await?.files;
        let store = node.hooks().store().ok_or_else(OpError::stopping)?;
        // An engine that has pulled the image by its tag may never have asked for a manifest by its digest.
        let mut blobs = parts
            .iter()
            .filter(|file| file.part().is_none_or(|part| !part.is_manifest));
        return Ok(blobs.all(|it| {
            tasks_at(&it.entry.url)
                .into_iter()
                .flatten()
                .any(|task| store.has_all(task))
        }));
    };
    let mut folder = url.clone();
    if !target.is_folder() {
        folder.set_path(url.path().trim_end_matches(|it| it != '/'));
    }
    match Box::pin(resolve(&Target::Folder(folder), &all, &mut access)).await {
        Ok(_) => Ok(look().await == Presence::Whole),
        Err(Error::Source(_, GetError::NotFound)) if target.place().is_some() => Ok(false),
        Err(error) => Err(Error::Failed(format!(
            "cannot tell: this host has files of {target}, but no list to compare them with ({error}); \
             `dfnode ls` shows the files, and `dfnode has` takes each of them"
        ))),
    }
}

/// Whether this host has all of the version that an image or model has had here since an ended job.
async fn has_later(jobs: &Jobs, actor: &Actor, job: &Job, target: &Target) -> bool {
    // A catalogue that lacks the job may name an earlier version.
    let is_entered = jobs.catalogued.lock().await.contains_key(&job.id);
    let (who, user) = (actor.sight(&jobs.record), actor.caller().uid);
    is_entered
        && !job.is_active()
        && matches!(target, Target::Image(_) | Target::Model(_))
        && look_for(&jobs.cx.node, who, user, target).await == Presence::Whole
}

/// The version of an image or model that a job has beside other names, which the asker does not wait for.
fn one_of_several(job: &Job, target: &Target) -> Option<Target> {
    let (key, mut names) = (target.key(), job.feed.resolved.iter());
    let own = names.find(|it| it.name == key && job.spec.names.len() > 1)?;
    let version = own
        .version
        .as_ref()
        .filter(|_| matches!(target, Target::Image(_) | Target::Model(_)))?;
    if let Target::Image(name) = target {
        return Some(Target::Image(name.at(version)));
    }
    format!("{}@{version}", target.family()).parse().ok()
}

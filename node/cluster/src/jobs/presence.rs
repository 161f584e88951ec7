//! `has`: whether this host has all of a target or a job. The source is asked only what the catalogue does not know.

use std::sync::Arc;

use dfnode_content::catalogue::{Catalogue, Presence, look_for};
use dfnode_content::image::RegistryLogin;
use dfnode_content::registry::tasks_at;
use dfnode_content::{Selection, Target, resolve};
use dfnode_node::get::{GetError, TaskName};
use dfnode_node::ops::OpError;
use dfnode_source::share::Address;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::catalogue::enter_jobs;
use super::names::named;
use super::resolve::JobAccess;
use super::{Jobs, here, shares};
use crate::actor::Actor;
use crate::entries::job::{File, Job};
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
    // Whoever knows the key of a secret share may read it.
    if let Ok(address @ Address { key: Some(_), .. }) = name.parse::<Address>()
        && let Some(job) = jobs.all().values().find(|it| shares::is_at(it, &address))
    {
        return Ok(here::here(jobs, job).is_ready);
    }
    let is_id = name.parse::<u32>().is_ok();
    let mut target: Target = name.parse().map_err(Error::Invalid)?;
    let mut found = named(jobs, &name).await;
    // A client of the API may not choose the hub that is asked.
    if let Some(url) = target
        .url()
        .filter(|url| !actor.is_remote() || url.query().is_none())
    {
        let full = node.hooks().with_owner(url).await;
        found.extend(named(jobs, full.as_str()).await);
        target = Target::of_url(&full, false);
    }
    let asker = (who, actor.caller().uid);
    found.retain(|job| job.is_listed || job.is_active());
    for job in found {
        let tasks = job.files.iter().map(|file| file.task).collect();
        if !node.hooks().may_see(who, tasks).await {
            break;
        }
        let is_ready = here::here(jobs, &job).is_ready;
        if !is_id && is_for_other_platform(jobs, &job, &target).await {
            continue;
        }
        if is_ready || is_id {
            return Ok(is_ready);
        }
        if Box::pin(has_file_of(jobs, &job, &target)).await {
            return Ok(true);
        }
        // This host may have another version by now. A listing does not show which files a running job has yet to renew.
        let is_version = matches!(target, Target::Image(_) | Target::Model(_));
        if (is_version || !job.is_active() && job.spec.share.is_none())
            && Box::pin(look_for(node, asker, &target, job.spec.created)).await == Presence::Whole
        {
            return Ok(true);
        }
        let Some(version) = one_of_several(&job, &target) else {
            return Ok(false);
        };
        target = version;
        break;
    }
    if is_id {
        return Ok(false);
    }
    enter_jobs(jobs).await;
    let look = || Box::pin(look_for(node, asker, &target, 0));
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
    let (catalogue, folder) = (Catalogue::of(node), Target::Folder(folder));
    let listing = Box::pin(resolve(&folder, &all, &mut access));
    match catalogue.only_looking(&target, listing).await {
        Ok(_) => Ok(look().await == Presence::Whole),
        Err(Error::Source(_, GetError::NotFound)) if target.place().is_some() => Ok(false),
        Err(error) => Err(Error::Failed(format!(
            "cannot tell: this host has no list of the files of {target} to compare its cache with ({error}); \
             `dfnode ls` shows the cached files, and `dfnode has` takes each of them"
        ))),
    }
}

/// Whether `target` is one file of `job`, and this host has the job's version of it.
async fn has_file_of(jobs: &Jobs, job: &Job, target: &Target) -> bool {
    let (Target::File(url), true) = (target, job.is_listed) else {
        return false;
    };
    let name = TaskName::Url {
        url: url.clone(),
        filter: Vec::new(),
        tag: String::new(),
    };
    let task = jobs.cx.node.hooks().task_of(name).await;
    let Some(store) = jobs.cx.node.hooks().store() else {
        return false;
    };
    let url = target.stored_url();
    let is_named = |file: &&File| file.url.split(['?', '#']).next() == Some(url.as_str());
    let mut own: Vec<_> = job.files.iter().filter(is_named).collect();
    // A list hides queries, so only the task tells apart the files of one path.
    if own.iter().any(|file| Some(file.task) == task) {
        own.retain(|file| Some(file.task) == task);
    }
    !own.is_empty()
        && own.iter().all(|file| {
            let stored = store.summary(file.task);
            stored.is_some_and(|it| it.is_whole() && it.meta.version == file.version)
        })
}

/// Whether `target` is an image of which `job` has only what this host cannot run.
async fn is_for_other_platform(jobs: &Jobs, job: &Job, target: &Target) -> bool {
    let (Target::Image(name), true) = (target, job.is_listed) else {
        return false;
    };
    enter_jobs(jobs).await;
    let resolved = job.feed.resolved.iter().find(|it| it.name == target.key());
    let digest = resolved.and_then(|it| it.version.as_deref());
    // The job of an older release names no digest, and its first file is the named manifest.
    let first = job.files.first().filter(|_| job.spec.names.len() == 1);
    let Some(digest) = digest.or_else(|| first?.url.split('#').next()?.rsplit('/').next()) else {
        return false;
    };
    let name = name.at(digest);
    let own = Catalogue::of(&jobs.cx.node).own_manifests(name).await;
    let is_in_job = |digest: &String| job.files.iter().any(|it| it.url.contains(digest));
    own.is_some_and(|own| !own.iter().any(is_in_job))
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

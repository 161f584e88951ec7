//! `has`: whether this host has all of a target or a job. The source is asked only what the catalogue does not know.

use std::sync::Arc;
use std::time::Duration;

use dfnode_base::ambient::unix_millis;
use dfnode_content::catalogue::{Catalogue, Presence, look_for};
use dfnode_content::image::RegistryLogin;
use dfnode_content::registry::tasks_at;
use dfnode_content::{Access as _, Selection, Target, resolve};
use dfnode_node::get::{GetError, TaskName};
use dfnode_node::ops::{Meaning, OpError, Principal};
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
    /// Whether the source must not be asked.
    #[schemars(skip)]
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_offline: bool,
}

/// The answer.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct HasReply {
    /// Whether all of it is in the cache. For private content that the asker may not see, that is false.
    pub has: bool,
    /// The commit, digest or listing that the name means while its source is down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// A later version, of which the cluster lacks files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub passed_over: Option<String>,
    /// Both in one sentence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub meaning: Option<String>,
}

pub(crate) async fn has(jobs: Arc<Jobs>, actor: Actor, request: Has) -> Result<HasReply, Error> {
    Box::pin(answer(&jobs, &actor, request)).await
}

async fn answer(
    jobs: &Arc<Jobs>,
    actor: &Actor,
    Has {
        name,
        login,
        is_offline,
    }: Has,
) -> Result<HasReply, Error> {
    let node = &jobs.cx.node;
    let plain = |has| HasReply {
        has,
        ..HasReply::default()
    };
    // Whoever knows the key of a secret share may read it.
    if let Ok(address @ Address { key: Some(_), .. }) = name.parse::<Address>()
        && let Some(job) = jobs.all().values().find(|it| shares::is_at(it, &address))
    {
        return Ok(plain(here::here(jobs, job).is_ready));
    }
    let is_id = name.parse::<u32>().is_ok();
    let mut target: Target = name.parse().map_err(Error::Invalid)?;
    let mut found = named(jobs, &name).await;
    let mut asker = (actor.sight(&jobs.record), actor.caller().uid);
    // A client of the API may not choose the hub that is asked.
    if let Some(url) = target
        .url()
        .filter(|url| !actor.is_remote() || url.query().is_none())
    {
        let full = node.hooks().with_owner(url).await;
        found.extend(named(jobs, full.as_str()).await);
        target = Target::of_url(&full, false);
        if let Some(place) = Target::of_url(&node.hooks().normalized(&full).await, false).place()
            && jobs
                .readers
                .has(&(asker.1, target.family(), place.endpoint.clone()))
        {
            asker.0 = Principal::Program;
            found.retain(|job| {
                !job.is_listed
                    || job
                        .feed
                        .resolved
                        .iter()
                        .any(|it| it.source == place.endpoint)
            });
        }
    }
    found.retain(|job| job.is_listed || job.is_active());
    let is_being_read = found.iter().any(|job| !job.is_listed);
    let mut access = JobAccess {
        jobs,
        actor,
        login,
        fetch: None,
        earlier: 0,
        is_lookup: true,
    };
    let mut last = target.clone();
    let mut has = Box::pin(by_jobs(jobs, asker, found, &mut last, is_id)).await;
    if is_id {
        return Ok(plain(has == Some(true)));
    }
    if has.is_none() {
        has = by_catalogue(jobs, asker, &last).await;
    }
    let meaning = Box::pin(jobs.notes.would_mean(&target)).await;
    let mut has_meant = None;
    if let Some(meaning) = &meaning
        && has != Some(true)
    {
        if let Some(exact) = at_version(&target, &meaning.version) {
            has_meant = by_catalogue(jobs, asker, &exact).await;
        }
        if has_meant.is_none() {
            has_meant = Box::pin(jobs.notes.has_folder(&target)).await;
        }
    }
    // While the source answers, the version that it named last counts. So its state matters only if the answers differ.
    if let Some(meaning) = &meaning
        && !is_offline
        && !is_being_read
        && has_meant.is_some()
        && has != has_meant
        && Box::pin(is_in_effect(&mut access, &target, meaning)).await
    {
        has = has_meant;
    }
    let has = match has {
        Some(has) => has,
        None => !is_offline && Box::pin(by_source(&mut access, asker, &last)).await?,
    };
    // The name of public content may still be another user's secret.
    Ok(match meaning {
        Some(meaning) if has || has_meant == Some(true) || asker.0.may_see(Some(&[])) => HasReply {
            has,
            meaning: Some(meaning.to_string()),
            version: Some(meaning.version),
            passed_over: meaning.passed_over,
        },
        Some(_) | None => plain(has),
    })
}

/// Whether a download would get the version of `meaning` at present.
async fn is_in_effect(access: &mut JobAccess<'_>, target: &Target, meaning: &Meaning) -> bool {
    let jobs = access.jobs;
    let Some(url) = target.url() else {
        let contents = resolve(target, &Selection::default(), access).await;
        return contents.is_ok_and(|it| it.version.as_ref() == Some(&meaning.version));
    };
    match access.request(&jobs.cx.node.hooks().normalized(url).await) {
        Ok(request) => jobs.notes.is_down(&request).await,
        Err(_) => false,
    }
}

/// An image, or a model or a part of it, at a digest or commit.
fn at_version(target: &Target, version: &str) -> Option<Target> {
    if let Target::Image(name) = target {
        return Some(Target::Image(name.at(version)));
    }
    let place = target.place()?;
    let mut url = place.at(version, &place.path).url().ok()?;
    // Without an endpoint, the name covers more hubs than the usual one.
    if !target.url()?.query_pairs().any(|it| it.0 == "endpoint") {
        url = Target::of_url(&url, false).key().parse().ok()?;
    }
    Some(Target::of_url(&url, false))
}

async fn by_catalogue(jobs: &Jobs, asker: (Principal, u32), target: &Target) -> Option<bool> {
    enter_jobs(jobs).await;
    let known = Box::pin(look_for(&jobs.cx.node, asker, target, 0)).await;
    (known != Presence::Unknown).then_some(known == Presence::Whole)
}

/// The answer of the jobs that were `found` under the name. Without one, they may have given `target` its version.
async fn by_jobs(
    jobs: &Jobs,
    asker: (Principal, u32),
    found: Vec<Arc<Job>>,
    target: &mut Target,
    is_id: bool,
) -> Option<bool> {
    let node = &jobs.cx.node;
    for job in found {
        let tasks = job.files.iter().map(|file| file.task).collect();
        if !node.hooks().may_see(asker.0, tasks).await {
            break;
        }
        let is_ready = here::here(jobs, &job).is_ready;
        if !is_id && is_for_other_platform(jobs, &job, target).await {
            continue;
        }
        if is_ready || is_id {
            return Some(is_ready);
        }
        if Box::pin(has_file_of(jobs, &job, target)).await {
            return Some(true);
        }
        // This host may have another version by now. A listing does not show which files a running job has yet to renew.
        let is_version = matches!(target, Target::Image(_) | Target::Model(_));
        if (is_version || !job.is_active() && job.spec.share.is_none())
            && Box::pin(look_for(node, asker, target, job.spec.created)).await == Presence::Whole
        {
            return Some(true);
        }
        let Some(version) = one_of_several(&job, target) else {
            return Some(false);
        };
        *target = version;
        break;
    }
    None
}

/// Asks the source which files `target` has.
async fn by_source(
    access: &mut JobAccess<'_>,
    asker: (Principal, u32),
    target: &Target,
) -> Result<bool, Error> {
    let jobs = access.jobs;
    let node = &jobs.cx.node;
    let all = Selection::default();
    let Some(url) = target.url() else {
        // The registry's answer shows that the asker may know of these parts.
        let parts = Box::pin(resolve(target, &all, access)).await?.files;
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
    let listing = Box::pin(resolve(&folder, &all, access));
    match catalogue.only_looking(target, listing).await {
        Ok(_) => Ok(by_catalogue(jobs, asker, target).await == Some(true)),
        Err(Error::Source(_, GetError::NotFound)) if target.place().is_some() => Ok(false),
        Err(error) => Err(Error::Failed(format!(
            "cannot tell: this host has no list of the files of {target} to compare its cache with ({error}); \
             `dfnode ls` shows the cached files, and `dfnode has` takes each of them"
        ))),
    }
}

/// Whether `target` is one file of `job`, and this host has the job's version of it or a later one.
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
    let job_age = Duration::from_millis(unix_millis().saturating_sub(job.spec.created));
    !own.is_empty()
        && own.iter().all(|file| {
            store.whole_versions(file.task).iter().any(|it| {
                it.meta.version == file.version
                    || store.clock().age_of(it.about.validated_at_ms) < job_age
            })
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
    at_version(target, version)
}

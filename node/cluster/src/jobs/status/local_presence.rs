//! `has`: whether this host has all of a target or a job. The source is asked only what the catalogue does not know.

use std::sync::Arc;
use std::time::Duration;

use dfnode_base::ambient::unix_millis;
use dfnode_content::catalogue::{Catalogue, Presence, look_for};
use dfnode_content::image::RegistryLogin;
use dfnode_content::registry::tasks_at;
use dfnode_content::{Selection, SourceAccessor as _, Target, resolve};
use dfnode_node::get::{GetError, TaskName};
use dfnode_node::ops::{OpError, Principal, StaleResolution};
use dfnode_source::share::{self, DigestAddress};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::local;
use crate::command_author::Actor;
use crate::entries::job::{File, Job};
use crate::entries::share::{Share, check_blocks};
use crate::error::Error;
use crate::jobs::catalogue_import::enter_jobs;
use crate::jobs::creation::resolve::JobAccess;
use crate::jobs::name_matching::named;
use crate::jobs::{Jobs, share_lookup};

/// Says whether the asked host has all of something. A job of that name says what the name means.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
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
    let reply = Box::pin(answer(&jobs, &actor, request.clone())).await?;
    if !reply.has || request.is_offline {
        return Ok(reply);
    }
    let Ok(share::Target::Name(name) | share::Target::Labelled(name, _)) =
        share_lookup::parse(&request.name, "")
    else {
        return Ok(reply);
    };
    // `get` asks the name's host for a version that has not spread yet, so a yes must be about that version too.
    Box::pin(share_lookup::catch_up(&jobs, &name)).await;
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
    if let Ok(address @ DigestAddress { key: Some(_), .. }) = name.parse::<DigestAddress>()
        && let Some(job) = jobs
            .all()
            .values()
            .find(|it| share_lookup::is_at(it, &address))
    {
        return Ok(plain(local::has_files(jobs, job)));
    }
    let is_id = name.parse::<u32>().is_ok();
    let mut target = share_lookup::with_tag(jobs, name.parse().map_err(Error::Invalid)?);
    let mut found = named(jobs, &name).await;
    if matches!(target, Target::Share(_)) && found.is_empty() {
        found = named(jobs, &target.key()).await;
    }
    let mut asker = (actor.sight(&jobs.record), actor.caller().uid);
    // A client of the API may not choose the hub that is asked.
    if let Some(url) = target
        .url()
        .filter(|url| !actor.is_remote() || url.query().is_none())
    {
        let full = node.hooks().with_owner(url).await;
        found.extend(named(jobs, full.as_str()).await);
        target = Target::of_url(&full, false);
        let usual = Target::of_url(&node.hooks().normalized(&full).await, false).place();
        // A model that the node's upstream refuses comes from the vendor's hub.
        let readable = [usual, target.place()].into_iter().flatten().find(|it| {
            jobs.readers
                .has(&(asker.1, target.family(), it.endpoint.clone()))
        });
        if let Some(place) = readable {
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
    // A pin keeps the files of an image whose tag has ended, and so does another tag if this one is blocked. No engine can
    // pull either.
    if let Ok(share::Target::Name(tag)) = share_lookup::parse(&name, "")
        && tag.image().is_some()
    {
        let is_allowed = |share: &Share| check_blocks(node.hooks().policy(), share).is_ok();
        found.retain(|job| job.spec.share.as_deref().is_some_and(is_allowed));
    }
    found.retain(|job| job.is_listed || job.is_active());
    let mut inquiry = LocalPresenceQuery {
        access: JobAccess {
            jobs,
            actor,
            login,
            fetch: None,
            earlier: 0,
            is_lookup: true,
        },
        asker,
        is_offline,
    };
    if !is_id {
        return Box::pin(inquiry.decide(&target, found)).await;
    }
    Ok(plain(match found.first() {
        Some(job) => inquiry.may_see(job).await && local::has_files(jobs, job),
        None => false,
    }))
}

/// One caller's question about a name.
struct LocalPresenceQuery<'a> {
    access: JobAccess<'a>,
    asker: (Principal, u32),
    is_offline: bool,
}

impl LocalPresenceQuery<'_> {
    /// Answers for the name's latest version. While the source is down, the version that the rule chooses counts too.
    async fn decide(&mut self, target: &Target, found: Vec<Arc<Job>>) -> Result<HasReply, Error> {
        let jobs = self.access.jobs;
        let meaning = jobs.notes.would_mean(target).await;
        let mut latest = meaning
            .as_ref()
            .map(|it| it.passed_over.as_ref().unwrap_or(&it.version).as_str());
        // The rule does not hear of the downloads of a data set.
        if target.place().is_some_and(|it| it.kind != "models") {
            latest = None;
        }
        let mut wanted = target.clone();
        let mut has = None;
        if let Some(job) = Box::pin(self.deciding_job(target, found, latest)).await {
            if Box::pin(self.has_at_least(&job, target, latest)).await {
                has = Some(true);
            } else if let Some(own) = one_of_several(&job, target) {
                wanted = own;
            } else {
                has = Some(false);
            }
        }
        if has.is_none() {
            has = self.has_listed(&wanted).await;
        }
        let mut has_meant = None;
        if let Some(meaning) = &meaning
            && has != Some(true)
        {
            has_meant = self.has_version(target, &meaning.version).await;
            if has_meant.is_none() {
                has_meant = jobs.notes.has_folder(target).await;
            }
            // The state of the source matters only if the answers differ.
            if !self.is_offline
                && has_meant.is_some()
                && has != has_meant
                && Box::pin(self.is_in_effect(target, meaning)).await
            {
                has = has_meant;
            }
        }
        let has = match has {
            Some(has) => has,
            None => !self.is_offline && Box::pin(self.ask_source(&wanted)).await?,
        };
        // The name of public content may still be another user's secret.
        let may_know = has || has_meant == Some(true) || self.asker.0.may_see(Some(&[]));
        let meaning = meaning.filter(|_| may_know);
        Ok(HasReply {
            has,
            meaning: meaning.as_ref().map(ToString::to_string),
            version: meaning.as_ref().map(|it| it.version.clone()),
            passed_over: meaning.and_then(|it| it.passed_over),
        })
    }

    async fn may_see(&self, job: &Job) -> bool {
        let tasks = job.files.iter().map(|file| file.task).collect();
        let hooks = self.access.jobs.cx.node.hooks();
        hooks.may_see(self.asker.0, tasks).await
    }

    /// The job that says which files are wanted: that of the `latest` version, or else the first that was `found`.
    async fn deciding_job(
        &self,
        target: &Target,
        mut found: Vec<Arc<Job>>,
        latest: Option<&str>,
    ) -> Option<Arc<Job>> {
        if let Some(latest) = latest {
            found.sort_by_key(|job| version_in(job, target).is_some_and(|it| it != latest));
        }
        for job in found {
            if !self.may_see(&job).await {
                break;
            }
            if !is_for_other_platform(self.access.jobs, &job, target).await {
                return Some(job);
            }
        }
        None
    }

    /// Whether this host has the job's files, or a later version of `target`.
    async fn has_at_least(&self, job: &Job, target: &Target, latest: Option<&str>) -> bool {
        let jobs = self.access.jobs;
        if local::has_files(jobs, job) || Box::pin(has_file_of(jobs, job, target)).await {
            return true;
        }
        let has_versions = matches!(target, Target::Image(_) | Target::Model(_));
        if let Some(latest) = latest
            && has_versions
            && job.feed.notes.is_some()
            && job.is_listed
        {
            return self.has_version(target, latest).await == Some(true);
        }
        // A listing does not show which files a running job has yet to renew.
        if !has_versions && (job.is_active() || job.spec.share.is_some()) {
            return false;
        }
        // The rule has no numbers for private content, so only the time tells what came after the job.
        let later = look_for(&jobs.cx.node, self.asker, target, job.spec.created);
        Box::pin(later).await == Presence::Whole
    }

    async fn has_version(&self, target: &Target, version: &str) -> Option<bool> {
        self.has_listed(&at_version(target, version)?).await
    }

    /// Returns `None` if the catalogue does not list the files of `target`.
    async fn has_listed(&self, target: &Target) -> Option<bool> {
        let jobs = self.access.jobs;
        enter_jobs(jobs).await;
        let known = look_for(&jobs.cx.node, self.asker, target, 0).await;
        (known != Presence::Unknown).then_some(known == Presence::Whole)
    }

    /// Whether a download would get the version of `meaning` at present.
    async fn is_in_effect(&mut self, target: &Target, meaning: &StaleResolution) -> bool {
        let jobs = self.access.jobs;
        let Some(url) = target.url() else {
            let contents = resolve(target, &Selection::default(), &mut self.access).await;
            return contents.is_ok_and(|it| it.version.as_ref() == Some(&meaning.version));
        };
        let url = jobs.cx.node.hooks().normalized(url).await;
        match self.access.request(&url) {
            Ok(request) => jobs.notes.is_down(&request).await,
            Err(_) => false,
        }
    }

    /// Asks the source which files `target` has.
    async fn ask_source(&mut self, target: &Target) -> Result<bool, Error> {
        let jobs = self.access.jobs;
        let node = &jobs.cx.node;
        let all = Selection::default();
        let Some(url) = target.url() else {
            // The registry's answer shows that the asker may know of these parts.
            let parts = Box::pin(resolve(target, &all, &mut self.access))
                .await?
                .files;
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
        let listing = Box::pin(resolve(&folder, &all, &mut self.access));
        let listed = catalogue.only_looking(target, listing).await;
        match listed {
            Ok(_) => Ok(self.has_listed(target).await == Some(true)),
            Err(Error::Source(_, GetError::NotFound)) if target.place().is_some() => Ok(false),
            Err(error) => Err(Error::Failed(format!(
                "cannot tell: this host has no list of the files of {target} to compare its cache with ({error}); \
                 `dfnode ls` shows the cached files, and `dfnode has` takes each of them"
            ))),
        }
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
    let digest = version_in(job, target);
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
    if job.spec.names.len() < 2 || !matches!(target, Target::Image(_) | Target::Model(_)) {
        return None;
    }
    at_version(target, version_in(job, target)?)
}

/// The digest or commit that a job has of `target`.
fn version_in<'a>(job: &'a Job, target: &Target) -> Option<&'a str> {
    let key = target.key();
    let resolved = job.feed.resolved.iter().find(|it| it.name == key)?;
    resolved.version.as_deref()
}

//! Says who may publish an image, and finds the versions that engines may pull.

use std::sync::{Arc, Weak};
use std::time::Duration;

use dfnode_base::ambient::unix_millis;
use dfnode_content::image::shared::{SharedImage, SharedImageQuery};
use dfnode_node::ops::OpError;
use dfnode_record::Role;
use dfnode_source::share::{DigestAddress, Name, Target};
use dfnode_source::shared_image_names::shown;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::PendingShares;
use crate::command_author::Actor;
use crate::entries::job::Job;
use crate::entries::share::{MAX_TTL, Share, check_blocks, claim};
use crate::error::Error;
use crate::jobs::Jobs;
use crate::jobs::share_lookup::{all, lookup};

/// The copies of an image on other hosts, unless its user names a number.
pub const IMAGE_REPLICAS: usize = 2;

/// Fails unless the user may publish an image of this name here. Returns how long it would last.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CheckImage {
    /// The name of its share.
    #[schemars(with = "String")]
    pub name: Name,
    /// How long it should last. Default: as long as a share may.
    pub ttl: Option<Duration>,
}

pub(crate) fn check(
    shares: Arc<PendingShares>,
    actor: Actor,
    CheckImage { name, ttl }: CheckImage,
) -> impl Future<Output = Result<Duration, Error>> {
    let longest = shares.jobs.cx.config.borrow().share_limit.ttl();
    let ttl = ttl.unwrap_or_else(|| longest.min(MAX_TTL));
    let allowed = check_publisher(&shares.jobs, &actor, &name)
        .and_then(|()| shares.check(0, ttl).map_err(Error::Failed));
    drop((shares, actor));
    std::future::ready(allowed.map(|()| ttl))
}

/// Every host runs an image as root, so an ordinary user may neither publish one nor own its name.
pub(super) fn check_publisher(jobs: &Jobs, actor: &Actor, name: &Name) -> Result<(), Error> {
    let image = shown(name.url().as_str());
    if !actor.is_root() {
        let allowed = actor.require(&jobs.record, Role::Operator, &format!("share {image}"));
        allowed.map_err(|_| {
            Error::Forbidden(
                "only root or an operator can share an image; use sudo, or name an operator's key with --access-key"
                    .to_owned(),
            )
        })?;
    }
    match claim(&jobs.record.lock(), unix_millis(), name) {
        Some(Share { owner, .. }) if owner.uid != 0 => Err(Error::Forbidden(format!(
            "the name of {image} belongs to {}, who could remove the image; free it with `dfnode unshare {image}` as root on that host or as an operator, or take another tag",
            owner.describe()
        ))),
        Some(_) | None => Ok(()),
    }
}

/// Lets the proxy ask for images.
pub(super) fn offer(jobs: &Arc<Jobs>) {
    let weak = Arc::downgrade(jobs);
    jobs.cx.node.offer(move |_, request: SharedImageQuery| {
        let weak = Weak::clone(&weak);
        async move {
            let jobs = weak.upgrade().ok_or_else(OpError::stopping)?;
            Ok(Box::pin(find(&jobs, request)).await)
        }
    });
}

async fn find(
    jobs: &Jobs,
    SharedImageQuery {
        repository,
        reference,
    }: SharedImageQuery,
) -> Result<Vec<SharedImage>, String> {
    let Some(reference) = reference else {
        return Ok(versions_of(jobs, &repository));
    };
    let Ok(target) = Target::of_image(&repository, &reference) else {
        return Ok(Vec::new());
    };
    match lookup(jobs, &target).await {
        Ok(found) => Ok(Vec::from_iter(found.first().and_then(|it| version(&it.1)))),
        Err(Error::NotFound(_)) => Ok(Vec::new()),
        Err(Error::Source(_, why)) => Err(why.to_string()),
        Err(error) => Err(error.to_string()),
    }
}

fn version(share: &Share) -> Option<SharedImage> {
    let (_, tag) = share.name.as_ref()?.image()?;
    Some(SharedImage {
        address: share.address,
        tagged: Some((tag.to_owned(), share.label.as_ref()?.digest())),
    })
}

/// The versions that are shared, and then those that pins keep.
fn versions_of(jobs: &Jobs, repository: &str) -> Vec<SharedImage> {
    let policy = jobs.cx.node.hooks().policy();
    let repository_of = |name: &Name| name.image().map(|it| it.0.to_owned());
    let is_wanted = |share: &&Share| {
        share.name.as_ref().and_then(repository_of).as_deref() == Some(repository)
            && check_blocks(policy, share).is_ok()
    };
    let (shares, jobs) = (all(jobs), jobs.all());
    let shares = shares.iter().map(|it| &it.1).filter(is_wanted);
    let mut found: Vec<_> = shares.filter_map(version).collect();
    // A pin's list does not say which name a folder came with, so all its names must be images that may be pulled.
    let is_pin_of_images = |job: &&Arc<Job>| {
        let names = job.spec.names.iter().map(|name| match name.parse() {
            Ok(Target::Name(name) | Target::Labelled(name, _)) => {
                repository_of(&name).filter(|_| policy.check_url(&name.url()).is_ok())
            }
            Ok(Target::Address(_)) | Err(_) => None,
        });
        let names: Option<Vec<_>> = names.collect();
        let is_pin = job.spec.is_pin && job.spec.share.is_none();
        is_pin && names.is_some_and(|all| all.iter().any(|it| it == repository))
    };
    let pinned = jobs.values().filter(is_pin_of_images);
    for file in pinned.flat_map(|job| &job.files) {
        if let Ok(
            address @ DigestAddress {
                is_folder: true, ..
            },
        ) = file.url.parse()
            && found.iter().all(|it| it.address != address)
        {
            let tagged = None;
            found.push(SharedImage { address, tagged });
        }
    }
    found
}

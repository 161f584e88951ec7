//! Finds the job that keeps a share, by the share's name or address.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dfnode_api::policy::{Blocked, plain};
use dfnode_base::ambient::unix_millis;
use dfnode_content::image::{DOCKER_HUB, ImageName};
use dfnode_node::get::Fetch;
use dfnode_source::share::{DigestAddress, Name, Target};
use dfnode_source::shared_image_names::{IMAGE_REGISTRY, shown};
use futures::future::join_all;
use tokio::time::{Instant, timeout};

use super::Jobs;
use super::placement::place;
use crate::entries::job::{File, Job};
use crate::entries::share::{Share, check_blocks, rival};
use crate::error::Error;
use crate::record::sync::pull_from;

/// How long a node waits for a name that another has just written.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the host of a name has to say whether there is a newer version.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);
/// How many of an image's hosts are asked.
const MAX_ASKED: usize = 3;

/// The shares in effect, the newest first.
pub(crate) fn all(jobs: &Jobs) -> Vec<(Arc<Job>, Share)> {
    let with_share = |job: &Arc<Job>| Some((Arc::clone(job), *job.spec.share.clone()?));
    let mut all: Vec<_> = jobs.all().values().filter_map(with_share).collect();
    all.sort_by_key(|(_, share)| std::cmp::Reverse(share.created));
    all
}

pub(crate) fn versions_of(jobs: &Jobs, name: &Name) -> Vec<(Arc<Job>, Share)> {
    let mut all = all(jobs);
    all.retain(|(_, share)| share.name.as_ref() == Some(name));
    all
}

/// Whether `target` may mean this share. An address without its key means a secret one too.
pub(crate) fn is_meant(jobs: &Jobs, share: &Share, target: &Target) -> bool {
    match target {
        Target::Address(address) if address.key.is_some() => {
            jobs.get(share.id).is_some_and(|job| is_at(&job, address))
        }
        Target::Address(_) | Target::Name(_) | Target::Labelled(..) => share.matches(target),
    }
}

pub(super) fn is_at(job: &Job, address: &DigestAddress) -> bool {
    job.files
        .first()
        .is_some_and(|it| it.task == address.task())
}

/// Reads the name or address of a share. For any other target, the error ends with `advice`.
pub(crate) fn parse(text: &str, advice: &str) -> Result<Target, Error> {
    if let Some(image) = text.parse().ok().as_ref().and_then(ImageName::share) {
        return image.map_err(Error::Invalid);
    }
    let is_tagged = |it: ImageName| it.registry() == DOCKER_HUB && !text.contains(DOCKER_HUB);
    if text.contains(':') && text.parse().is_ok_and(is_tagged) {
        return Err(Error::Invalid(format!(
            "that is no share; write {IMAGE_REGISTRY}/{text} for a shared image. {advice}"
        )));
    }
    text.parse().map_err(|error| match text.parse() {
        Ok(dfnode_content::Target::Share(_)) | Err(_) => Error::Invalid(error),
        Ok(_) => Error::Invalid(format!("that is no share; {advice}")),
    })
}

/// Gives an image that is named by its digest the tag under which jobs know it.
pub(super) fn with_tag(jobs: &Jobs, target: dfnode_content::Target) -> dfnode_content::Target {
    let meant = target.url().and_then(|url| url.as_str().parse().ok());
    let tagged = meant.and_then(|meant| {
        matches!(&meant, Target::Labelled(name, _) if name.image().is_some()).then_some(())?;
        let (_, share) = all(jobs).into_iter().find(|it| it.1.matches(&meant))?;
        Some(share.name?.url_with(share.label.as_ref()))
    });
    tagged.map_or(target, dfnode_content::Target::Share)
}

pub(crate) fn not_found(target: &Target) -> Error {
    let url = shown(&plain(&target.url()));
    Error::NotFound(format!("{url} is not shared; `dfnode jobs` lists what is"))
}

/// Waits for a while until the newest version of `name` is another than `known`.
pub(crate) async fn wait_for_other(
    jobs: &Jobs,
    name: &Name,
    known: Option<DigestAddress>,
    limit: Duration,
) {
    let is_there = || {
        let newest = versions_of(jobs, name).first().map(|it| it.1.address);
        newest.is_some() && newest != known
    };
    wait_until(jobs, limit, is_there).await;
}

async fn wait_until(jobs: &Jobs, limit: Duration, is_there: impl Fn() -> bool) {
    let mut changes = jobs.subscribe();
    let waiting = async { while !is_there() && changes.changed().await.is_ok() {} };
    let _ = timeout(limit, waiting).await;
}

/// Gets a version that has been written just before, and that has not spread yet.
///
/// It asks the host of the newest version. An image's tag may have moved from another host, whose command has waited for
/// the replicas. All versions of a name prefer the same hosts for those, so it asks them too.
pub(crate) async fn catch_up(jobs: &Jobs, name: &Name) {
    let Some((job, share)) = versions_of(jobs, name).into_iter().next() else {
        return;
    };
    let (roster, mut hosts) = (jobs.members.roster(), BTreeSet::from([job.asking_host]));
    if share.is_image() {
        let placed = place(job.id, &job.spec, job.asking_host, &roster, Instant::now());
        hosts.extend(
            placed
                .chosen
                .iter()
                .take(MAX_ASKED)
                .map(|it| it.member.peer),
        );
    }
    let is_up = |host: &_| roster.live().any(|it| it.member.peer == *host);
    hosts.retain(|host| *host != jobs.cx.node.peer() && is_up(host));
    let ask = |host: &_| {
        let prefix = dfnode_record::SHARE_PREFIX.to_owned();
        let pull = jobs.record.lock().pull(Some(prefix));
        timeout(ASK_TIMEOUT, pull_from(&jobs.record, *host, pull))
    };
    if !join_all(hosts.iter().map(ask).collect::<Vec<_>>())
        .await
        .is_empty()
    {
        jobs.refresh();
    }
}

/// The version that `target` means, and then the earlier ones.
pub(crate) async fn lookup(jobs: &Jobs, target: &Target) -> Result<Vec<(Arc<Job>, Share)>, Error> {
    let found = versions_from(jobs, target).await?;
    if let Some((_, share)) = found.first() {
        let blocked = |blocked: Blocked| Error::Source(plain(&target.url()), blocked.into());
        check_blocks(jobs.cx.node.hooks().policy(), share).map_err(blocked)?;
        if let Target::Name(name) | Target::Labelled(name, _) = target
            && let Some(other) = rival(&jobs.record.lock(), unix_millis(), share)
        {
            let [one, other] =
                [share, &other].map(|it| format!("{} for {}", it.owner.describe(), it.address));
            return Err(Error::Failed(format!(
                "two users have claimed {name} while their hosts were apart: {one}, and {other}; use an address until one of them runs `dfnode unshare {name}`"
            )));
        }
    }
    Ok(found)
}

async fn versions_from(jobs: &Jobs, target: &Target) -> Result<Vec<(Arc<Job>, Share)>, Error> {
    match target {
        Target::Name(name) | Target::Labelled(name, _) => {
            catch_up(jobs, name).await;
            let find = || {
                let (_, meant) = all(jobs).into_iter().find(|it| it.1.matches(target))?;
                let mut versions = versions_of(jobs, meant.name.as_ref()?);
                let place = versions.iter().position(|it| it.1.matches(target))?;
                Some(versions.split_off(place))
            };
            wait_until(jobs, SPREAD_TIMEOUT, || find().is_some()).await;
            // The list of jobs needs a role, so this does not tell whether there is such a pin.
            find().ok_or_else(|| {
                Error::NotFound(format!(
                    "{} is not shared; `dfnode jobs` lists the shares, and a pin keeps an ended one only under its address",
                    shown(&plain(&target.url()))
                ))
            })
        }
        Target::Address(address) => {
            // The block of a name does not cover the other shares of the same content.
            let policy = jobs.cx.node.hooks().policy();
            let equal = all(jobs).into_iter().filter(|(job, _)| is_at(job, address));
            let found = equal.min_by_key(|(_, share)| check_blocks(policy, share).is_err());
            let Some((job, share)) = found else {
                if super::retention::has_expired(jobs, address.task()) {
                    return Err(Error::NotFound(format!(
                        "{} has expired, by this host's clock",
                        plain(&target.url())
                    )));
                }
                return Ok(Vec::new());
            };
            let earlier = share.name.iter().flat_map(|it| versions_of(jobs, it));
            let earlier: Vec<_> = earlier.filter(|it| it.1.created < share.created).collect();
            Ok([vec![(job, share)], earlier].concat())
        }
    }
}

/// The tasks of a share for a preheat or pin, each with its request.
pub(super) async fn parts_of(jobs: &Jobs, text: &str) -> Result<Vec<(File, Fetch)>, Error> {
    let target: Target = text.parse().map_err(Error::Invalid)?;
    let mut changes = jobs.subscribe();
    let listed = async {
        loop {
            let found = lookup(jobs, &target).await?.into_iter().next();
            if let Some((job, _)) = found.filter(|(job, _)| job.is_listed) {
                return Ok(job);
            }
            changes.changed().await.map_err(|_| not_found(&target))?;
        }
    };
    let job = timeout(SPREAD_TIMEOUT + ASK_TIMEOUT, listed).await;
    let job: Arc<Job> = job.unwrap_or_else(|_| Err(not_found(&target)))?;
    let key = DigestAddress::of(&target.url()).and_then(|address| address.key);
    let part = |file: &File| {
        let address = DigestAddress {
            key,
            ..file.url.parse().ok()?
        };
        let fetch = Fetch::new(address.url());
        let fetch = match &file.base {
            Some(base) => fetch.after(base.url()),
            None => fetch,
        };
        Some((file.clone(), fetch))
    };
    Ok(job.files.iter().filter_map(part).collect())
}

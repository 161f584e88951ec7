//! The commands that find and list shares.

use std::sync::Arc;
use std::time::Duration;

use dfnode_node::get::Fetch;
use dfnode_node::hooks::{Blocked, Policy, plain};
use dfnode_record::{Role, Signer as _};
use dfnode_source::share::{Address, Name, Target};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::actor::Actor;
use crate::commands::Command;
use crate::context::Shared;
use crate::entries::job::{File, Job};
use crate::entries::share::Share;
use crate::error::Error;
use crate::jobs::{self, JobView};
use crate::record::sync::pull_from;

/// How long a node waits for a name that another has just written, and for the next version of one that is watched.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(3);
const WATCH_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the host of a name has to say whether there is a newer version.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the version that a name or address means, and then the earlier ones of its name.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum FindShare {
    /// For a download. An unknown name is an error, and an unknown address has no versions.
    Get(#[schemars(with = "String")] Target),
    /// Waits for a while until the name has another version than this.
    Watch(
        #[schemars(with = "String")] Name,
        #[schemars(with = "Option<String>")] Option<Address>,
    ),
    /// Fails unless the user may move the name.
    Move(#[schemars(with = "String")] Name),
}

/// One version.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ShareVersion {
    /// Its address.
    #[schemars(with = "String")]
    pub address: Address,
    /// Whether this host has the file, or the folder's list.
    pub is_here: bool,
    /// Whether the next version may keep its packs: the asking user has shared it here, and all its parts are here.
    pub is_reusable: bool,
}

impl Command for FindShare {
    const NAME: &'static str = "find-share";
    const ROLE: Option<Role> = None;
    type Reply = Vec<ShareVersion>;
}

/// Lists the shares, the newest first. Only its owner and viewers see a secret one, and nobody its key.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ListShares {
    /// Only those with this name or address.
    pub share: Option<String>,
    /// Only the one with this id.
    #[schemars(skip)]
    pub id: Option<u32>,
}

/// A share.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ShareView {
    /// Its address, without the key of a secret one.
    pub address: String,
    /// The name of which it is a version.
    pub name: Option<String>,
    /// Whether a reader must know a key besides.
    pub secret: bool,
    /// The user who may move or end it.
    pub owner: String,
    /// The number of its files.
    pub files: usize,
    /// When it ends, in milliseconds since 1970.
    pub expires_unix_ms: u64,
    /// The pin that keeps it on its own host and its replicas.
    pub pin: JobView,
}

/// The shares in effect, the newest first.
fn all(shared: &Shared) -> Vec<(Arc<Job>, Share)> {
    let jobs = shared.jobs.all();
    let with_share = |job: &Arc<Job>| Some((Arc::clone(job), *job.spec.share.clone()?));
    let mut all: Vec<_> = jobs.values().filter_map(with_share).collect();
    all.sort_by_key(|(_, share)| std::cmp::Reverse(share.created));
    all
}

/// Those of the shares in `found` that the actor may know of.
pub(super) fn visible<T>(
    shared: &Shared,
    actor: &Actor,
    found: Vec<(T, Share)>,
) -> Vec<(T, Share)> {
    let (here, who) = (shared.identity.public(), actor.sight(shared));
    let shown = |(it, share): (T, Share)| Some((it, share.confidential(here).give_to(who)?));
    found.into_iter().filter_map(shown).collect()
}

pub(super) fn versions_of(shared: &Shared, name: &Name) -> Vec<(Arc<Job>, Share)> {
    let mut all = all(shared);
    all.retain(|(_, share)| share.name.as_ref() == Some(name));
    all
}

/// Whether `target` may mean this share. An address without its key means a secret one too.
pub(super) fn is_meant(shared: &Shared, share: &Share, target: &Target) -> bool {
    match target {
        Target::Name(name) => share.name.as_ref() == Some(name),
        Target::Address(address) if address.key.is_none() => share.address.digest == address.digest,
        Target::Address(address) => shared
            .jobs
            .get(share.id)
            .is_some_and(|job| is_at(&job, address)),
    }
}

fn is_at(job: &Job, address: &Address) -> bool {
    job.files
        .first()
        .is_some_and(|it| it.task == address.task())
}

/// Fails if an operator has blocked the share's name or address, with or without a last `/`.
pub(crate) fn check_blocks(policy: &Policy, share: &Share) -> Result<(), Blocked> {
    if !policy.has_blocks() {
        return Ok(());
    }
    let address = Address {
        is_folder: false,
        ..share.address
    };
    let urls = share.name.iter().map(Name::url).chain([address.url()]);
    let mut urls = urls.flat_map(|url| format!("{url}/").parse().into_iter().chain([url]));
    urls.try_for_each(|url| policy.check_url(&url))
}

pub(super) fn is_owner(shared: &Shared, actor: &Actor, share: &Share) -> bool {
    share.owner.host == shared.identity.public()
        && (share.owner.uid == actor.caller().uid || actor.is_root())
}

pub(super) fn check_owner(
    shared: &Shared,
    actor: &Actor,
    share: &Share,
    verb: &str,
) -> Result<(), Error> {
    if is_owner(shared, actor, share) {
        return Ok(());
    }
    let (name, owner) = (share.clone().spec().name(), share.owner.describe());
    let name = share.name.as_ref().map_or(name, Name::to_string);
    let allowed = actor.require(shared, Role::Operator, &format!("{verb} {name}"));
    allowed
        .map_err(|why| Error::Forbidden(format!("{name} belongs to {owner}; to {verb} it, {why}")))
}

pub(super) fn not_found(target: &Target) -> Error {
    let url = plain(&target.url());
    Error::NotFound(format!(
        "{url} is not shared; `dfnode shares` lists what is"
    ))
}

/// Waits for a while until the newest version of `name` is another than `known`.
async fn wait_for_other(shared: &Shared, name: &Name, known: Option<Address>, limit: Duration) {
    let mut jobs = shared.jobs.all.subscribe();
    let is_there = || {
        let newest = versions_of(shared, name).first().map(|it| it.1.address);
        newest.is_some() && newest != known
    };
    let waiting = async { while !is_there() && jobs.changed().await.is_ok() {} };
    let _ = timeout(limit, waiting).await;
}

/// Gets a version that the name's host has written just before, and that has not spread yet.
async fn catch_up(shared: &Arc<Shared>, name: &Name) {
    let host = versions_of(shared, name).first().map(|(job, _)| job.feeder);
    let is_up = |host: &_| shared.roster().live().any(|it| it.member.peer == *host);
    if let Some(host) = host.filter(|host| *host != shared.node.peer() && is_up(host)) {
        let pull = shared
            .record()
            .pull(Some(dfnode_record::SHARE_PREFIX.to_owned()));
        let _ = timeout(ASK_TIMEOUT, pull_from(shared, host, pull)).await;
        jobs::refresh(shared);
    }
}

/// The version that `target` means, and then the earlier ones.
async fn lookup(shared: &Arc<Shared>, target: &Target) -> Result<Vec<(Arc<Job>, Share)>, Error> {
    let found = versions_from(shared, target).await?;
    if let Some((_, share)) = found.first() {
        let blocked = |blocked: Blocked| Error::Source(plain(&target.url()), blocked.into());
        check_blocks(shared.node.hooks().policy(), share).map_err(blocked)?;
    }
    Ok(found)
}

async fn versions_from(
    shared: &Arc<Shared>,
    target: &Target,
) -> Result<Vec<(Arc<Job>, Share)>, Error> {
    match target {
        Target::Name(name) => {
            catch_up(shared, name).await;
            wait_for_other(shared, name, None, SPREAD_TIMEOUT).await;
            let found = Some(versions_of(shared, name)).filter(|it| !it.is_empty());
            found.ok_or_else(|| not_found(target))
        }
        Target::Address(address) => {
            let Some((job, share)) = all(shared).into_iter().find(|(job, _)| is_at(job, address))
            else {
                return Ok(Vec::new());
            };
            let earlier = share.name.iter().flat_map(|it| versions_of(shared, it));
            let earlier: Vec<_> = earlier.filter(|it| it.1.created < share.created).collect();
            Ok([vec![(job, share)], earlier].concat())
        }
    }
}

pub(super) async fn find(
    shared: Arc<Shared>,
    actor: Actor,
    request: FindShare,
) -> Result<Vec<ShareVersion>, Error> {
    let found = match request {
        FindShare::Get(target) => lookup(&shared, &target).await?,
        FindShare::Watch(name, known) => {
            wait_for_other(&shared, &name, known, WATCH_TIMEOUT).await;
            lookup(&shared, &Target::Name(name)).await?
        }
        FindShare::Move(name) => {
            catch_up(&shared, &name).await;
            let versions = versions_of(&shared, &name);
            if let Some((_, newest)) = versions.first() {
                check_owner(&shared, &actor, newest, "move")?;
            }
            versions
        }
    };
    let store = shared.node.hooks().store();
    let has = |task| {
        let stored = store.as_ref().and_then(|store| store.summary(task));
        stored.is_some_and(|it| it.is_whole())
    };
    let version = |(job, share): (Arc<Job>, Share)| ShareVersion {
        address: share.address,
        is_here: has(share.address.task()),
        is_reusable: (job.feeder, share.uid) == (shared.node.peer(), actor.caller().uid)
            && job.files.iter().all(|file| has(file.task)),
    };
    Ok(found.into_iter().map(version).collect())
}

/// The tasks of a share for a preheat or pin, each with its request.
pub(crate) async fn parts_of(
    shared: &Arc<Shared>,
    text: &str,
) -> Result<Vec<(File, Fetch)>, Error> {
    let target: Target = text.parse().map_err(Error::Invalid)?;
    let mut jobs = shared.jobs.all.subscribe();
    let listed = async {
        loop {
            let found = lookup(shared, &target).await?.into_iter().next();
            if let Some((job, _)) = found.filter(|(job, _)| job.is_listed) {
                return Ok(job);
            }
            jobs.changed().await.map_err(|_| not_found(&target))?;
        }
    };
    let job = timeout(SPREAD_TIMEOUT + ASK_TIMEOUT, listed).await;
    let job: Arc<Job> = job.unwrap_or_else(|_| Err(not_found(&target)))?;
    let key = Address::of(&target.url()).and_then(|address| address.key);
    let part = |file: &File| {
        let address = Address {
            key,
            ..file.url.parse().ok()?
        };
        let fetch = Fetch::new(address.url());
        let fetch = match file.base {
            Some(base) => fetch.after(base.url()),
            None => fetch,
        };
        Some((file.clone(), fetch))
    };
    Ok(job.files.iter().filter_map(part).collect())
}

pub(crate) async fn list(
    shared: Arc<Shared>,
    actor: Actor,
    request: ListShares,
) -> Result<Vec<ShareView>, Error> {
    let target = request.share.map(|text| text.parse::<Target>());
    let target = target.transpose().map_err(Error::Invalid)?;
    let mut found = visible(&shared, &actor, all(&shared));
    found.retain(|(_, share)| {
        target
            .as_ref()
            .is_none_or(|it| is_meant(&shared, share, it))
            && request.id.is_none_or(|id| id == share.id)
    });
    if let Some(target) = target.filter(|_| found.is_empty()) {
        return Err(not_found(&target));
    }
    let (jobs, found): (Vec<_>, Vec<_>) = found.into_iter().unzip();
    let view = |(share, pin): (Share, JobView)| ShareView {
        address: share.address.to_string(),
        name: share.name.map(String::from),
        secret: share.is_secret,
        owner: share.owner.describe(),
        files: share.files,
        expires_unix_ms: share.expires,
        pin,
    };
    let pins = jobs::views(&shared, jobs).await;
    Ok(found.into_iter().zip(pins).map(view).collect())
}

//! The commands that find and list shares.

use std::sync::Arc;
use std::time::Duration;

use dfnode_base::ambient::unix_millis;
use dfnode_record::{Role, SecretKey, Signer as _};
use dfnode_source::share::{DigestAddress, Name, Target, VersionLabel};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{PendingShares, version_retention};
use crate::command_author::Actor;
use crate::entries::job::Job;
use crate::entries::share::{Share, claim};
use crate::error::Error;
use crate::jobs::share_lookup::{
    all, catch_up, is_meant, lookup, not_found, parse, versions_of, wait_for_other,
};
use crate::jobs::{JobView, Jobs};

/// How long a node waits for the next version of a name that is watched.
const WATCH_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the version that a name or address means, and then the earlier ones of its name.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum FindShare {
    /// For a download. An unknown name is an error, and an unknown address has no versions.
    Get(#[schemars(with = "String")] Target),
    /// Answers at once, from what this host knows. A free name has no versions, and one that is only reserved is an error.
    Known(#[schemars(with = "String")] Name),
    /// Waits for a while until the name has another version than this.
    Watch(
        #[schemars(with = "String")] Name,
        #[schemars(with = "Option<String>")] Option<DigestAddress>,
    ),
    /// Fails unless the user may move the name.
    Move(#[schemars(with = "String")] Name),
    /// The same for a user with an owner key.
    MoveWith(
        #[schemars(with = "String")] Name,
        #[schemars(with = "String")] SecretKey,
    ),
}

/// One version.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ShareVersion {
    /// Its address.
    #[schemars(with = "String")]
    pub address: DigestAddress,
    /// Whether this host has the file, or the folder's list.
    pub is_here: bool,
    /// Whether the next version may keep its packs: the asking user has shared it here, and all its parts are here.
    pub is_reusable: bool,
    /// The owner of its name. Release 2059bc71 does not say.
    #[serde(default)]
    pub owner: Option<ShareOwner>,
    /// Its label.
    #[serde(default)]
    #[schemars(with = "Option<String>")]
    pub label: Option<VersionLabel>,
}

/// A user on a host.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ShareOwner {
    /// The user's id and the host's key, which no other owner has.
    pub id: String,
    /// The same for people.
    pub name: String,
    /// The public half of the name's owner key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub key: Option<String>,
}

/// Lists the shares, the newest first. Only its owner and viewers see a secret one, and nobody its key.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ListShares {
    /// Only those with this name or address.
    pub share: Option<String>,
    /// Only the one with this id, or the one that has renewed it.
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
    /// The label of this version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// The name and the digest with which engines pull it, if it is an image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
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
    /// Only for the command that has shared it: a sentence for each earlier version that has made room for it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(skip)]
    pub notes: Vec<String>,
}

/// Those of the shares in `found` that the actor may know of.
pub(super) fn visible<T>(jobs: &Jobs, actor: &Actor, found: Vec<(T, Share)>) -> Vec<(T, Share)> {
    let (here, who) = (jobs.record.identity.public(), actor.sight(&jobs.record));
    let shown = |(it, share): (T, Share)| Some((it, share.confidential(here).give_to(who)?));
    found.into_iter().filter_map(shown).collect()
}

pub(super) fn is_owner(jobs: &Jobs, actor: &Actor, share: &Share) -> bool {
    share.owner.host == jobs.record.identity.public()
        && (share.owner.uid == actor.caller().uid || actor.is_root())
}

/// Whether `key` is the current owner key of the share's name.
pub(super) fn is_owner_key(jobs: &Jobs, key: Option<&SecretKey>, share: &Share) -> bool {
    let (Some(key), Some(name)) = (key, &share.name) else {
        return false;
    };
    let newest = claim(&jobs.record.lock(), unix_millis(), name);
    newest.is_some_and(|it| it.owner.is(&share.owner) && it.owner_key == Some(key.public()))
}

pub(super) fn check_owner(
    jobs: &Jobs,
    actor: &Actor,
    owner_key: Option<&SecretKey>,
    share: &Share,
    verb: &str,
) -> Result<(), Error> {
    if is_owner(jobs, actor, share) || is_owner_key(jobs, owner_key, share) {
        return Ok(());
    }
    let (name, owner) = (share.clone().spec().name(), share.owner.describe());
    let own = share.name.as_ref().filter(|_| !share.is_image());
    let name = own.map_or(name, Name::to_string);
    if owner_key.is_some() {
        return Err(Error::Forbidden(format!(
            "{name} belongs to {owner}, and this is not its owner key; name the file that its owner last gave to --owner-key"
        )));
    }
    let allowed = actor.require(&jobs.record, Role::Operator, &format!("{verb} {name}"));
    let (now, mut owner) = (unix_millis(), owner);
    if (share.expires..share.until()).contains(&now) {
        let days = share.until().saturating_sub(now).div_ceil(24 * 3_600_000);
        owner = format!(
            "{owner} for {} more, although it has expired",
            dfnode_view::counted(days, "day")
        );
    }
    if share.owner_key.is_some() {
        owner.push_str(", and to whoever has its file for --owner-key");
    }
    allowed
        .map_err(|why| Error::Forbidden(format!("{name} belongs to {owner}; to {verb} it, {why}")))
}

/// The versions of a name, if the actor may move it.
async fn movable(
    jobs: &Jobs,
    actor: &Actor,
    owner_key: Option<&SecretKey>,
    name: &Name,
) -> Result<Vec<(Arc<Job>, Share)>, Error> {
    catch_up(jobs, name).await;
    let claim = claim(&jobs.record.lock(), unix_millis(), name);
    if let Some(newest) = claim {
        check_owner(jobs, actor, owner_key, &newest, "move")?;
    }
    Ok(versions_of(jobs, name))
}

pub(crate) async fn find(
    jobs: Arc<Jobs>,
    actor: Actor,
    request: FindShare,
) -> Result<Vec<ShareVersion>, Error> {
    let found = match request {
        FindShare::Get(target) => lookup(&jobs, &target).await?,
        FindShare::Known(name) => {
            let found = versions_of(&jobs, &name);
            if found.is_empty() && claim(&jobs.record.lock(), unix_millis(), &name).is_some() {
                return Err(not_found(&Target::Name(name)));
            }
            found
        }
        FindShare::Watch(name, known) => {
            wait_for_other(&jobs, &name, known, WATCH_TIMEOUT).await;
            lookup(&jobs, &Target::Name(name)).await?
        }
        FindShare::Move(name) => movable(&jobs, &actor, None, &name).await?,
        FindShare::MoveWith(name, key) => movable(&jobs, &actor, Some(&key), &name).await?,
    };
    let store = jobs.cx.node.hooks().store();
    let has = |task| {
        let stored = store.as_ref().and_then(|store| store.summary(task));
        stored.is_some_and(|it| it.is_whole())
    };
    let version = |(job, share): (Arc<Job>, Share)| ShareVersion {
        address: share.address,
        owner: share.name.is_some().then(|| ShareOwner {
            id: format!("{}@{}", share.owner.uid, share.owner.host),
            name: share.owner.describe(),
            key: share.owner_key.as_ref().map(ToString::to_string),
        }),
        is_here: has(share.address.task()),
        is_reusable: (job.asking_host, share.uid) == (jobs.cx.node.peer(), actor.caller().uid)
            && job.files.iter().all(|file| has(file.task)),
        label: share.label,
    };
    Ok(found.into_iter().map(version).collect())
}

pub(crate) async fn list(
    shares: Arc<PendingShares>,
    actor: Actor,
    request: ListShares,
) -> Result<Vec<ShareView>, Error> {
    let target = request
        .share
        .map(|text| parse(&text, "`dfnode jobs` shows pins and preheats"));
    let target = target.transpose()?;
    let jobs = Arc::clone(&shares.jobs);
    let mut found = visible(&jobs, &actor, all(&jobs));
    let ids = request.id.map(|id| shares.renewals.ids_since(id));
    found.retain(|(_, share)| {
        target.as_ref().is_none_or(|it| is_meant(&jobs, share, it))
            && ids.as_ref().is_none_or(|ids| ids.contains(&share.id))
    });
    if let Some(target) = target.filter(|_| found.is_empty()) {
        return Err(not_found(&target));
    }
    let mut pins = version_retention::views(&shares, &found).await;
    let mut notes = Vec::new();
    if request.id.is_some()
        && let Some(((_, share), pin)) = found.last().zip(pins.last_mut())
    {
        Box::pin(version_retention::settle(&shares, share, pin)).await;
        notes = shares.versions.notes(share.id);
    }
    let view = |((_, share), pin): ((Arc<Job>, Share), JobView)| ShareView {
        address: share.address.to_string(),
        image: (share.name.clone().zip(share.label.as_ref())).and_then(|(name, label)| {
            Some(format!(
                "{}@{}",
                Target::Name(name).image()?,
                label.digest()
            ))
        }),
        name: share.name.map(String::from),
        label: share.label.map(String::from),
        secret: share.is_secret,
        owner: share.owner.describe(),
        files: share.files,
        expires_unix_ms: share.expires,
        pin,
        notes: notes.clone(),
    };
    Ok(found.into_iter().zip(pins).map(view).collect())
}

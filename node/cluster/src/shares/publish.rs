//! Writes a share whose files this host has, and moves its name.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dfnode_api::policy::plain;
use dfnode_base::ambient::unix_millis;
use dfnode_content::share::MAX_PARTS;
use dfnode_node::internal_api::ReplicaName;
use dfnode_record::{SHARE_PREFIX, SecretKey, Signer as _, UnsignedEntry, shares_of};
use dfnode_source::share::{DigestAddress, Name, VersionLabel};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::PendingShares;
use super::images::{IMAGE_REPLICAS, check_publisher};
use super::key_allocation::{displaced, slot};
use super::manage::{check_owner, is_owner, is_owner_key};
use super::version_retention::{self, DroppableVersion};
use crate::command_author::Actor;
use crate::entries::draft;
use crate::entries::job::{File, Files, IDS, SourceProgress, feed_key, new_id};
use crate::entries::share::{
    KEPT_VERSIONS, MAX_REPLICAS, MAX_TTL, NameOwner, Share, UNWITNESSED, among, check_blocks,
    claim, in_effect, rival,
};
use crate::error::Error;
use crate::jobs::source::list_writer;
use crate::jobs::{self, Jobs};
use crate::record::audit::name_of;

/// The limits on the shares of one host, and of one of its users. Each version counts.
const MAX_SHARES: usize = 512;
const MAX_SHARES_PER_USER: usize = 128;
/// An entry lasts at least this long, so that it does not lapse while it is written.
const MIN_ENTRY_MS: u64 = 60_000;

/// Shares files that were [offered](super::OfferFile).
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Publish {
    /// The file, or the folder's list and then its parts.
    pub parts: Vec<SharedPart>,
    /// The name to move.
    #[schemars(skip)]
    pub name: Option<Name>,
    /// The label of this version. Default: the one that the same content has under the name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub label: Option<VersionLabel>,
    /// The name's owner key. Its owner sets it this way, and anybody else proves to have it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub owner_key: Option<SecretKey>,
    /// The number of files that a receiver gets.
    pub files: usize,
    /// The copies on other hosts. Default: as many as the share had that this one follows, or none.
    pub replicas: Option<usize>,
    /// How many versions the name keeps. Default: as its last version says, or three.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep: Option<usize>,
    /// How long it lasts.
    pub ttl: Duration,
}

/// One task of a share.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct SharedPart {
    /// Its address.
    #[schemars(with = "String")]
    pub address: DigestAddress,
    /// The part of the previous version that it replaces.
    #[schemars(skip)]
    pub base: Option<DigestAddress>,
}

/// The reply to [`Publish`].
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Published {
    /// Its id among the jobs.
    pub id: u32,
    /// Why a host of release 2059bc71 does not keep it from eviction, as the end of a sentence about the host.
    pub problem: Option<String>,
}

impl Publish {
    /// Its name, if that is an image's.
    fn image(&self) -> Option<&Name> {
        self.name.as_ref().filter(|it| it.image().is_some())
    }

    /// Returns the share's address.
    fn check(&self) -> Result<DigestAddress, String> {
        let (true, Some(first)) = (self.parts.len() <= MAX_PARTS + 1, self.parts.first()) else {
            return Err(format!("a share has 1 to {MAX_PARTS} parts"));
        };
        if self.replicas > Some(MAX_REPLICAS) {
            return Err(format!("a share has at most {MAX_REPLICAS} replicas"));
        }
        if self
            .keep
            .is_some_and(|it| !(1..=KEPT_VERSIONS).contains(&it))
        {
            return Err(format!("a name keeps 1 to {KEPT_VERSIONS} versions"));
        }
        if self.ttl > MAX_TTL || self.ttl < Duration::from_secs(1) {
            return Err("a share lasts from a second to ten years".to_owned());
        }
        if self.name.is_some() && first.address.key.is_some() {
            return Err("a secret share cannot have a name".to_owned());
        }
        if self.image().is_some() && self.owner_key.is_some() {
            return Err("an image has no owner key, with which any user could end it".to_owned());
        }
        Ok(first.address)
    }
}

pub(crate) async fn publish(
    shares: Arc<PendingShares>,
    actor: Actor,
    request: Publish,
) -> Result<Published, Error> {
    let outcome = Box::pin(write(&shares, &actor, &request)).await;
    let tasks = request.parts.iter().map(|part| part.address.task());
    shares.offers.end(actor.caller().uid, tasks);
    outcome
}

/// Everything that can refuse the share comes before its entry, with which the name moves.
async fn write(
    shares: &PendingShares,
    actor: &Actor,
    request: &Publish,
) -> Result<Published, Error> {
    let (jobs, record) = (&shares.jobs, &shares.jobs.record);
    let address = request.check().map_err(Error::Invalid)?;
    let files = files_of(jobs, &request.parts)?;
    let _held = Box::pin(jobs::retention::TemporaryHold::take(
        jobs,
        actor.caller().uid,
        &files,
    ))
    .await?;
    if request.replicas.is_some_and(|count| count > 0) || request.image().is_some() {
        jobs.members.await_newcomers().await;
    }
    let is_witnessed = Box::pin(super::name_claims::is_witnessed(
        jobs,
        request.name.as_ref(),
    ))
    .await;
    // Two commands must not take one slot, or one name.
    let turn = shares.publishing.lock().await;
    let share = next_version(jobs, actor, request, address, is_witnessed)?;
    if share.is_image()
        && let Err(block) = check_blocks(jobs.cx.node.hooks().policy(), &share)
    {
        let what = format!("nothing was shared, because {block}; `dfnode unblock` ends a block");
        return Err(Error::Forbidden(what));
    }
    Box::pin(jobs::check_clock(jobs, &share)).await?;
    let given_up = Box::pin(make_way(shares, &share, &files, request.ttl)).await?;
    let (ended, ends) = ends(jobs, &share, &given_up.all);
    let mut earlier = jobs::share_lookup::all(jobs);
    earlier.retain(|(_, old)| ended.contains(&old.id));
    for (_, old) in &earlier {
        shares.renewals.note(old, &share);
    }
    let drafts = drafts(shares, &share, &files)?;
    // A long list must be on the disk before the entry that names it.
    record.save().await?;
    let sign = |via: &str, drafts| record.sign(&record.identity, via, drafts);
    let mut via = actor.via(&jobs.cx);
    if let Some(key) = &share.moved_by {
        via = format!("{via} with key {}", name_of(&record.lock(), key));
    }
    let entries = [sign(&via, drafts), sign("", ends)];
    record.commit(|| Ok(entries.concat())).await?;
    jobs.refresh();
    let for_room = earlier
        .iter()
        .filter(|(_, old)| given_up.for_room.contains(&old.id));
    let notes = for_room.map(|(_, old)| version_retention::tell(old, "this host"));
    shares.versions.add(&share, &earlier, notes.collect());
    drop(turn);
    let (id, problem) = (share.id, jobs::own_problem(jobs, share.id).await);
    record.audit.flush().await;
    if let Some(problem) = problem {
        return Err(Error::Failed(format!(
            "the share is listed but not safe, because this host {problem}; keep your files, and share them again"
        )));
    }
    Ok(Published { id, problem: None })
}

/// The ids of the versions that give way to a new one.
#[derive(Default)]
struct DroppedVersions {
    all: Vec<u32>,
    /// Those of them that the name would have kept on a host with more room.
    for_room: Vec<u32>,
}

/// Chooses as few of a name's versions as the `new` one needs. Fails if it would not fit even without all spare ones.
async fn make_way(
    shares: &PendingShares,
    new: &Share,
    files: &Files,
    ttl: Duration,
) -> Result<DroppedVersions, Error> {
    let jobs = &shares.jobs;
    let earlier = new
        .name
        .as_ref()
        .map_or_default(|name| jobs::share_lookup::versions_of(jobs, name));
    let mut spare = version_retention::spare(shares, &earlier).await;
    spare.retain(|it| !new.repeats(&it.share));
    let mut spare = spare.into_iter();
    let mut given_up = DroppedVersions::default();
    // Another host's version with the same digest would take the place of an earlier digest. With an admin key, no
    // member accepts this host's signature for its end.
    if new.is_image() && jobs.record.lock().admins().is_empty() {
        let repeated = earlier.iter().filter(|(_, it)| new.repeats(it));
        given_up.all.extend(repeated.map(|(_, it)| it.id));
    }
    // The name would drop its oldest version, even if that is the only acknowledged one.
    let is_full = earlier.len() >= KEPT_VERSIONS && earlier.iter().all(|(_, it)| !new.repeats(it));
    if is_full
        && let Some(((oldest, _), later)) = earlier.split_last()
        && (oldest.asking_host == jobs.cx.node.peer()
            || new.owner_key.is_some()
                && !later
                    .iter()
                    .any(|(job, _)| shares.versions.is_acknowledged(job.id)))
    {
        given_up.all.extend(spare.next().map(|it| it.share.id));
    }
    let bytes = files.iter().map(|it| it.length).sum();
    // Without replicas the new version is acknowledged at once, and `--keep 1` then ends this host's others.
    let is_alone = new.replicas == 0 && new.keep == Some(1);
    let replaced: Vec<_> = earlier
        .iter()
        .filter(|(job, _)| is_alone && job.asking_host == jobs.cx.node.peer())
        .map(|(job, _)| job.id)
        .collect();
    loop {
        let (mut ended, _) = ends(jobs, new, &given_up.all);
        let allowed = check_limits(shares, new, files, ttl, &ended);
        ended.extend(&replaced);
        let fits = jobs::retention::check_room(jobs, files, bytes, &Vec::from_iter(ended)).await;
        let Err(refusal) = allowed.and(fits) else {
            return Ok(given_up);
        };
        // Pods may run an image's earlier versions by their digests.
        let next = spare.next().filter(|_| !new.is_image());
        let DroppableVersion { share, .. } = next.ok_or(refusal)?;
        given_up.all.push(share.id);
        given_up.for_room.push(share.id);
    }
}

fn files_of(jobs: &Jobs, parts: &[SharedPart]) -> Result<Files, Error> {
    let store = jobs.cx.node.hooks().store();
    let file = |SharedPart { address, base }: &SharedPart| {
        let (task, stored) = (address.task(), store.as_ref()?.summary(address.task())?);
        let (url, base) = (
            plain(&address.url()),
            base.filter(|base| base.key.is_none()),
        );
        let file = File::new(
            ReplicaName::Task(task),
            stored.meta.version,
            stored.bytes,
            url,
            base,
        );
        stored.is_whole().then_some(file)
    };
    let gone = || Error::Failed("a part has left this host meanwhile; share it again".to_owned());
    parts.iter().map(|it| file(it).ok_or_else(gone)).collect()
}

fn next_version(
    jobs: &Jobs,
    actor: &Actor,
    request: &Publish,
    address: DigestAddress,
    is_witnessed: bool,
) -> Result<Share, Error> {
    let (now, uid) = (unix_millis(), actor.caller().uid);
    let ttl_ms = u64::try_from(request.ttl.as_millis()).unwrap_or(0);
    let id = new_id(&jobs.record.lock(), IDS);
    let mut share = Share {
        id,
        address: address.without_key(),
        is_secret: address.key.is_some(),
        name: request.name.clone(),
        label: request.label.clone().or_else(|| {
            let versions = jobs::share_lookup::versions_of(jobs, request.name.as_ref()?);
            versions
                .into_iter()
                .find(|it| it.1.address == address)?
                .1
                .label
        }),
        owner: NameOwner {
            since: if is_witnessed { now } else { now + UNWITNESSED },
            host: jobs.record.identity.public(),
            uid,
            host_name: jobs.cx.config.borrow().name.clone(),
        },
        uid,
        moved_by: None,
        owner_key: request.owner_key.as_ref().map(SecretKey::public),
        replicas: request.replicas.unwrap_or(0),
        keep: request.keep,
        files: request.files,
        created: now,
        expires: now + ttl_ms,
    };
    if let Some(name) = request.image() {
        check_publisher(jobs, actor, name)?;
        // Other hosts do not know the node's own user, and a revoked operator must not keep the name.
        share.owner.uid = 0;
        if actor.is_root() {
            share.uid = 0;
        } else {
            share.moved_by = actor.key().map(SecretKey::public);
        }
        share.replicas = request.replicas.unwrap_or(IMAGE_REPLICAS);
    }
    let record = jobs.record.lock();
    let newest = if let Some(name) = &share.name {
        // This host's clock alone ends no reservation.
        let passed = if is_witnessed {
            now
        } else {
            jobs.record.passed()
        };
        claim(&record, now, name).or_else(|| claim(&record, passed, name))
    } else {
        let mut all = in_effect(&record, now).into_iter().map(|(_, it)| it);
        all.find(|it| share.follows(it))
    };
    drop(record);
    if let Some(newest) = newest {
        let owner_key = request.owner_key.as_ref();
        check_owner(jobs, actor, owner_key, &newest, "move")?;
        let is_own = is_owner(jobs, actor, &newest) && newest.owner.uid == share.uid;
        if !is_own && !is_owner_key(jobs, owner_key, &newest) {
            share.moved_by = actor.key().map(SecretKey::public);
        }
        if !share.is_image() {
            share.replicas = request.replicas.unwrap_or(newest.replicas);
            share.keep = request.keep.or(newest.keep);
        }
        share.owner = newest.owner;
        share.owner_key = share.owner_key.or(newest.owner_key);
        if is_witnessed && rival(&jobs.record.lock(), now, &share).is_none() {
            share.owner.since %= UNWITNESSED;
        }
        share.created = now.max(newest.created.saturating_add(1));
        share.expires = share.expires.max(newest.expires);
    }
    Ok(share)
}

/// The ids of the shares that end with a new one, and their ends.
fn ends(jobs: &Jobs, share: &Share, given_up: &[u32]) -> (BTreeSet<u32>, Vec<UnsignedEntry>) {
    let (record, here) = (
        jobs.record.lock(),
        shares_of(&jobs.record.identity.public()),
    );
    let soon = Some(unix_millis() + MIN_ENTRY_MS);
    let all = record.starting_with(SHARE_PREFIX);
    let ended = displaced(among(all), &here, share, given_up, jobs.record.passed());
    let ends = ended.iter().map(|(entry, old)| {
        let end = old.end(entry);
        (
            old.id,
            UnsignedEntry {
                until: end.until.max(soon),
                ..end
            },
        )
    });
    ends.unzip()
}

/// Checks the shares that this host would have with a new one. A file that several of them have counts once.
fn check_limits(
    shares: &PendingShares,
    new: &Share,
    files: &Files,
    ttl: Duration,
    ended: &BTreeSet<u32>,
) -> Result<(), Error> {
    let mut all = jobs::share_lookup::all(&shares.jobs);
    all.retain(|(job, _)| {
        job.asking_host == shares.jobs.cx.node.peer() && !ended.contains(&job.id)
    });
    let on_host = all.len();
    all.retain(|(_, share)| share.uid == new.uid);
    if on_host >= MAX_SHARES || all.len() >= MAX_SHARES_PER_USER {
        let images = all.iter().rev().filter(|(_, it)| it.is_image());
        let oldest: Vec<_> = images.take(3).map(|(job, _)| job.spec.name()).collect();
        let oldest = (!oldest.is_empty()).then(|| format!(", such as {}", oldest.join(", ")));
        return Err(Error::Failed(format!(
            "a user has at most {MAX_SHARES_PER_USER} shares on a host, and a host {MAX_SHARES}; end some with `dfnode unshare`{}",
            oldest.unwrap_or_default()
        )));
    }
    let files = all.iter().flat_map(|(job, _)| &job.files).chain(files);
    let lengths: BTreeMap<_, _> = files.map(|file| (file.task, file.length)).collect();
    let bytes = lengths.into_values().fold(0, u64::saturating_add);
    shares.check(bytes, ttl).map_err(Error::Failed)
}

/// The entries of `share`. They all have one number, by which they are told from the slot's earlier ones.
fn drafts(
    shares: &PendingShares,
    share: &Share,
    files: &Files,
) -> Result<Vec<UnsignedEntry>, Error> {
    let (record, host) = (&shares.jobs.record, shares.jobs.record.identity.public());
    let (run, now) = (
        format!("{}{}-", shares_of(&host), shares.run),
        unix_millis(),
    );
    let mut own = UnsignedEntry {
        value: Some(serde_json::to_string(share)?),
        delegate: Some(host),
        ..slot(&record.lock(), &run, share, now)
    };
    let mut feed = SourceProgress {
        files: files.len(),
        ..SourceProgress::default()
    };
    let mut drafts = list_writer::of_files(record, &own.key, &mut feed, files)?;
    feed.first = files.first().filter(|_| feed.file_list.is_some()).cloned();
    drafts.push(draft(feed_key(&own.key), Some(&feed))?);
    let until = Some(share.expires.max(now + MIN_ENTRY_MS));
    for draft in &mut drafts {
        (draft.number, draft.until) = (own.number, until);
    }
    own.until = own.until.max(until);
    drafts.push(own);
    Ok(drafts)
}

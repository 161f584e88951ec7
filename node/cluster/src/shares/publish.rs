//! Writes a share whose files this host has, and moves its name.

use std::sync::Arc;
use std::time::Duration;

use dfnode_api::policy::plain;
use dfnode_base::ambient::unix_millis;
use dfnode_content::share::MAX_PARTS;
use dfnode_node::hooks::ReplicaName;
use dfnode_record::{Draft, Entry, Record, Signer as _, shares_of};
use dfnode_source::share::{Address, Name};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Shares;
use super::manage::check_owner;
use crate::actor::Actor;
use crate::entries::draft;
use crate::entries::job::{Feed, File, feed_key, in_lists, list_key, new_id};
use crate::entries::share::{KEPT_VERSIONS, MAX_REPLICAS, Owner, Share, in_effect};
use crate::error::Error;
use crate::jobs::{self, Jobs};

/// The limits on the shares of one host, and of one of its users. Each version counts.
const MAX_SHARES: usize = 512;
const MAX_SHARES_PER_USER: usize = 128;
const MAX_TTL: Duration = Duration::from_hours(3650 * 24);

/// Shares files that were [offered](super::OfferFile).
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Publish {
    /// The file, or the folder's list and then its parts.
    pub parts: Vec<SharedPart>,
    /// The name to move.
    #[schemars(skip)]
    pub name: Option<Name>,
    /// The number of files that a receiver gets.
    pub files: usize,
    /// The copies on other hosts. Default: as many as the share had that this one follows, or none.
    pub replicas: Option<usize>,
    /// How long it lasts.
    pub ttl: Duration,
}

/// One task of a share.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct SharedPart {
    /// Its address.
    #[schemars(with = "String")]
    pub address: Address,
    /// The part of the previous version that it replaces.
    #[schemars(skip)]
    pub base: Option<Address>,
}

/// The reply to [`Publish`].
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Published {
    /// Its id among the jobs.
    pub id: u32,
    /// Why this host does not keep it from eviction, as the end of a sentence about the host.
    pub problem: Option<String>,
}

impl Publish {
    /// Returns the share's address.
    fn check(&self) -> Result<Address, String> {
        let (true, Some(first)) = (self.parts.len() <= MAX_PARTS + 1, self.parts.first()) else {
            return Err(format!("a share has 1 to {MAX_PARTS} parts"));
        };
        if self.replicas > Some(MAX_REPLICAS) {
            return Err(format!("a share has at most {MAX_REPLICAS} replicas"));
        }
        if self.ttl > MAX_TTL || self.ttl < Duration::from_secs(1) {
            return Err("a share lasts from a second to ten years".to_owned());
        }
        if self.name.is_some() && first.address.key.is_some() {
            return Err("a secret share cannot have a name".to_owned());
        }
        Ok(first.address)
    }
}

pub(crate) async fn publish(
    shares: Arc<Shares>,
    actor: Actor,
    request: Publish,
) -> Result<Published, Error> {
    let jobs = &shares.jobs;
    let address = request.check().map_err(Error::Invalid)?;
    let files = files_of(jobs, &request.parts)?;
    let (uid, tasks) = (actor.caller().uid, files.iter().map(|file| file.task));
    // Two commands must not take one slot, or one name.
    let turn = shares.publishing.lock().await;
    let share = next_version(jobs, &actor, &request, address)?;
    let drafts = drafts(&jobs.record.lock(), jobs, &share, files.clone())?;
    jobs.record
        .write(&jobs.record.identity, &actor.via(&jobs.cx), drafts)?;
    jobs.refresh();
    drop(turn);
    let problem = jobs::own_problem(jobs, share.id).await;
    drop(shares.offers.take(uid, tasks));
    if let Some(store) = jobs.cx.node.hooks().store() {
        store.flush().await;
    }
    jobs.record.save().await;
    let id = share.id;
    Ok(Published { id, problem })
}

fn files_of(jobs: &Jobs, parts: &[SharedPart]) -> Result<Vec<File>, Error> {
    let store = jobs.cx.node.hooks().store();
    let file = |SharedPart { address, base }: &SharedPart| {
        let (task, stored) = (address.task(), store.as_ref()?.summary(address.task())?);
        stored.is_whole().then(|| File {
            name: ReplicaName::Task(task),
            task,
            version: stored.meta.version,
            length: stored.bytes,
            url: plain(&address.url()),
            base: base.filter(|base| base.key.is_none()),
        })
    };
    let gone = || Error::Failed("a part has left this host meanwhile; share it again".to_owned());
    parts.iter().map(|it| file(it).ok_or_else(gone)).collect()
}

fn next_version(
    jobs: &Jobs,
    actor: &Actor,
    request: &Publish,
    address: Address,
) -> Result<Share, Error> {
    let (now, uid) = (unix_millis(), actor.caller().uid);
    let ttl_ms = u64::try_from(request.ttl.as_millis()).unwrap_or(0);
    let mut share = Share {
        id: new_id(|id| jobs.get(id).is_none()),
        address: address.without_key(),
        is_secret: address.key.is_some(),
        name: request.name.clone(),
        owner: Owner {
            since: now,
            host: jobs.record.identity.public(),
            uid,
            host_name: jobs.cx.config.borrow().name.clone(),
        },
        uid,
        replicas: request.replicas.unwrap_or(0),
        files: request.files,
        created: now,
        expires: now + ttl_ms,
    };
    let record = jobs.record.lock();
    let mut all = in_effect(&record, now).into_iter().map(|(_, it)| it);
    let newest = all.find(|it| share.follows(it));
    drop(record);
    if let Some(newest) = newest {
        check_owner(jobs, actor, &newest, "move")?;
        share.replicas = request.replicas.unwrap_or(newest.replicas);
        share.owner = newest.owner;
        share.created = now.max(newest.created.saturating_add(1));
        share.expires = share.expires.max(newest.expires);
    }
    Ok(share)
}

/// The entries of `share`. They all have one number, by which they are told from the slot's earlier ones.
fn drafts(
    record: &Record,
    jobs: &Jobs,
    share: &Share,
    files: Vec<File>,
) -> Result<Vec<Draft>, Error> {
    let (now, host) = (unix_millis(), jobs.record.identity.public());
    let key = slot(&in_effect(record, now), &shares_of(&host), share)?;
    let (count, lists) = (files.len(), in_lists(files));
    let feed = Feed {
        files: count,
        lists: Some(lists.len()),
        ..Feed::default()
    };
    let own = Draft {
        delegate: Some(host),
        ..draft(key.clone(), Some(share))?
    };
    let mut drafts = vec![own, draft(feed_key(&key), Some(&feed))?];
    for (number, list) in lists.iter().enumerate() {
        drafts.push(draft(list_key(&key, number), Some(list))?);
    }
    // An earlier entry must not outlast the one that replaces it.
    let earlier = record.get(&key).and_then(|entry| entry.body.until);
    let until = Some(share.expires).max(earlier);
    let number = record.next_number(now, &key);
    for draft in &mut drafts {
        (draft.number, draft.until) = (number, until);
    }
    Ok(drafts)
}

/// The *slot* for `share`: one of the numbered keys below this host's `prefix`.
///
/// It takes that of the same content, or of the version that its name drops, so that versions leave no deletions behind.
fn slot(live: &[(&Arc<Entry>, Share)], prefix: &str, share: &Share) -> Result<String, Error> {
    let is_here = |(entry, _): &&(&Arc<Entry>, Share)| entry.body.key.starts_with(prefix);
    let versions = || live.iter().filter(|(_, it)| share.follows(it));
    let same = versions()
        .filter(is_here)
        .find(|it| it.1.address == share.address);
    let oldest = versions().nth(KEPT_VERSIONS - 1);
    if let Some((entry, _)) = same.or_else(|| oldest.filter(is_here)) {
        return Ok(entry.body.key.clone());
    }
    let here: Vec<_> = live.iter().filter(is_here).collect();
    let of_user = here.iter().filter(|(_, it)| it.uid == share.uid).count();
    let mut keys = (0..MAX_SHARES).map(|number| format!("{prefix}{number}"));
    let free = keys.find(|key| here.iter().all(|(entry, _)| entry.body.key != *key));
    free.filter(|_| of_user < MAX_SHARES_PER_USER).ok_or_else(|| {
        Error::Failed(format!(
            "a user has at most {MAX_SHARES_PER_USER} shares on a host, and a host {MAX_SHARES}; end some with `dfnode unshare`"
        ))
    })
}

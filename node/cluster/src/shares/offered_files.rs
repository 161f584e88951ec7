//! Takes a user's open files, and keeps them until a share names them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dfnode_base::untrusted_fd::{UntrustedFd, run_aside};
use dfnode_node::internal_api::{AllowedContentLocation, Offered};
use dfnode_node::ops::{OpError, Principal};
use dfnode_node::store::{Store, UnsavedHold, WriteFailure};
use dfnode_source::share::{DigestAddress, Key, Name};
use dfnode_tracker::TaskId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::time::{Instant, timeout};

use super::replaced_ids::ReplacedShareIds;
use super::version_retention::{self, VersionStates};
use crate::command_author::Actor;
use crate::error::Error;
use crate::jobs::Jobs;
use crate::jobs::retention::check_room;
use crate::jobs::share_lookup::versions_of;

/// A user's files are given up this long after the last of them, unless a share names them.
const PATIENCE: Duration = Duration::from_mins(5);
/// The limit on one user's files that wait for their share, and on those that are read at once.
const MAX_WAITING: usize = 4096;
const MAX_READS: usize = 4;
/// How long a file system has to name the length of a file.
const STAT_TIMEOUT: Duration = Duration::from_secs(2);

/// Makes the open file that comes with it available to the cluster. The descriptor proves the user's right to it.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OfferFile {
    /// The secret of its address.
    pub key: Option<Key>,
    /// Whether the cache must take a copy. If it has room, it also copies a file that a restart would lose.
    pub copy: bool,
    /// The share of which it is a part.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub batch: Option<OfferBatch>,
    /// Set by the node.
    #[serde(skip)]
    pub file: Option<Arc<UntrustedFd>>,
}

/// What one command offers.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct OfferBatch {
    /// A random number that all its files have.
    pub id: u64,
    /// The name whose earlier versions may make room for the copies.
    pub name: Option<Name>,
    /// The length of its copies, as far as that is known. Only a refusal uses it.
    pub bytes: u64,
    /// The length of all its files.
    #[serde(default)]
    pub all_bytes: u64,
}

/// The reply to [`OfferFile`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct OfferFileReply {
    /// Its address.
    pub address: DigestAddress,
    /// Its length.
    pub length: u64,
    /// Whether the node would still have it after a restart.
    pub is_lasting: bool,
    /// A sentence for each version that has made room for it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

/// The shares that this host's users are making. A finished one is a job.
pub(crate) struct PendingShares {
    pub(super) jobs: Arc<Jobs>,
    pub(super) offers: OffersByUser,
    pub(super) renewals: ReplacedShareIds,
    pub(super) versions: VersionStates,
    /// A random name for this run of the daemon.
    pub(super) run: String,
    /// Held while a share is written.
    pub(super) publishing: tokio::sync::Mutex<()>,
}

impl PendingShares {
    /// Checks that a user may have `bytes` shared on this host, and make a share that lasts for `ttl`.
    pub(super) fn check(&self, bytes: u64, ttl: Duration) -> Result<(), String> {
        let (cx, roster) = (&self.jobs.cx, self.jobs.members.roster());
        if roster
            .get(&cx.node.peer())
            .is_some_and(|own| own.member.labels.leech)
        {
            return Err("this host never uploads, because it runs with --leech; run the command on another host".to_owned());
        }
        cx.config.borrow().share_limit.check(bytes, ttl)
    }
}

/// The files that wait for their shares, by user.
#[derive(Debug, Default)]
pub(super) struct OffersByUser {
    users: Mutex<BTreeMap<u32, UserOffers>>,
    pub(super) changed: Notify,
}

#[derive(Debug)]
struct UserOffers {
    last: Instant,
    files: BTreeMap<TaskId, PendingFile>,
    /// Each running offer has a reference.
    reads: Arc<Semaphore>,
}

#[derive(Debug)]
struct PendingFile {
    at: Instant,
    batch: u64,
    /// What it takes of the cache.
    copied_bytes: u64,
    pin: Option<UnsavedHold>,
    /// The first failure of its batch. That removes the other files, whose own errors would mislead.
    refusal: Arc<OnceLock<String>>,
}

impl UserOffers {
    /// The refusal that the waiting files of a batch have in common.
    fn refusal_of(&self, batch: u64) -> Arc<OnceLock<String>> {
        let sibling = self.files.values().find(|it| it.batch == batch);
        sibling.map_or_else(Arc::default, |it| Arc::clone(&it.refusal))
    }

    /// Adds a file. Only the newest copies that fit `room` stay safe from eviction, because no share can have more.
    fn add(&mut self, task: TaskId, offer: PendingFile, room: u64) {
        self.files.insert(task, offer);
        let mut copies: Vec<_> = self
            .files
            .values_mut()
            .filter(|it| it.copied_bytes > 0)
            .collect();
        copies.sort_by_key(|it| std::cmp::Reverse(it.at));
        let mut bytes = 0;
        for copy in copies {
            bytes = copy.copied_bytes.saturating_add(bytes);
            if bytes > room {
                copy.pin = None;
            }
        }
    }
}

impl OffersByUser {
    fn of_user<T>(&self, uid: u32, work: impl FnOnce(&mut UserOffers) -> T) -> T {
        let mut users = self.users.lock();
        let waiting = users.entry(uid).or_insert_with(|| UserOffers {
            last: Instant::now(),
            files: BTreeMap::new(),
            reads: Arc::new(Semaphore::new(MAX_READS)),
        });
        waiting.last = Instant::now();
        work(waiting)
    }

    /// Ends the wait of these tasks, whose share is published or refused.
    pub(super) fn end(&self, uid: u32, tasks: impl Iterator<Item = TaskId>) {
        let pins = self.of_user(uid, |waiting| {
            tasks
                .filter_map(|it| waiting.files.remove(&it)?.pin)
                .collect::<Vec<_>>()
        });
        drop(pins);
        self.changed.notify_one();
    }

    /// The tasks that still wait.
    pub(super) fn tasks(&self) -> BTreeSet<TaskId> {
        let mut users = self.users.lock();
        users.retain(|_, it| it.last.elapsed() < PATIENCE || Arc::strong_count(&it.reads) > 1);
        let all = users.values().flat_map(|waiting| waiting.files.keys());
        all.copied().collect()
    }
}

pub(crate) async fn offer_file(
    shares: Arc<PendingShares>,
    who: Principal,
    request: OfferFile,
) -> Result<OfferFileReply, OpError> {
    let (uid, offers) = (Actor::local(who, None).caller().uid, &shares.offers);
    let file = request.file;
    let file = file.ok_or_else(|| OpError::failed("the request must come with the open file"))?;
    let reads = offers.of_user(uid, |waiting| {
        (waiting.files.len() < MAX_WAITING).then(|| Arc::clone(&waiting.reads))
    });
    let reads = reads.ok_or_else(|| {
        OpError::failed("too many of your files belong to unfinished shares; try in five minutes")
    })?;
    let _turn = reads.acquire().await;
    // A file that is too large by itself is refused before it is read.
    if shares.check(u64::MAX, Duration::ZERO).is_err() {
        let length = length_of(Arc::clone(&file)).await.unwrap_or(0);
        shares
            .check(length, Duration::ZERO)
            .map_err(OpError::failed)?;
    }
    let hooks = shares.jobs.cx.node.hooks();
    let offered = hooks.offer_share(file, request.key).await?;
    let Offered {
        address,
        length,
        is_lasting,
        pin,
    } = offered;
    let batch = request.batch.unwrap_or_default();
    let store = hooks.store().ok_or_else(OpError::stopping)?;
    let room = store.space().await.share_bytes();
    let task = address.task();
    let is_copied =
        request.copy || !is_lasting && Box::pin(has_room(&shares, &batch, length)).await;
    let refusal = offers.of_user(uid, |waiting| {
        let refusal = waiting.refusal_of(batch.id);
        let offer = PendingFile {
            batch: batch.id,
            at: Instant::now(),
            copied_bytes: if is_copied { length } else { 0 },
            pin: Some(pin),
            refusal: Arc::clone(&refusal),
        };
        waiting.add(task, offer, room);
        refusal
    });
    offers.changed.notify_one();
    let mut notes = Vec::new();
    let copied = if is_copied {
        Box::pin(copy(&shares, &store, uid, &batch, task, &mut notes)).await
    } else {
        Ok(())
    };
    if request.copy
        && let Err(error) = &copied
    {
        notes.insert(0, refusal.get_or_init(|| error.to_string()).clone());
        let mut tasks = Vec::new();
        offers.of_user(uid, |it| {
            tasks.extend(
                it.files
                    .iter()
                    .filter(|it| it.1.batch == batch.id)
                    .map(|it| *it.0),
            );
        });
        offers.end(uid, tasks.into_iter());
        return Err(OpError::failed(notes.join("; ")));
    }
    Ok(OfferFileReply {
        address,
        length,
        is_lasting: is_lasting || is_copied && copied.is_ok(),
        notes,
    })
}

/// Whether copies of a whole batch fit beside the versions that must stay. A copy that nobody has asked for must not get
/// the share refused.
async fn has_room(shares: &PendingShares, batch: &OfferBatch, length: u64) -> bool {
    let (jobs, bytes) = (&shares.jobs, batch.all_bytes.max(length));
    if check_room(jobs, &[], bytes, &[]).await.is_ok() {
        return true;
    }
    let Some(name) = &batch.name else {
        return false;
    };
    let spare = version_retention::spare(shares, &versions_of(jobs, name)).await;
    let ids: Vec<_> = spare.iter().map(|it| it.share.id).collect();
    check_room(jobs, &[], bytes, &ids).await.is_ok()
}

/// Has the cache copy an offered file, and adds a note for each version that makes room for it.
async fn copy(
    shares: &PendingShares,
    store: &Store,
    uid: u32,
    batch: &OfferBatch,
    task: TaskId,
    notes: &mut Vec<String>,
) -> Result<(), Error> {
    if store.has_whole(task, AllowedContentLocation::OwnCopy) {
        return Ok(());
    }
    let jobs = &shares.jobs;
    let bytes: u64 = shares.offers.of_user(uid, |waiting| {
        let own = waiting.files.iter().filter(|(_, it)| it.batch == batch.id);
        let new = own.filter(|(it, _)| **it == task || !store.is_held(**it));
        new.map(|(_, it)| it.copied_bytes).sum()
    });
    // Nothing is copied or evicted for a share that would not fit even in place of all versions of its name.
    let versions = batch
        .name
        .as_ref()
        .map_or_default(|name| versions_of(jobs, name));
    let ids: Vec<_> = versions.iter().map(|(job, _)| job.id).collect();
    check_fit(shares, bytes, batch, &ids).await?;
    let failed =
        |why: &str| Error::Failed(format!("the cache cannot take a copy of it, because {why}"));
    loop {
        let holds = store.holds().len();
        if store.copy_outside(task).await && store.has_whole(task, AllowedContentLocation::OwnCopy)
        {
            return Ok(());
        }
        if !store.has_whole(task, AllowedContentLocation::MayRefer) {
            // The later files of a share that is too large push out the earlier ones.
            check_fit(shares, batch.bytes, batch, &ids).await?;
            return Err(failed(
                "it has changed or cannot be read; share it when it is complete",
            ));
        }
        let failure = store.held(task).and_then(|it| it.failure);
        if !store.is_part(task) && failure != Some(WriteFailure::NoSpace) {
            return Err(failed(
                "a write has failed; check the disk of the node's data folder",
            ));
        }
        let _turn = shares.publishing.lock().await;
        // Another file of the same folder may have made room meanwhile.
        if store.holds().len() >= holds {
            let note =
                version_retention::make_room(shares, uid, batch.name.as_ref(), bytes).await?;
            notes.push(
                note.ok_or_else(|| failed("downloads or volumes take the room; try again later"))?,
            );
        }
    }
}

/// Checks that `bytes` of a batch would fit in place of these `versions` of its name, the newest first.
async fn check_fit(
    shares: &PendingShares,
    bytes: u64,
    batch: &OfferBatch,
    versions: &[u32],
) -> Result<(), Error> {
    if let Err(refusal) = check_room(&shares.jobs, &[], bytes, versions).await {
        // The advice must be enough for the whole share beside the newest version.
        let older = versions.get(1..).unwrap_or_default();
        check_room(&shares.jobs, &[], bytes.max(batch.bytes), older).await?;
        return Err(refusal);
    }
    Ok(())
}

/// A user's file system may never answer.
async fn length_of(file: Arc<UntrustedFd>) -> Option<u64> {
    let (sender, found) = oneshot::channel();
    run_aside(move || drop(sender.send(file.file().metadata())));
    Some(timeout(STAT_TIMEOUT, found).await.ok()?.ok()?.ok()?.len())
}

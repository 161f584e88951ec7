//! Takes a user's open files, and keeps them until a share names them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dfnode_base::descriptor::{Descriptor, run_aside};
use dfnode_node::hooks::{Keeping, Offered};
use dfnode_node::ops::{OpError, Principal};
use dfnode_node::store::UnsavedHold;
use dfnode_source::share::{Address, Key, Name};
use dfnode_tracker::TaskId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::time::{Instant, timeout};

use super::renewals::Renewals;
use super::versions::{self, Versions};
use crate::actor::Actor;
use crate::error::Error;
use crate::jobs::Jobs;
use crate::jobs::keeping::{check_room, wait_for_release};
use crate::jobs::shares::versions_of;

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
    /// Whether the cache takes a copy.
    pub copy: bool,
    /// The name whose earlier versions may make room for that copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<Name>,
    /// Set by the node.
    #[serde(skip)]
    pub file: Option<Arc<Descriptor>>,
}

/// The reply to [`OfferFile`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct OfferedFile {
    /// Its address.
    pub address: Address,
    /// Its length.
    pub length: u64,
    /// Whether the node would still have it after a restart.
    pub is_lasting: bool,
    /// A sentence for each version that has made room for it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

/// The shares that this host's users are making. A finished one is a job.
pub(crate) struct Shares {
    pub(super) jobs: Arc<Jobs>,
    pub(super) offers: Offers,
    pub(super) renewals: Renewals,
    pub(super) versions: Versions,
    /// A random name for this run of the daemon.
    pub(super) run: String,
    /// Held while a share is written.
    pub(super) publishing: tokio::sync::Mutex<()>,
}

impl Shares {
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
pub(super) struct Offers {
    users: Mutex<BTreeMap<u32, Waiting>>,
    pub(super) changed: Notify,
}

#[derive(Debug)]
struct Waiting {
    last: Instant,
    files: BTreeMap<TaskId, Offer>,
    /// Each running offer has a reference.
    reads: Arc<Semaphore>,
}

#[derive(Debug)]
struct Offer {
    at: Instant,
    /// What it takes of the cache.
    copied_bytes: u64,
    pin: Option<UnsavedHold>,
}

impl Waiting {
    /// Adds a file. Only the newest copies that fit `room` stay safe from eviction, because no share can have more.
    fn add(&mut self, task: TaskId, offer: Offer, room: u64) {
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

impl Offers {
    fn of_user<T>(&self, uid: u32, work: impl FnOnce(&mut Waiting) -> T) -> T {
        let mut users = self.users.lock();
        let waiting = users.entry(uid).or_insert_with(|| Waiting {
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
    shares: Arc<Shares>,
    who: Principal,
    request: OfferFile,
) -> Result<OfferedFile, OpError> {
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
    let offer = Offer {
        at: Instant::now(),
        copied_bytes: if request.copy { length } else { 0 },
        pin: Some(pin),
    };
    let store = hooks.store().ok_or_else(OpError::stopping)?;
    let room = store.space().await.share_bytes();
    let task = address.task();
    offers.of_user(uid, |it| it.add(task, offer, room));
    offers.changed.notify_one();
    let mut notes = Vec::new();
    while request.copy && !store.has_whole(task, Keeping::OwnCopy) {
        let holds = store.holds().len();
        if length <= room
            && store.copy_outside(task).await
            && store.has_whole(task, Keeping::OwnCopy)
        {
            break;
        }
        let _turn = shares.publishing.lock().await;
        // Another file of the same folder may have made room meanwhile.
        if store.holds().len() < holds {
            continue;
        }
        match Box::pin(make_room(&shares, uid, request.name.as_ref(), length)).await {
            Ok(note) => notes.push(note),
            Err(error) => {
                offers.end(uid, [task].into_iter());
                notes.insert(0, error.to_string());
                return Err(OpError::failed(notes.join("; ")));
            }
        }
    }
    Ok(OfferedFile {
        address,
        length,
        is_lasting: is_lasting || request.copy,
        notes,
    })
}

/// Ends the user's oldest spare version of `name` for a copy of `length` bytes, and says so. It ends none if the copy
/// would not fit even then.
async fn make_room(
    shares: &Shares,
    uid: u32,
    name: Option<&Name>,
    length: u64,
) -> Result<String, Error> {
    let jobs = &shares.jobs;
    let versions = name.map(|name| versions_of(jobs, name)).unwrap_or_default();
    let mut spare = versions::spare(shares, &versions).await;
    // The newest version has no successor yet.
    spare.retain(|it| it.share.uid == uid && it.share.id != versions[0].1.id);
    let ids: Vec<_> = spare.iter().map(|it| it.share.id).collect();
    check_room(jobs, &[], length, &ids).await?;
    let Some(old) = spare.first() else {
        let copies = shares
            .offers
            .of_user(uid, |it| it.files.values().map(|it| it.copied_bytes).sum());
        check_room(jobs, &[], copies, &[]).await?;
        return Err(Error::Failed(
            "the cache cannot take a copy of it, because it has changed, files in use take the room, or the disk fails; try again".to_owned(),
        ));
    };
    versions::end(shares, old).await?;
    let note = versions::tell(&old.share, "this host");
    wait_for_release(jobs, old.share.id).await;
    Ok(note)
}

/// A user's file system may never answer.
async fn length_of(file: Arc<Descriptor>) -> Option<u64> {
    let (sender, found) = oneshot::channel();
    run_aside(move || drop(sender.send(file.file().metadata())));
    Some(timeout(STAT_TIMEOUT, found).await.ok()?.ok()?.ok()?.len())
}

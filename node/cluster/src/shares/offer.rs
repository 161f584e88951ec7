//! Takes a user's open files, and keeps them until a share names them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dfnode_base::descriptor::Descriptor;
use dfnode_node::hooks::Offered;
use dfnode_node::ops::{OpError, Principal};
use dfnode_node::store::Pin;
use dfnode_source::share::{Address, Key};
use dfnode_tracker::TaskId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

use crate::actor::Actor;
use crate::jobs::Jobs;

/// A user's files are given up this long after the last of them, unless a share names them.
const PATIENCE: Duration = Duration::from_mins(5);
/// The limit on one user's files that wait for their share, and on those that are read at once.
const MAX_WAITING: usize = 4096;
const MAX_READS: usize = 4;

/// Makes the open file that comes with it available to the cluster. The descriptor proves the user's right to it.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OfferFile {
    /// The secret of its address.
    pub key: Option<Key>,
    /// Whether the cache takes a copy.
    pub copy: bool,
    /// Set by the node.
    #[serde(skip)]
    pub file: Option<Arc<Descriptor>>,
}

/// The reply to [`OfferFile`].
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct OfferedFile {
    /// Its address.
    pub address: Address,
    /// Its length.
    pub length: u64,
    /// Whether the node would still have it after a restart.
    pub is_lasting: bool,
}

/// The shares that this host's users are making. A finished one is a job.
pub(crate) struct Shares {
    pub(super) jobs: Arc<Jobs>,
    pub(super) offers: Offers,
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
            return Err("this host never uploads; run the command on another".to_owned());
        }
        cx.config.borrow().share_limit.check(bytes, ttl)
    }
}

/// The files that wait for their shares, by user.
#[derive(Debug, Default)]
pub(super) struct Offers {
    users: Mutex<BTreeMap<u32, Waiting>>,
    pub(super) added: Notify,
}

#[derive(Debug)]
struct Waiting {
    last: Instant,
    pins: BTreeMap<TaskId, Pin>,
    /// Each running offer has a reference.
    reads: Arc<Semaphore>,
}

impl Offers {
    fn of_user<T>(&self, uid: u32, work: impl FnOnce(&mut Waiting) -> T) -> T {
        let mut users = self.users.lock();
        let waiting = users.entry(uid).or_insert_with(|| Waiting {
            last: Instant::now(),
            pins: BTreeMap::new(),
            reads: Arc::new(Semaphore::new(MAX_READS)),
        });
        waiting.last = Instant::now();
        work(waiting)
    }

    /// Hands over the pins of these tasks.
    pub(super) fn take(&self, uid: u32, tasks: impl Iterator<Item = TaskId>) -> Vec<Pin> {
        self.of_user(uid, |waiting| {
            tasks.filter_map(|it| waiting.pins.remove(&it)).collect()
        })
    }

    /// The tasks that still wait.
    pub(super) fn tasks(&self) -> BTreeSet<TaskId> {
        let mut users = self.users.lock();
        users.retain(|_, it| it.last.elapsed() < PATIENCE || Arc::strong_count(&it.reads) > 1);
        let all = users.values().flat_map(|waiting| waiting.pins.keys());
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
    shares.check(0, Duration::ZERO).map_err(OpError::failed)?;
    let reads = offers.of_user(uid, |waiting| {
        (waiting.pins.len() < MAX_WAITING).then(|| Arc::clone(&waiting.reads))
    });
    let reads = reads.ok_or_else(|| {
        OpError::failed("too many of your files belong to unfinished shares; try in five minutes")
    })?;
    let _turn = reads.acquire().await;
    let hooks = shares.jobs.cx.node.hooks();
    let offered = hooks.offer_share(file, request.key, request.copy).await?;
    let Offered {
        address,
        length,
        is_lasting,
        pin,
    } = offered;
    offers.of_user(uid, |it| it.pins.insert(address.task(), pin));
    offers.added.notify_one();
    Ok(OfferedFile {
        address,
        length,
        is_lasting,
    })
}

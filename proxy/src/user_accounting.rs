//! Counts, for each local user, what came through the node and what went past the cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use dfnode_content::upstream::body;
use dfnode_http::Body;
use dfnode_node::Handle;
use dfnode_node::get::GetProgress;
use dfnode_node::ops::Principal;
use hyper::Response;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;
use tokio_util::io::InspectReader;

use crate::bypass::Bypass;
use crate::origin::Authority;

/// The limit on users. The one that connected longest ago makes room.
const MAX_USERS: usize = 256;
/// The limit on a user's pairs of host and reason. The one with the fewest bytes makes room.
const MAX_ROWS: usize = 64;

/// Asks a node with a proxy what the caller's programs have got through it since it started. Root gets
/// the sum of all users.
#[derive(Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ShowUsage;

/// One user's totals.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Usage {
    /// The bytes of all responses that the node served.
    pub shared: u64,
    /// The bytes that peers sent for them. Requests that wait for the same bytes each count them.
    pub from_peers: u64,
    /// The same for the source.
    pub from_source: u64,
    /// The part of `from_source` that a parent cluster has supplied.
    pub from_parent: u64,
    /// What went past the cluster.
    pub passed: Vec<Passed>,
}

/// The requests or tunnels to one host that went past the cluster for one reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Passed {
    /// The upstream's host and port.
    pub host: String,
    /// The value of `reason` in `dfnode_proxy_bypasses_total`.
    pub reason: String,
    /// The reason in words, if content that could be shared was lost.
    pub why: Option<String>,
    /// How many there were.
    pub count: u64,
    /// The bytes that the upstream sent.
    pub bytes: u64,
}

impl Usage {
    /// What was added after `earlier`.
    #[must_use]
    pub fn since(mut self, earlier: &Self) -> Self {
        self.combine(earlier, u64::saturating_sub);
        self
    }

    fn combine(&mut self, other: &Self, with: fn(u64, u64) -> u64) {
        self.shared = with(self.shared, other.shared);
        self.from_peers = with(self.from_peers, other.from_peers);
        self.from_source = with(self.from_source, other.from_source);
        self.from_parent = with(self.from_parent, other.from_parent);
        for theirs in &other.passed {
            let (mut rows, key) = (
                self.passed.iter_mut(),
                (&theirs.host, &theirs.reason, &theirs.why),
            );
            match rows.find(|row| (&row.host, &row.reason, &row.why) == key) {
                Some(row) => {
                    row.count = with(row.count, theirs.count);
                    row.bytes = with(row.bytes, theirs.bytes);
                }
                None => self.passed.push(Passed {
                    count: with(0, theirs.count),
                    bytes: with(0, theirs.bytes),
                    ..theirs.clone()
                }),
            }
        }
        self.passed.retain(|row| row.count > 0 || row.bytes > 0);
    }
}

/// Where the bytes of one download come from. A response that the node serves has this among its extensions.
#[derive(Debug, Default)]
pub(crate) struct ByteOrigins {
    from_peers: AtomicU64,
    from_source: AtomicU64,
    from_parent: AtomicU64,
    /// All that the node has read from the source, even past the cluster.
    read: AtomicU64,
    /// What the upstream sent during failover.
    direct: AtomicU64,
    /// Whether the bytes go past the cluster for now, because the cache has no room.
    lacks_space: AtomicBool,
}

impl ByteOrigins {
    pub(crate) fn note(&self, progress: &GetProgress, from_parent: u64) {
        self.from_parent
            .fetch_max(from_parent.min(progress.from_source), Relaxed);
        self.from_peers.fetch_max(progress.from_peers, Relaxed);
        let before = self.read.fetch_max(progress.from_source, Relaxed);
        self.from_source
            .fetch_add(progress.from_source.saturating_sub(before), Relaxed);
    }

    /// Says whether the node's next bytes go past the cluster. Call it before [`Self::note`].
    pub(crate) fn note_room(&self, progress: &GetProgress, lacks_space: bool) {
        if lacks_space && self.read.fetch_max(progress.from_source, Relaxed) < progress.from_source
        {
            self.set_lacks_space(true);
        } else if !lacks_space || self.from_peers.load(Relaxed) < progress.from_peers {
            self.set_lacks_space(false);
        }
    }

    pub(crate) fn note_direct(&self, bytes: u64) {
        if !self.lacks_space.load(Relaxed) {
            self.direct.fetch_add(bytes, Relaxed);
        }
    }

    pub(crate) fn set_lacks_space(&self, lacks_space: bool) {
        self.lacks_space.store(lacks_space, Relaxed);
    }
}

#[derive(Debug, Default)]
struct BypassCounters {
    count: AtomicU64,
    bytes: AtomicU64,
}

#[derive(Debug, Default)]
struct Totals {
    shared: AtomicU64,
    from_peers: AtomicU64,
    from_source: AtomicU64,
    from_parent: AtomicU64,
    passed: Mutex<BTreeMap<(Authority, Bypass), Arc<BypassCounters>>>,
}

/// The totals of one client's user. The default belongs to nobody.
#[derive(Debug, Clone, Default)]
pub(crate) struct Account(Arc<Totals>);

/// The accounts of one listener, each with the time of its last use.
#[derive(Debug, Default)]
pub(crate) struct Accounts(Mutex<BTreeMap<u32, (Instant, Account)>>);

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

impl Accounts {
    pub(crate) fn of(&self, uid: Option<u32>) -> Account {
        let Some(uid) = uid else {
            return Account::default();
        };
        let mut all = lock(&self.0);
        let account = all.remove(&uid).map_or_default(|(_, account)| account);
        if all.len() >= MAX_USERS
            && let Some((&oldest, _)) = all.iter().min_by_key(|(_, (used, _))| *used)
        {
            all.remove(&oldest);
        }
        all.insert(uid, (Instant::now(), account.clone()));
        account
    }

    /// Root gets the sum of all users, because its programs change their user, as apt does.
    fn usage(&self, uid: u32) -> Usage {
        let (all, mut sum) = (lock(&self.0), Usage::default());
        for (_, (_, account)) in all.iter().filter(|(user, _)| uid == 0 || **user == uid) {
            sum.combine(&account.usage(), u64::saturating_add);
        }
        sum
    }
}

impl Account {
    /// Counts the body of a response from `host` while it is sent.
    pub(crate) fn count(&self, host: &Authority, mut answer: Response<Body>) -> Response<Body> {
        if let Some(origins) = answer.extensions_mut().remove::<Arc<ByteOrigins>>() {
            let (account, mut tally) = (self.clone(), self.tally(Arc::clone(&origins)));
            let (host, mut passed) = (host.clone(), None);
            return answer.map(|content| {
                body::counting(content, move |bytes| {
                    if origins.lacks_space.load(Relaxed) {
                        let row = passed.get_or_insert_with(|| account.row(&host, Bypass::NoSpace));
                        row.bytes.fetch_add(bytes, Relaxed);
                    } else {
                        account.0.shared.fetch_add(bytes, Relaxed);
                    }
                    tally();
                })
            });
        }
        let Some(row) = answer.extensions().get().map(|why| self.row(host, *why)) else {
            return answer;
        };
        answer.map(|content| {
            body::counting(content, move |bytes| {
                row.bytes.fetch_add(bytes, Relaxed);
            })
        })
    }

    /// Returns a function that adds what is new in `origins`.
    pub(crate) fn tally(&self, origins: Arc<ByteOrigins>) -> impl FnMut() + Send + use<> {
        let (totals, mut peers, mut source, mut parent) = (Arc::clone(&self.0), 0, 0, 0);
        move || {
            let now = origins.from_peers.load(Relaxed);
            let before = std::mem::replace(&mut peers, now);
            totals.from_peers.fetch_add(now - before, Relaxed);
            let now = origins.from_source.load(Relaxed) + origins.direct.load(Relaxed);
            let before = std::mem::replace(&mut source, now);
            totals.from_source.fetch_add(now - before, Relaxed);
            let now = origins.from_parent.load(Relaxed);
            let before = std::mem::replace(&mut parent, now);
            totals.from_parent.fetch_add(now - before, Relaxed);
        }
    }

    /// Counts what `host` sends through a tunnel.
    pub(crate) fn count_tunnel<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        host: &Authority,
        why: Bypass,
        there: S,
    ) -> impl AsyncRead + AsyncWrite + Unpin + use<S> {
        let row = self.row(host, why);
        InspectReader::new(there, move |bytes| {
            row.bytes.fetch_add(bytes.len() as u64, Relaxed);
        })
    }

    /// Counts a connection that has brought nothing.
    pub(crate) fn count_loss(&self, host: &Authority, why: Bypass) {
        self.row(host, why);
    }

    /// Gives the tunnels to `host` their real reason.
    pub(crate) fn correct(&self, host: &Authority, assumed: Bypass, real: Bypass) {
        let mut rows = lock(&self.0.passed);
        // Open tunnels go on counting in their row, so two rows cannot be joined.
        if !rows.contains_key(&(host.clone(), real))
            && let Some(row) = rows.remove(&(host.clone(), assumed))
        {
            rows.insert((host.clone(), real), row);
        }
    }

    fn row(&self, host: &Authority, why: Bypass) -> Arc<BypassCounters> {
        let (mut rows, key) = (lock(&self.0.passed), (host.clone(), why));
        if rows.len() >= MAX_ROWS && !rows.contains_key(&key) {
            let least = rows.iter().min_by_key(|(_, row)| row.bytes.load(Relaxed));
            if let Some(least) = least.map(|(key, _)| key.clone()) {
                rows.remove(&least);
            }
        }
        let row = rows.entry(key).or_default();
        row.count.fetch_add(1, Relaxed);
        Arc::clone(row)
    }

    fn usage(&self) -> Usage {
        let rows = lock(&self.0.passed);
        let passed = rows.iter().map(|((host, bypass), row)| {
            let (reason, why) = (bypass.words().0, bypass.advice());
            Passed {
                host: host.to_string(),
                reason: reason.to_owned(),
                why: why.map(str::to_owned),
                count: row.count.load(Relaxed),
                bytes: row.bytes.load(Relaxed),
            }
        });
        Usage {
            shared: self.0.shared.load(Relaxed),
            from_peers: self.0.from_peers.load(Relaxed),
            from_source: self.0.from_source.load(Relaxed),
            from_parent: self.0.from_parent.load(Relaxed),
            passed: passed.collect(),
        }
    }
}

/// Makes the node of `shared` tell each user its own totals of that listener.
pub(crate) fn answer_for(node: &Handle, accounts: Arc<Accounts>) {
    node.offer(move |who, ShowUsage| {
        let uid = if let Principal::Owner(caller) | Principal::User(caller) = who {
            caller.uid
        } else {
            rustix::process::geteuid().as_raw()
        };
        std::future::ready(Ok(accounts.usage(uid)))
    });
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;

    fn host(number: usize) -> Authority {
        Authority::parse(&format!("h{number}"), Some(443)).unwrap()
    }

    async fn relay(account: &Account, number: usize, text: &'static str) {
        let mut answer = Response::new(body::full(text));
        answer.extensions_mut().insert(Bypass::Range);
        let counted = account.count(&host(number), answer);
        counted.into_body().collect().await.unwrap();
    }

    #[tokio::test]
    async fn users_see_only_their_own_bounded_rows() {
        let accounts = Accounts::default();
        let account = accounts.of(Some(1));
        relay(&account, 0, "large").await;
        for number in 1..=MAX_ROWS {
            relay(&account, number, "s").await;
        }
        let before = accounts.usage(1);
        assert_eq!((before.passed.len(), before.passed[0].bytes), (MAX_ROWS, 5));
        assert_eq!(accounts.usage(2), Usage::default());
        assert_eq!(accounts.usage(0), before);
        relay(&account, 0, "new").await;
        let added = account.usage().since(&before).passed;
        assert_eq!((added.len(), added[0].count, added[0].bytes), (1, 1, 3));
    }

    #[tokio::test]
    async fn a_new_user_replaces_the_oldest() {
        let (accounts, last) = (Accounts::default(), u32::try_from(MAX_USERS).unwrap() + 1);
        for uid in 1..=last {
            relay(&accounts.of(Some(uid)), 0, "s").await;
        }
        let rows = [1, 2, last].map(|uid| accounts.usage(uid).passed.len());
        assert_eq!(rows, [0, 1, 1]);
    }
}

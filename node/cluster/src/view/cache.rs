//! Keeps costly lists and the cluster's replies for a few seconds, and bounds the questions that run at once.
//!
//! Replies to HTTP clients are kept for 2 s, above 250 hosts for 5 s, and above 2,500 for 10 s.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use dfnode_gossip::PeerId;
use dfnode_view::replies::Asked;
use dfnode_view::{Question, Summary};
use parking_lot::Mutex;
use tokio::sync::{OnceCell, Semaphore};
use tokio::time::{Instant, sleep};

use crate::context::Context;

/// A list with this many entries is costly to make, and so is kept for [`LARGE_LIST_AGE`].
const LARGE_LIST: usize = 1000;
const LARGE_LIST_AGE: Duration = Duration::from_secs(10);
/// It is kept at least this many times as long as it took to make.
const AGE_PER_COST: u32 = 50;
/// The limit on the replies that are kept.
const MAX_KEPT: usize = 16;
/// The limit on the questions that run at once, for clients without a token and for all others.
const MAX_ASKING: usize = 4;

/// What the cluster has said.
#[derive(Debug, Clone)]
pub(crate) struct ClusterReply {
    pub(crate) asked: Asked,
    pub(crate) summary: Summary,
}

/// What decides whether two askers can share a reply.
#[derive(Clone, PartialEq)]
pub(super) struct Key {
    pub(super) question: Question,
    /// The only hosts that it goes to.
    pub(super) only: Option<Vec<PeerId>>,
    pub(super) has_role: bool,
}

type Reply = Arc<OnceCell<ClusterReply>>;

/// The questions of the last seconds.
pub(super) struct RecentQueries {
    replies: Mutex<VecDeque<(Key, Instant, Reply)>>,
    pub(super) anonymous: Arc<Semaphore>,
    /// For the questions without a token that go to this host alone.
    pub(super) anonymous_here: Semaphore,
    pub(super) others: Semaphore,
}

impl Default for RecentQueries {
    fn default() -> Self {
        Self {
            replies: Mutex::default(),
            anonymous: Arc::new(Semaphore::new(MAX_ASKING)),
            anonymous_here: Semaphore::new(1),
            others: Semaphore::new(MAX_ASKING),
        }
    }
}

impl RecentQueries {
    pub(super) fn reply(&self, key: &Key, max_age: Duration) -> Reply {
        let mut replies = self.replies.lock();
        replies.retain(|(_, asked, _)| asked.elapsed() < max_age);
        if let Some((.., reply)) = replies.iter().find(|(known, ..)| known == key) {
            return Arc::clone(reply);
        }
        let reply = Reply::default();
        replies.truncate(MAX_KEPT - 1);
        replies.push_front((key.clone(), Instant::now(), Arc::clone(&reply)));
        reply
    }
}

/// A list, and the node's count of removals when it was made.
type CachedList<T> = (Arc<T>, u64);

/// A list that is made when somebody asks.
#[derive(Default)]
pub(super) struct LazyList<T>(Arc<tokio::sync::Mutex<Option<CachedList<T>>>>);

impl<T: Default + Send + Sync + 'static> LazyList<T> {
    /// `make` returns the list and its length. It runs on if the asker gives up, so that the next one finds the list.
    pub(super) async fn get(
        &self,
        cx: &Context,
        make: impl Future<Output = (T, usize)> + Send + 'static,
    ) -> Arc<T> {
        let removals = cx.node.hooks().removal_count();
        let mut kept = Arc::clone(&self.0).lock_owned().await;
        if let Some((list, _)) = kept.as_ref().filter(|(_, known)| *known >= removals) {
            return Arc::clone(list);
        }
        let (reply, replied) = tokio::sync::oneshot::channel();
        let slot = Arc::clone(&self.0);
        cx.spawn(async move {
            let began = Instant::now();
            let (list, length) = make.await;
            let list = Arc::new(list);
            *kept = (length >= LARGE_LIST).then(|| (Arc::clone(&list), removals));
            drop((kept, reply.send(list)));
            if length >= LARGE_LIST {
                sleep(LARGE_LIST_AGE.max(began.elapsed() * AGE_PER_COST)).await;
                slot.lock().await.take_if(|(_, known)| *known == removals);
            }
        });
        replied.await.unwrap_or_default()
    }
}

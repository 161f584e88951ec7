//! What a writer and reader of notes keeps in memory.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use dfnode_node::Handle;
use dfnode_node::hooks::{Incident, Incidents};
use dfnode_node::notes::Note;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::topic::Topic;
use super::tree::{MAX_TREE_BYTES, Tree};
use crate::upstream::{KeyedLocks, Recent};

/// How long a hub may take before the notes answer. The clients of hubs give up after 10 s.
const PATIENCE: Duration = Duration::from_secs(5);
/// The same for a source that has lately missed that time.
const SHORT_PATIENCE: Duration = Duration::from_secs(1);
/// How long a source's answers about rights and full names are remembered, and also its last failure.
const LATELY: Duration = Duration::from_mins(1);
/// How often an unchanged note is written again.
const RENEWAL: Duration = Duration::from_mins(10);
/// The limit on responses that wait to be noted. Further ones are not.
const MAX_WAITING: usize = 8192;
/// How many listings are kept in parsed form.
const MAX_TREES: usize = 4;

/// A hash of names that a caller chose, and that may be long or secret.
pub(super) type Key = [u8; 32];

pub(super) fn key_of(names: impl Debug) -> Key {
    blake3::hash(format!("{names:?}").as_bytes()).into()
}

/// Reads and writes the notes for a daemon's own callers, or for one listener of its proxy.
pub struct Notes {
    pub(super) node: Handle,
    /// Whether each revision gives its files to anybody.
    pub(super) public: Recent<Key, bool>,
    pub(super) turns: KeyedLocks<Key>,
    /// What each note was last written for.
    pub(super) written: Recent<Key, Key>,
    /// The full name that a hub has given to each caller for a name without an owner.
    pub(super) full_names: Recent<Key, Option<String>>,
    /// The repositories at which a caller has used up its retries.
    pub(super) down: Recent<Key>,
    slow: Recent<Key>,
    /// The last listings, by the text of their first note.
    trees: Mutex<VecDeque<(String, Arc<Tree>)>>,
    waiting: Arc<Semaphore>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl Notes {
    /// Notes are written in `tasks`, until `stop`.
    pub fn new(node: Handle, tasks: TaskTracker, stop: CancellationToken) -> Arc<Self> {
        Arc::new(Self {
            node,
            public: Recent::new(LATELY),
            turns: KeyedLocks::default(),
            written: Recent::new(RENEWAL),
            full_names: Recent::new(LATELY),
            down: Recent::new(LATELY),
            slow: Recent::new(LATELY),
            trees: Mutex::default(),
            waiting: Arc::new(Semaphore::new(MAX_WAITING)),
            tasks,
            stop,
        })
    }

    /// Notes something without making the caller wait.
    pub fn spawn(&self, work: BoxFuture<'static, ()>) {
        let Ok(permit) = Arc::clone(&self.waiting).try_acquire_owned() else {
            return;
        };
        let work = self.stop.clone().run_until_cancelled_owned(work);
        self.tasks.spawn(async move { drop((work.await, permit)) });
    }

    /// Waits for the answer of `server`.
    ///
    /// # Errors
    /// With what `recalling` finds instead, if the server is slow or `is_down`.
    pub async fn ask_or_recall<T, N>(
        &self,
        server: &str,
        asking: impl Future<Output = T>,
        is_down: impl FnOnce(&T) -> bool,
        recalling: impl Future<Output = Option<N>>,
    ) -> Result<T, N> {
        let (mut asking, key) = (pin!(asking), key_of(server));
        let was_slow = self.slow.has(&key);
        let patience = if was_slow { SHORT_PATIENCE } else { PATIENCE };
        let answered = timeout(patience, &mut asking).await.ok();
        // Missing the short timeout does not renew the entry, so a slow server eventually gets the usual timeout again.
        if answered.is_none() && !was_slow {
            self.slow.insert(key, ());
        }
        let is_down = answered.as_ref().is_none_or(is_down);
        if let Ok(url) = server.parse() {
            let (incidents, server) = (self.node.hooks().incidents(), Incidents::server_of(&url));
            match &answered {
                None => incidents.add(Incident::Down, &server, "it does not answer in time"),
                Some(_) if is_down => incidents.add(Incident::Down, &server, ""),
                Some(_) => incidents.end(Incident::Down, &server),
            }
        }
        if is_down && let Some(noted) = recalling.await {
            return Err(noted);
        }
        match answered {
            Some(answer) => Ok(answer),
            None => Ok(asking.await),
        }
    }

    /// The listing that begins with the note `first`.
    pub(super) async fn tree(&self, topic: &Topic, first: &Note) -> Option<Arc<Tree>> {
        let _turn = self.turns.enter(key_of(&first.text)).await;
        if let Some((_, tree)) = self.trees.lock().iter().find(|it| it.0 == first.text) {
            return Some(Arc::clone(tree));
        }
        let text = topic.whole(first, 2 * MAX_TREE_BYTES).await?;
        let tree = Arc::new(Tree::parse(&text)?);
        let mut trees = self.trees.lock();
        trees.push_front((first.text.clone(), Arc::clone(&tree)));
        trees.truncate(MAX_TREES);
        Some(tree)
    }
}

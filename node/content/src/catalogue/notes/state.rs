//! What a writer and reader of notes keeps in memory.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use dfnode_http::{Lapse, Wait};
use dfnode_node::Handle;
use dfnode_node::get::Fetch;
use dfnode_node::hooks::{Incident, Incidents};
use dfnode_node::notes::Note;
use dfnode_source::hubs::{Class, Lack, Place};
use dfnode_tracker::Extent;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::select;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::topic::{Key, RENEWAL, Topic, key_of};
use super::tree::{MAX_TREE_BYTES, Tree};
use crate::upstream::{KeyedLocks, Recent};

/// How long a hub that is alive gets before notes answer a caller who has no timeout.
pub(super) const LIVE_HUB_TIMEOUT: Duration = Duration::from_mins(1);
/// The clients of hubs give up on a file after this time.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a source's answers about rights and full names are remembered, and also its last failure.
const LATELY: Duration = Duration::from_mins(1);
/// The limit on responses that wait to be noted. Further ones are not.
const MAX_WAITING: usize = 8192;
/// How long the notes of the last downloads may hold up a stop.
const TIME_AFTER_STOP: Duration = Duration::from_millis(1500);
/// How many listings are kept in parsed form.
const MAX_TREES: usize = 4;

/// Reads and writes the notes for a daemon's own callers, or for one listener of its proxy.
pub struct Notes {
    pub(super) node: Handle,
    /// Up to which class each revision gives its files to anybody. `None` if it has not given one.
    pub(super) public: Recent<Key, Option<Class>>,
    pub(super) turns: KeyedLocks<Key>,
    /// What each note was last written for.
    pub(super) written: Recent<Key, Key>,
    /// The full name that a hub has given to each caller for a name without an owner.
    pub(super) full_names: Recent<Key, Option<String>>,
    /// The repositories at which a caller has used up its retries.
    pub(super) down: Recent<Key>,
    /// The tokens whose acceptance this host has lately noted.
    pub(super) renewed: Recent<Key>,
    /// The last listings, by the text of their first note.
    trees: Mutex<VecDeque<(String, Arc<Tree>)>>,
    waiting: Arc<Semaphore>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl Notes {
    /// Notes are written in `tasks`, until shortly after `stop`.
    pub fn new(node: Handle, tasks: TaskTracker, stop: CancellationToken) -> Arc<Self> {
        Arc::new(Self {
            node,
            public: Recent::new(LATELY),
            turns: KeyedLocks::default(),
            written: Recent::new(RENEWAL),
            full_names: Recent::new(LATELY),
            down: Recent::new(LATELY),
            renewed: Recent::new(LATELY),
            trees: Mutex::default(),
            waiting: Arc::new(Semaphore::new(MAX_WAITING)),
            tasks,
            stop,
        })
    }

    /// Notes something without making the caller wait.
    pub fn spawn(&self, mut work: BoxFuture<'static, ()>) {
        let Ok(permit) = Arc::clone(&self.waiting).try_acquire_owned() else {
            return;
        };
        let stop = self.stop.clone();
        self.tasks.spawn(async move {
            if stop.run_until_cancelled(&mut work).await.is_none() {
                let _ = timeout(TIME_AFTER_STOP, work).await;
            }
            drop(permit);
        });
    }

    /// How long a hub gets when one of its own clients waits.
    pub fn wait_of_clients() -> Wait {
        Wait::PATIENT.before(CLIENT_TIMEOUT)
    }

    /// The same for a description or a listing, on which those clients have no timeout.
    pub fn wait_for_listings() -> Wait {
        Wait {
            limit: LIVE_HUB_TIMEOUT,
            ..Self::wait_of_clients()
        }
    }

    /// Waits for the answer of `server`.
    ///
    /// # Errors
    /// With what `recall` finds instead, if the answer `is_down` or `lapsing` ends first.
    pub async fn ask_or_recall<T, N, R: Future<Output = Option<N>>>(
        &self,
        server: &str,
        asking: impl Future<Output = T>,
        lapsing: impl Future<Output = Lapse>,
        is_down: impl FnOnce(&T) -> bool,
        recall: impl FnOnce(Option<Lapse>) -> R,
    ) -> Result<T, N> {
        let mut asking = pin!(asking);
        let answered = select! {
            biased;
            answer = &mut asking => Ok(answer),
            lapse = Box::pin(lapsing) => Err(lapse),
        };
        let lapse = answered.as_ref().err().copied();
        if answered.as_ref().ok().is_none_or(is_down) {
            let noted = recall(lapse).await;
            if (noted.is_some() || lapse != Some(Lapse::Late))
                && let Ok(url) = server.parse()
            {
                let (server, cause) = (Incidents::server_of(&url), lapse.map_or("", Lapse::cause));
                self.node
                    .hooks()
                    .incidents()
                    .add(Incident::Down, &server, cause);
            }
            if let Some(noted) = noted {
                return Err(noted);
            }
        }
        match answered {
            Ok(answer) => Ok(answer),
            Err(_) => Ok(asking.await),
        }
    }

    /// Whether `caller` must assume that the repository is gated, so that no file of it stands for another.
    pub(super) async fn may_be_gated(&self, caller: &Fetch, place: &Place, lack: Lack) -> bool {
        let read = caller.for_source(Extent::Probe, Vec::new());
        let source = self.node.sources().source();
        source.may_be_gated(&read, place, lack).await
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

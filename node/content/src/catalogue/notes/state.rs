//! What a writer and reader of notes keeps in memory.

use std::collections::{BTreeSet, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use dfnode_http::{FallbackTimeout, StopWaitingReason};
use dfnode_node::Handle;
use dfnode_node::get::Fetch;
use dfnode_node::internal_api::{Incident, Incidents};
use dfnode_node::notes::Note;
use dfnode_source::hubs::{FileLookupOptions, Grant, GrantScope, HubPath};
use dfnode_tracker::{Extent, SourceFailure};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::select;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::folder_listing::{MAX_TREE_BYTES, Tree};
use super::note_topic::{Key, RENEWAL, Topic, key_of};
use super::refusal_id::RefusalIdGenerator;
use crate::upstream::{ExpiringMap, KeyedLocks};

/// How long a hub that is alive gets before notes answer a caller who has no timeout.
pub(super) const LIVE_HUB_TIMEOUT: Duration = Duration::from_mins(1);
/// The clients of hubs give up on a file after this time.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a source's answers about rights and full names are remembered, and also its last failure.
const LATELY: Duration = Duration::from_mins(1);
/// The limit on responses that wait to be noted. Further ones are not.
const MAX_WAITING: usize = 8192;
/// The limit on all tasks. It is higher, so that waiting responses keep no refusal from the keepers.
const MAX_TASKS: usize = 4 * MAX_WAITING;
/// How long the notes of the last downloads may hold up a stop.
const TIME_AFTER_STOP: Duration = Duration::from_millis(1500);
/// How many listings are kept in parsed form.
const MAX_TREES: usize = 4;
/// How many files a hub is asked for at once, if no caller waits for them.
pub(super) const PARALLEL_QUESTIONS: usize = 16;
/// The limit on the tokens that are followed through pins, and for how long.
const MAX_TALLIES: usize = 32;
const TALLY_TIME: Duration = Duration::from_hours(24);

tokio::task_local! {
    /// Set during a request whose sender notes a denial of a caller without a login itself.
    pub(super) static NOTES_DENIALS: ();
}

/// What a hub has lately done with a revision's files for a caller without a login.
#[derive(Clone, Copy)]
pub(super) enum AnonymousAccess {
    /// It has refused one, or failed. It is not asked for further ones.
    Withheld,
    /// It has given one, which says nothing about the others.
    ByFile,
    /// It has given one that was asked for at this time, and calls the repository ungated.
    All(Instant),
}

/// The way of one token through the files of a pin.
pub(super) struct TokenGrantProgress {
    /// The time of the oldest grant.
    pub(super) since: Instant,
    /// The same in Unix milliseconds, which also pass while the host is suspended.
    pub(super) since_unix_ms: u64,
    /// The positions of the files that it has not been given.
    pub(super) lacking: BTreeSet<usize>,
}

/// Reads and writes the notes for a daemon's own callers, or for one listener of its proxy.
pub struct Notes {
    pub(super) node: Handle,
    pub(super) public: ExpiringMap<Key, AnonymousAccess>,
    pub(super) turns: KeyedLocks<Key>,
    /// What each note was last written for.
    pub(super) written: ExpiringMap<Key, Key>,
    /// The last refusal that this host has found for each repository. It has ended the notes that were written before.
    pub(super) closures: ExpiringMap<Key, Key>,
    /// The full name that a hub has given to each caller for a name without an owner.
    pub(super) full_names: ExpiringMap<Key, Option<String>>,
    /// The repositories at which a caller has used up its retries.
    pub(super) down: ExpiringMap<Key>,
    /// The tokens to which a hub has lately not called a repository ungated.
    pub(super) gated: ExpiringMap<Key>,
    /// The tokens whose refusal was noted without a search for their acceptance.
    pub(super) refused: ExpiringMap<Key>,
    pub(super) refusal_ids: RefusalIdGenerator,
    pub(super) tallies: Mutex<ExpiringMap<Key, Arc<Mutex<TokenGrantProgress>>>>,
    /// Limits the questions that renew kept access.
    pub(super) renewals: Arc<Semaphore>,
    /// The keys of the [coalesced](Self::spawn_coalesced) work that has not begun.
    queued: Mutex<BTreeSet<Key>>,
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
            public: ExpiringMap::new(LATELY),
            turns: KeyedLocks::default(),
            written: ExpiringMap::new(RENEWAL),
            closures: ExpiringMap::new(RENEWAL),
            full_names: ExpiringMap::new(LATELY),
            down: ExpiringMap::new(LATELY),
            refused: ExpiringMap::new(RENEWAL),
            refusal_ids: RefusalIdGenerator::new(),
            gated: ExpiringMap::new(LATELY),
            tallies: Mutex::new(ExpiringMap::with_limit(TALLY_TIME, MAX_TALLIES)),
            renewals: Arc::new(Semaphore::new(PARALLEL_QUESTIONS)),
            queued: Mutex::default(),
            trees: Mutex::default(),
            waiting: Arc::new(Semaphore::new(MAX_WAITING)),
            tasks,
            stop,
        })
    }

    /// Notes something without making the caller wait.
    pub fn spawn(&self, work: BoxFuture<'static, ()>) {
        if let Ok(permit) = Arc::clone(&self.waiting).try_acquire_owned() {
            self.run(Box::pin(work.map(|()| drop(permit))));
        }
    }

    /// Like [`Self::spawn`], for work that does all that is due under its `key`. One such task runs, and one waits.
    pub(super) fn spawn_coalesced(self: &Arc<Self>, key: Key, work: BoxFuture<'static, ()>) {
        let mut queued = self.queued.lock();
        if self.tasks.len() >= MAX_TASKS || !queued.insert(key) {
            return;
        }
        let own = Arc::clone(self);
        self.run(Box::pin(async move {
            let _turn = own.turns.enter(key_of(("coalesced", key))).await;
            own.queued.lock().remove(&key);
            work.await;
        }));
    }

    /// Writes short texts, and sends them to the keepers in the background.
    pub(super) async fn write_soon(self: &Arc<Self>, topic: &Topic, texts: Vec<(String, String)>) {
        let names: Vec<_> = texts.iter().map(|it| it.0.clone()).collect();
        topic.write_unsent(texts).await;
        let (key, topic) = (key_of((topic.url.as_str(), &names)), topic.clone());
        self.spawn_coalesced(key, Box::pin(async move { topic.send(&names).await }));
    }

    fn run(&self, mut work: BoxFuture<'static, ()>) {
        let stop = self.stop.clone();
        self.tasks.spawn(async move {
            if stop.run_until_cancelled(&mut work).await.is_none() {
                let _ = timeout(TIME_AFTER_STOP, work).await;
            }
        });
    }

    /// How long a hub gets when one of its own clients waits.
    pub fn wait_of_clients() -> FallbackTimeout {
        FallbackTimeout::PATIENT.before(CLIENT_TIMEOUT)
    }

    /// The same for a description or a listing, on which those clients have no timeout.
    pub fn wait_for_listings() -> FallbackTimeout {
        FallbackTimeout {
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
        lapsing: impl Future<Output = StopWaitingReason>,
        is_down: impl FnOnce(&T) -> bool,
        recall: impl FnOnce(Option<StopWaitingReason>) -> R,
    ) -> Result<T, N> {
        let mut asking = pin!(asking);
        let answered = select! {
            biased;
            answer = &mut asking => Ok(answer),
            outage_reason = Box::pin(lapsing) => Err(outage_reason),
        };
        let outage_reason = answered.as_ref().err().copied();
        if answered.as_ref().ok().is_none_or(is_down) {
            let noted = recall(outage_reason).await;
            if (noted.is_some() || outage_reason != Some(StopWaitingReason::Late))
                && let Ok(url) = server.parse()
            {
                let (server, cause) = (
                    Incidents::server_of(&url),
                    outage_reason.map_or("", StopWaitingReason::cause),
                );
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

    /// Asks a hub for the `file` itself, with the login of `caller`.
    #[dfnode_base::compiled_once]
    pub(super) async fn ask_hub(
        &self,
        caller: &Fetch,
        file: &HubPath,
        wants_details: bool,
    ) -> Result<Grant, SourceFailure> {
        let mut request = caller.clone();
        request.url = file.url().map_err(|what| SourceFailure::Final { what })?;
        let read = request.for_source(Extent::Probe, Vec::new());
        let max_age = if wants_details {
            Duration::ZERO
        } else {
            LATELY
        };
        let question = FileLookupOptions {
            max_age,
            wants_details,
        };
        let source = self.node.sources().source();
        let asking = source.authorize(&read, file, question, GrantScope::Never);
        NOTES_DENIALS.scope((), asking).await
    }

    /// Whether the hub tells `caller` now that the repository of `place` has no gate.
    #[dfnode_base::compiled_once]
    pub async fn is_ungated(&self, caller: &Fetch, place: &HubPath) -> bool {
        let read = caller.for_source(Extent::Probe, Vec::new());
        self.node.sources().source().is_ungated(&read, place).await
    }

    /// Whether the hub's latest answer to `caller` is a denial, for any file in the repository of `place`.
    pub(super) fn has_refused_files(&self, caller: &Fetch, place: &HubPath) -> bool {
        let read = caller.for_source(Extent::Probe, Vec::new());
        self.node.sources().source().has_refused_files(&read, place)
    }

    /// Whether the hub has denied `caller` anything in the repository of `place` since that `time`.
    pub(super) fn has_denied_since(&self, caller: &Fetch, place: &HubPath, time: Instant) -> bool {
        let read = caller.for_source(Extent::Probe, Vec::new());
        self.node
            .sources()
            .source()
            .has_denied_since(&read, place, time)
    }

    /// Whether the `failure` of a request from the time `asked` is a denial. A hub also denies with a 404.
    pub(super) fn is_denial(
        &self,
        caller: &Fetch,
        place: &HubPath,
        failure: &SourceFailure,
        asked: Instant,
    ) -> bool {
        dfnode_api::access::is_denial(failure) && self.has_denied_since(caller, place, asked)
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

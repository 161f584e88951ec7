//! Decides whether a removal that gossip announces still applies. A removal spares what was asked for after it.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use dfnode_api::get::TaskView;
use dfnode_base::ambient::unix_millis;
use dfnode_http::ExpiringMap;
use dfnode_tracker::TaskId;

/// How long after a removal its announcement is expected. A host announces only a few files in a second.
const ECHO_TIME: Duration = Duration::from_mins(10);
/// An announcement that is younger than this is obeyed without a comparison of times, which are not that exact.
const PROMPT_MS: u64 = 2000;

/// The removals and the downloads that this node has lately been asked for.
pub(crate) struct RemovalHistory {
    /// The keys for hashes of URLs, one for each accepted cluster key.
    pub(crate) url_keys: Vec<[u8; 32]>,
    /// The [names](Self::names_of) of what was removed.
    pub(crate) obeyed: ExpiringMap<String>,
    /// When the last caller of each task left. An upload does not count.
    asked: ExpiringMap<TaskId, u64>,
    started_ms: u64,
    /// How many tasks commands have removed, so that lists of the cache can tell that they are outdated.
    pub(crate) count: AtomicU64,
}

impl RemovalHistory {
    pub(crate) fn new(url_keys: Vec<[u8; 32]>) -> Self {
        Self {
            url_keys,
            obeyed: ExpiringMap::new(ECHO_TIME),
            asked: ExpiringMap::new(Duration::MAX),
            started_ms: unix_millis(),
            count: AtomicU64::new(0),
        }
    }

    pub(crate) fn note_caller(&self, task: TaskId) {
        self.asked.insert(task, unix_millis());
    }

    /// Whether a task has had a caller since this time, and since the node started.
    pub(crate) fn was_asked_for(&self, task: TaskId, since_ms: u64) -> bool {
        self.asked.get(&task).is_some_and(|asked| asked > since_ms)
    }

    /// The names by which a removal can mean a task: its id, and the hashes of its URL.
    pub(crate) fn names_of(&self, task: &TaskView) -> impl Iterator<Item = String> {
        let hashes = self.url_keys.iter().map(|key| hash(key, &task.url));
        hashes.chain([task.task.to_string()])
    }

    /// Whether a task stays although its removal was announced at the time `announced_ms`.
    ///
    /// The announcement follows the request to each member. So only a node that has missed that request needs clocks.
    pub(crate) fn spares(&self, task: &TaskView, announced_ms: u64) -> bool {
        if self.names_of(task).any(|name| self.obeyed.has(&name)) {
            return true;
        }
        if announced_ms < self.started_ms {
            // After a restart, gossip repeats the removals that this host may have obeyed already.
            return task.last_used_unix_ms > announced_ms;
        }
        unix_millis().saturating_sub(announced_ms) > PROMPT_MS
            && self.was_asked_for(task.task, announced_ms)
    }
}

/// Hashes a URL that has neither user info nor fragment. Its query does not count.
pub(crate) fn hash(key: &[u8; 32], url: &str) -> String {
    let url = url.split_once('?').map_or(url, |(url, _)| url);
    blake3::keyed_hash(key, url.as_bytes()).to_string()
}

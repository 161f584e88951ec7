//! Hints from earlier responses: how to read a resource, and from which server.
//!
//! Hints are local to this host, bounded, and expire. Losing one only makes a read slower.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dfnode_base::ambient::Clock;
use dfnode_gossip::Now;
use dfnode_tracker::source_retries::MAX_FAILURES;
use dfnode_tracker::{SourceFailure, VersionId};
use parking_lot::Mutex;
use url::Url;

use super::ReadRequest;
use super::send::RequestTarget;
use crate::response::probe_reuse::OpenResponse;

/// Maximum number of resources with hints.
const MAX_RESOURCES: usize = 1024;
/// Finding the oldest resources takes a pass over all, so several make room at once.
const EVICTED_AT_ONCE: usize = MAX_RESOURCES / 16;
/// How long a resource's hints are valid.
const HINT_TTL: Duration = Duration::from_mins(10);
/// Consecutive transient failures of range requests that are tolerated before falling back to a plain GET.
const MAX_RANGE_FAILURES: u32 = 2;
/// The same limit for a store or hub, which almost certainly supports ranges. Only the last attempt is a plain GET.
const MAX_STORE_RANGE_FAILURES: u32 = MAX_FAILURES - 1;

/// How to read a resource, ordered from the cheapest for the server to the most compatible.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ReadStrategy {
    /// Range requests with a precondition.
    #[default]
    Conditional,
    /// Range requests without one, because the server rejects its own validator. Each response must carry the
    /// validator.
    Unconditional,
    /// One plain GET, because the server refuses ranges.
    Whole,
    /// One plain GET with validators ignored, because the server is inconsistent.
    Once,
}

/// Identifies equivalent requests by URL, headers, credential and trust roots. It is a hash because these may be secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key([u8; 32]);

impl Key {
    pub(crate) fn of(request: &ReadRequest) -> Self {
        Self::at(&request.what.url, request)
    }

    /// The key of what belongs to one download of the resource.
    pub(crate) fn of_download(self, id: &[u8; 32]) -> Self {
        Self(*blake3::keyed_hash(&self.0, id).as_bytes())
    }

    /// The key of the same caller's request for `url`.
    pub(crate) fn at(url: &Url, request: &ReadRequest) -> Self {
        let mut hasher = blake3::Hasher::new();
        let mut add = |field: &[u8]| {
            hasher.update(&(field.len() as u64).to_le_bytes());
            hasher.update(field);
        };
        add(url.as_str().as_bytes());
        add(request.what.cacert.as_deref().unwrap_or_default());
        // What an allowlist forbids says nothing about other callers' reads.
        add(&[request.allowlist.is_some().into()]);
        for (name, value) in request.what.headers.iter().chain(&request.secrets()) {
            add(name.as_bytes());
            add(value.as_bytes());
        }
        Self(*hasher.finalize().as_bytes())
    }
}

/// Where a hub keeps a large file.
#[derive(Debug, Default)]
pub(crate) enum RedirectHint {
    #[default]
    Unknown,
    /// The redirect of a HEAD.
    At(Box<RequestTarget>),
    /// A HEAD gets no redirect that serves a GET.
    Useless,
}

/// A bounded cache of hints per resource.
#[derive(Debug, Default)]
pub(crate) struct Hints(Mutex<BTreeMap<Key, ResourceHint>>);

#[derive(Debug)]
struct ResourceHint {
    since: Now,
    strategy: ReadStrategy,
    range_failures: u32,
    /// The version that this host last received.
    given: Option<VersionId>,
    /// The redirect target that served that version.
    redirect: Option<RequestTarget>,
    open: Option<Arc<OpenResponse>>,
    /// The status with which the source has asked for a pause, and the end of that.
    pause: Option<(u16, Now)>,
    /// Whether a plain GET failed.
    has_failed: bool,
    /// It is locked while the hub is asked, so that parts which are read at once share the answer.
    location: Arc<tokio::sync::Mutex<RedirectHint>>,
}

impl Hints {
    /// Returns the strategy for reading a resource.
    pub(crate) fn strategy(&self, key: Key) -> ReadStrategy {
        self.look(key, |known| known.strategy).unwrap_or_default()
    }

    /// Falls back to `strategy`, unless a simpler strategy is already in use.
    pub(crate) fn fall_back(&self, key: Key, strategy: ReadStrategy) {
        self.change(key, |known| known.strategy = known.strategy.max(strategy));
    }

    /// Records a transient failure of a range request. Returns whether to fall back to a plain GET.
    pub(crate) fn record_range_failure(&self, key: Key, is_store: bool) -> bool {
        let most = if is_store {
            MAX_STORE_RANGE_FAILURES
        } else {
            MAX_RANGE_FAILURES
        };
        self.change(key, |known| {
            known.range_failures += 1;
            known.range_failures > most
        })
    }

    /// Records that this host received a version, and from which redirect target.
    pub(crate) fn record_version(
        &self,
        key: Key,
        version: VersionId,
        redirect: Option<RequestTarget>,
    ) {
        self.change(key, |known| {
            (known.given, known.redirect) = (Some(version), redirect);
            (known.range_failures, known.has_failed) = (0, false);
        });
    }

    /// Whether this is the version that this host last received.
    pub(crate) fn has_seen(&self, key: Key, version: VersionId) -> bool {
        self.look(key, |known| known.given == Some(version))
            .unwrap_or_default()
    }

    /// Returns the redirect target that served `version`.
    pub(crate) fn redirect(&self, key: Key, version: VersionId) -> Option<RequestTarget> {
        let is_it = |known: &ResourceHint| {
            known
                .redirect
                .clone()
                .filter(|_| known.given == Some(version))
        };
        self.look(key, is_it).flatten()
    }

    /// Keeps a first response for the reads that follow.
    pub(crate) fn keep_open(&self, key: Key, response: Arc<OpenResponse>) {
        self.change(key, |known| known.open = Some(response));
    }

    /// Returns the first response of `version`, which may be closed.
    pub(crate) fn open_response(&self, key: Key, version: VersionId) -> Option<Arc<OpenResponse>> {
        let open = self.look(key, |known| known.open.clone())?;
        open.filter(|it| it.version == version)
    }

    /// Records the pause that `failure` asks for.
    pub(crate) fn pause(&self, key: Key, failure: &SourceFailure) {
        if let SourceFailure::Busy {
            status,
            retry_after_ms,
        } = *failure
        {
            let end = Clock::now() + Duration::from_millis(retry_after_ms).min(HINT_TTL);
            self.change(key, |known| known.pause = Some((status, end)));
        }
    }

    /// Fails with the rest of a pause.
    pub(crate) fn check_pause(&self, key: Key) -> Result<(), SourceFailure> {
        let Some((status, end)) = self.look(key, |known| known.pause).flatten() else {
            return Ok(());
        };
        match u64::try_from(end.saturating_since(Clock::now()).as_millis()) {
            Ok(retry_after_ms @ 1..) => Err(SourceFailure::Busy {
                status,
                retry_after_ms,
            }),
            Ok(0) | Err(_) => Ok(()),
        }
    }

    /// Returns the place for the location of a hub's file.
    pub(crate) fn location(&self, key: Key) -> Arc<tokio::sync::Mutex<RedirectHint>> {
        self.change(key, |known| Arc::clone(&known.location))
    }

    /// Forgets the redirect target.
    pub(crate) fn forget_redirect(&self, key: Key) {
        self.change(key, |known| known.redirect = None);
    }

    /// Records the outcome of a plain GET.
    pub(crate) fn note_plain(&self, key: Key, has_failed: bool) {
        self.change(key, |known| known.has_failed = has_failed);
    }

    /// Whether the last plain GET failed.
    pub(crate) fn has_failed(&self, key: Key) -> bool {
        self.look(key, |known| known.has_failed).unwrap_or_default()
    }

    fn look<T>(&self, key: Key, look: impl FnOnce(&ResourceHint) -> T) -> Option<T> {
        let known = self.0.lock();
        known.get(&key).filter(|known| !known.is_old()).map(look)
    }

    fn change<T>(&self, key: Key, change: impl FnOnce(&mut ResourceHint) -> T) -> T {
        let mut all = self.0.lock();
        if all.get(&key).is_some_and(ResourceHint::is_old) {
            all.remove(&key);
        }
        if !all.contains_key(&key) && all.len() >= MAX_RESOURCES {
            let mut by_age: Vec<_> = all.iter().map(|(key, known)| (known.since, *key)).collect();
            for (_, oldest) in by_age.select_nth_unstable(EVICTED_AT_ONCE).0 {
                all.remove(oldest);
            }
        }
        change(all.entry(key).or_insert_with(ResourceHint::new))
    }
}

impl ResourceHint {
    fn new() -> Self {
        Self {
            since: Clock::now(),
            strategy: ReadStrategy::default(),
            range_failures: 0,
            given: None,
            redirect: None,
            open: None,
            pause: None,
            has_failed: false,
            location: Arc::default(),
        }
    }

    fn is_old(&self) -> bool {
        Clock::now().saturating_since(self.since) >= HINT_TTL
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: Key = Key([1; 32]);

    #[tokio::test(start_paused = true)]
    async fn hints_expire() {
        let hints = Hints::default();
        hints.fall_back(KEY, ReadStrategy::Once);
        hints.fall_back(KEY, ReadStrategy::Unconditional);
        assert_eq!(hints.strategy(KEY), ReadStrategy::Once);
        tokio::time::advance(HINT_TTL).await;
        assert_eq!(hints.strategy(KEY), ReadStrategy::Conditional);
    }

    #[tokio::test(start_paused = true)]
    async fn the_oldest_resources_make_room() {
        let (hints, oldest) = (Hints::default(), Key([255; 32]));
        hints.fall_back(oldest, ReadStrategy::Whole);
        tokio::time::advance(Duration::from_secs(1)).await;
        for at in 0..MAX_RESOURCES {
            let mut key = [0; 32];
            key[..8].copy_from_slice(&at.to_le_bytes());
            hints.fall_back(Key(key), ReadStrategy::Whole);
        }
        let known = hints.0.lock();
        assert_eq!(known.len(), MAX_RESOURCES + 1 - EVICTED_AT_ONCE);
        assert!(!known.contains_key(&oldest));
    }
}

//! Gets the files of a pack side by side, with one caller's credentials, and compares each with the listing.
//!
//! A file that fails ends the read for good. The files that the source has sent become tasks of their own, so that it
//! need not send them again. The caller then asks for the files one by one, and those downloads have the patience, the
//! fallbacks and the messages.
//!
//! A download may read its pack several times, above all if the cache turns out to have no room. The reader therefore
//! keeps the files until the download ends, so that the source sends each only once.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dfnode_api::access::task_of;
use dfnode_api::get::Fetch;
use dfnode_base::limits::Limiter;
use dfnode_source::pack::{Pack, PackContent, PackReader, PackRequest, PackedFile};
use dfnode_source::{HeadAt, SourceEvent};
use dfnode_store::packs::PackTableGuard;
use dfnode_store::whole_digest::Algorithm;
use dfnode_tracker::{Digest, Extent, Freshness, SourceFailure, TaskId};
use futures::future::{BoxFuture, try_join_all};
use futures::{FutureExt as _, StreamExt as _, stream};
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

use super::digests::digest_of;
use super::{cluster_dedup, unpack};
use crate::answers::ContentResponse;
use crate::driver::Command;
use crate::ops::HandlerContext;

/// How many packs are read at once for one user. Each is held in memory.
pub(super) const TURNS: usize = 3;
/// For how long the source's response for a kept file authorizes further reads of the same download.
const AUTHORIZATION_LIFETIME: Duration = Duration::from_mins(1);
/// How long a pack waits for its turn.
const TURN_TIMEOUT: Duration = Duration::from_mins(1);
/// How many files of a pack wait for their store's controller, or are being read.
const FILES_AT_ONCE: usize = 32;
/// Up to this many failed files are their own trouble, so the others are still read.
const MAX_FAILED_FILES: usize = 8;
/// How often a file is requested again after its body has broken off. The source's reader repeats all up to the head.
const MAX_BROKEN_BODIES: usize = 2;
/// How many files are tried in the search for a private one.
const MAX_WITNESSES: usize = 3;

pub(super) struct Reader {
    pub(super) node: Weak<HandlerContext>,
    /// The request for the folder.
    pub(super) request: Fetch,
    /// The task of each file.
    pub(super) tasks: Vec<TaskId>,
    /// Whether the operator has said that all files have the same readers.
    pub(super) has_same_readers: bool,
    pub(super) turns: Arc<Semaphore>,
    pub(super) kept: Mutex<Option<FetchedFiles>>,
    pub(super) _awaited: PackTableGuard,
}

/// The files that the reads of one download have got.
pub(super) struct FetchedFiles {
    files: Vec<Option<FoundFile>>,
    _place: OwnedSemaphorePermit,
}

/// What is known of a file.
#[derive(Debug, Clone, Default)]
pub(super) struct FoundFile {
    pub(super) bytes: Bytes,
    pub(super) is_public: bool,
    /// Whether its holder has restarted since the source last confirmed it. Like a single file, it then needs a request.
    pub(super) is_unconfirmed: bool,
    pub(super) freshness: Freshness,
    /// When the source sent it to this caller, unless it is from the cluster.
    pub(super) sent: Option<Instant>,
}

impl PackReader for Reader {
    fn gather<'a>(
        &'a self,
        pack: &'a Pack,
        pack_request: PackRequest,
    ) -> BoxFuture<'a, Result<PackContent, SourceFailure>> {
        Box::pin(self.run(pack, pack_request))
    }
}

pub(super) fn gives_up(what: &str) -> SourceFailure {
    let what = format!("{what}, so the files of this pack come one by one");
    SourceFailure::Final { what }
}

fn broken_body() -> SourceFailure {
    let what = "a response has ended early".to_owned();
    SourceFailure::Transient { what }
}

/// Asks the store again about `files` that it has refused to the caller of this `request` for their folder.
pub(super) async fn recheck(
    node: &HandlerContext,
    request: &Fetch,
    files: &[&PackedFile],
) -> Result<(), SourceFailure> {
    let store = StoreClient {
        node,
        request,
        limits: &[],
        gathered: None,
    };
    let limit = request.timeout.unwrap_or(TURN_TIMEOUT);
    for batch in files.chunks(FILES_AT_ONCE) {
        let mut asks = Vec::new();
        for file in batch {
            asks.push(store.ask(file, false).boxed());
        }
        let answers = timeout(limit, try_join_all(asks)).await;
        answers.map_err(|_| gives_up("the store is slow"))??;
    }
    Ok(())
}

impl Reader {
    async fn run(
        &self,
        pack: &Pack,
        pack_request: PackRequest,
    ) -> Result<PackContent, SourceFailure> {
        let mut kept = self.kept.lock().await;
        let turn = timeout(TURN_TIMEOUT, self.turns.acquire()).await;
        let _turn = turn.map_err(|_| gives_up("other packs take long"))?;
        let node = self.node.upgrade();
        let node = node.ok_or_else(|| gives_up("the node is stopping"))?;
        let mut files = vec![None; pack.files.len()];
        if kept.is_none()
            && let Ok(place) = Arc::clone(&node.packs.kept).try_acquire_owned()
        {
            *kept = Some(FetchedFiles {
                files: files.clone(),
                _place: place,
            });
        }
        let files = kept.as_mut().map_or(&mut files, |it| &mut it.files);
        self.read(&node, pack, pack_request, files).await
    }

    /// Adds to `files` those that the request needs.
    async fn read(
        &self,
        node: &HandlerContext,
        pack: &Pack,
        request: PackRequest,
        files: &mut [Option<FoundFile>],
    ) -> Result<PackContent, SourceFailure> {
        let (wanted, start) = files_in(pack, &request.range);
        let counts = [&pack.reused.from_cache, &pack.reused.from_peers];
        let sought = if request.is_race { &[] } else { &wanted[..] };
        let reused = cluster_dedup::find(node, pack, &self.tasks, sought, files).await?;
        for (count, bytes) in counts.into_iter().zip(reused) {
            count.fetch_add(bytes, Ordering::Relaxed);
        }
        let store = StoreClient {
            node,
            request: &self.request,
            limits: &request.limits,
            gathered: Some(&pack.gathered),
        };
        let is_anonymous = self.request.headers.is_empty() && !self.request.has_credentials();
        let mut freshness = Freshness::default();
        let mut may_read_all = false;
        let is_read_whole = wanted.len() == files.len() && files.iter().all(Option::is_none);
        if self.has_same_readers && self.request.has_credentials() && !is_read_whole {
            let witnessed = store.check_private_file(&pack.files).await?;
            (may_read_all, freshness) = (witnessed.is_some(), witnessed.unwrap_or_default());
        }
        let asks_for_each = request.is_validation || self.request.max_age == Some(Duration::ZERO);
        let was_public =
            |it: &Option<FoundFile>| it.as_ref().map_or(request.is_public, |it| it.is_public);
        let mut are_public: Vec<_> = files.iter().map(was_public).collect();
        let mut asks = Vec::new();
        for (index, (file, found)) in pack.files.iter().zip(&*files).enumerate() {
            let is_public = found
                .as_ref()
                .map_or(request.is_public, |it| it.is_public && !it.is_unconfirmed);
            let is_open = is_anonymous && is_public && !asks_for_each;
            let wants_bytes = found.is_none() && wanted.binary_search(&index).is_ok();
            let is_recent = |sent: Instant| sent.elapsed() < AUTHORIZATION_LIFETIME;
            let own = found.as_ref().filter(|it| it.sent.is_some_and(is_recent));
            if let Some(own) = own.filter(|_| !request.is_validation) {
                freshness = sooner(freshness, own.freshness);
            } else if wants_bytes || !(is_open || may_read_all) {
                asks.push((index, file, wants_bytes));
            }
        }
        // If a file fails that no host has, no other need be authorized.
        asks.sort_by_key(|(.., wants_bytes)| !wants_bytes);
        let (mut answers, mut failures) = (stream::FuturesUnordered::new(), Vec::new());
        let mut asks = asks.into_iter();
        loop {
            let free = FILES_AT_ONCE - answers.len();
            let is_needed = |it: &(_, _, bool)| it.2 || failures.is_empty();
            for (index, file, wants_bytes) in asks.by_ref().filter(is_needed).take(free) {
                let asking = store.ask(file, wants_bytes);
                answers.push(async move { (index, wants_bytes, asking.await) }.boxed());
            }
            let Some((index, has_bytes, answer)) = answers.next().await else {
                break;
            };
            let found = match answer {
                Ok(found) => found,
                Err(failure) => {
                    failures.push(failure);
                    if failures.len() <= MAX_FAILED_FILES {
                        continue;
                    }
                    break;
                }
            };
            freshness = sooner(freshness, found.freshness);
            are_public[index] = found.is_public;
            if has_bytes {
                files[index] = Some(found);
            } else {
                pack.checked.fetch_add(1, Ordering::Relaxed);
            }
        }
        drop(answers);
        if !failures.is_empty() {
            let files = (&self.tasks[..], &*files);
            Box::pin(unpack::salvage(node, pack, files, is_anonymous)).await;
            return Err(failures.swap_remove(0));
        }
        let is_public = is_anonymous && !are_public.contains(&false);
        let mut bytes = BytesMut::new();
        for found in wanted.iter().filter_map(|index| files[*index].as_ref()) {
            bytes.extend_from_slice(&found.bytes);
        }
        let within = |at: u64| usize::try_from(at - start).unwrap_or(usize::MAX);
        let range = within(request.range.start)..within(request.range.end);
        if range.end > bytes.len() {
            return Err(SourceFailure::Changed);
        }
        Ok(PackContent {
            bytes: bytes.freeze().slice(range),
            is_public,
            freshness,
        })
    }
}

/// The files that `range` touches, and the offset in the pack at which the first of them begins.
fn files_in(pack: &Pack, range: &Range<u64>) -> (Vec<usize>, u64) {
    let (mut wanted, mut end, mut start) = (Vec::new(), 0, range.start);
    for (index, file) in pack.files.iter().enumerate() {
        if range.start < end + file.length && end < range.end {
            start = start.min(end);
            wanted.push(index);
        }
        end += file.length;
    }
    (wanted, start)
}

/// A freshness that ends no later than either.
fn sooner(one: Freshness, other: Freshness) -> Freshness {
    Freshness {
        age: one.age.max(other.age),
        lifetime: one.lifetime.into_iter().chain(other.lifetime).min(),
    }
}

/// One caller's way to the store.
#[derive(Clone, Copy)]
struct StoreClient<'a> {
    node: &'a HandlerContext,
    request: &'a Fetch,
    limits: &'a [Limiter],
    gathered: Option<&'a AtomicU64>,
}

impl StoreClient<'_> {
    /// Has the caller read one of the first `files` that the store refuses without a login, if there is one.
    async fn check_private_file(
        self,
        files: &[PackedFile],
    ) -> Result<Option<Freshness>, SourceFailure> {
        let mut anonymous = self.request.clone();
        anonymous.drop_login();
        let without_login = StoreClient {
            request: &anonymous,
            ..self
        };
        for file in files.iter().take(MAX_WITNESSES) {
            let (own, others) =
                tokio::join!(self.ask(file, false), without_login.once(file, false));
            let own = own?;
            if let Err(SourceFailure::Refused { .. } | SourceFailure::NotFound) = others {
                return Ok(Some(own.freshness));
            }
        }
        Ok(None)
    }

    /// Asks for a file's bytes, or else only whether the caller gets its version.
    async fn ask(self, file: &PackedFile, wants_bytes: bool) -> Result<FoundFile, SourceFailure> {
        let asked = Instant::now();
        let mut outcome = self.once(file, wants_bytes).await;
        for _ in 0..MAX_BROKEN_BODIES {
            if outcome.as_ref().is_err_and(|it| *it == broken_body()) {
                outcome = self.once(file, wants_bytes).await;
            }
        }
        if let Some(file) = self.note(file, asked, &outcome) {
            let _ = self.node.commands.send(Command::Publish(file)).await;
        }
        outcome.map_err(|failure| match failure {
            // No caller can get such a pack, so no other host need try.
            SourceFailure::Changed => SourceFailure::NotFound,
            SourceFailure::Transient { .. } | SourceFailure::Busy { .. } => {
                gives_up(&failure.to_string())
            }
            SourceFailure::Refused { .. }
            | SourceFailure::NotFound
            | SourceFailure::Final { .. } => failure,
        })
    }

    /// Notes the store's answer about a file. Returns its task if the copies of that must become public.
    fn note(
        self,
        file: &PackedFile,
        asked: Instant,
        outcome: &Result<FoundFile, SourceFailure>,
    ) -> Option<TaskId> {
        let (answers, cache) = (&self.node.answers, self.node.store.upgrade()?);
        let mut request = self.request.clone();
        request.url = file.url(&request.url);
        let refused =
            |failure: &&SourceFailure| answers.note_failure(&cache, &request, failure, true);
        let found = outcome.as_ref().inspect_err(refused).ok()?;
        let content = ContentResponse {
            version: file.version(),
            is_public: found.is_public,
            was_private: false,
            asked,
        };
        if found.is_public
            && request.is_background()
            && !answers.credential_of(&request).is_secret()
        {
            answers
                .packed
                .insert(task_of(&request, None), (content, found.freshness));
        }
        answers.note_content(&cache, &request, content)
    }

    /// Fails with `Changed` unless the response is that of the listed file.
    async fn once(self, file: &PackedFile, wants_bytes: bool) -> Result<FoundFile, SourceFailure> {
        let extent = if wants_bytes {
            Extent::Probe
        } else {
            let meta = file.meta(false).ok_or(SourceFailure::Changed)?;
            Extent::Validate { meta }
        };
        let mut request = self.request.clone();
        request.url = file.url(&request.url);
        let request = request.for_source(extent, self.limits.to_vec());
        let public = Arc::<AtomicBool>::default();
        let request = request.with_public_flag(Arc::clone(&public)).with_repeats();
        let mut read = self.node.sources.source().fetch(request);
        let (mut found, mut checksum, mut bytes) = (None, None, BytesMut::new());
        loop {
            match read.next().await {
                Some(SourceEvent::Head(HeadAt {
                    is_chosen: true, ..
                })) => {
                    return Err(gives_up("a response depends on the caller's headers"));
                }
                Some(SourceEvent::Head(HeadAt { head, offset, .. })) => {
                    let is_listed =
                        (head.named(), head.length) == (Some(file.version()), Some(file.length));
                    if !is_listed || !wants_bytes || offset != 0 || found.is_some() {
                        return Err(SourceFailure::Changed);
                    }
                    (found, checksum) = (Some((head.public, head.freshness)), head.checksum);
                }
                Some(SourceEvent::Unchanged(confirmed)) if confirmed.is_chosen => {
                    return Err(gives_up("a response depends on the caller's headers"));
                }
                Some(SourceEvent::Unchanged(confirmed)) => {
                    found = Some((public.load(Ordering::Relaxed), confirmed.freshness));
                }
                Some(SourceEvent::Bytes(more)) => {
                    self.node.stats.from_source.add(more.len() as u64);
                    if let Some(gathered) = self.gathered {
                        gathered.fetch_add(more.len() as u64, Ordering::Relaxed);
                    }
                    if (bytes.len() + more.len()) as u64 > file.length {
                        return Err(SourceFailure::Changed);
                    }
                    bytes.extend_from_slice(&more);
                }
                Some(SourceEvent::End(Err(SourceFailure::Transient { .. }))) if found.is_some() => {
                    return Err(broken_body());
                }
                Some(SourceEvent::End(end)) => break end.map(drop)?,
                None => return Err(gives_up("the node is stopping")),
            }
        }
        let is_whole = !wants_bytes || bytes.len() as u64 == file.length;
        let Some((is_public, freshness)) = found.filter(|_| is_whole) else {
            return Err(broken_body());
        };
        if checksum
            .iter()
            .any(|it| self.node.policy.check_digest(it).is_err())
        {
            return Err(gives_up("the digest of a file is blocked"));
        }
        if checksum.is_some_and(|checksum| !has_digest(&bytes, &checksum)) {
            return Err(gives_up("a file does not match its checksum"));
        }
        Ok(FoundFile {
            bytes: bytes.freeze(),
            is_public,
            freshness,
            is_unconfirmed: false,
            sent: Some(Instant::now()),
        })
    }
}

fn has_digest(bytes: &[u8], digest: &Digest) -> bool {
    digest_of(bytes, Algorithm::of(digest)).as_ref() == Some(digest)
}

//! Takes over a file that `get` has found at its output, so that peers can have it or a download can go on in it.
//!
//! The source must first answer the caller's own request, for one byte. That response says which version the file must be
//! and whether it is public, as it does for a download. Without it, a caller could test guesses of private content.

use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use dfnode_api::access::task_of;
use dfnode_api::get::{Download, Fetch, Role, SourcePolicy, check_header_count};
use dfnode_api::principal::Principal;
use dfnode_base::blocking::spawn_blocking;
use dfnode_base::metrics::Metric;
use dfnode_base::untrusted_fd::UntrustedFd;
use dfnode_source::hubs::HubPath;
use dfnode_source::share::is_share;
use dfnode_source::{Redacted, SourceEvent, is_web};
use dfnode_store::outside::{DigestedFile, Refusal};
use dfnode_store::{Store, TaskSummary};
use dfnode_tracker::{Digest, Extent, Meta, TaskId};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use tracing::debug;

use super::folders::uid_of;
use super::handler_context::HandlerContext;
use super::operation::OpError;
use crate::driver::{Command, has_host};
use crate::host_local_urls::strip_host_marker;
use crate::offered_files::{Proof, VerifiedFile};

const OFFERED: Metric = Metric::new(
    "offered_outputs",
    "Files that `get` found at its output, by whether the node has taken them over or why not",
);

/// How long the source has for each question. The caller's file is right without an answer.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(10);

/// Offers the node a file that has the content of a request, or a part of it. The reply says whether the node
/// has taken it. It gives no reason, because that could reveal what other users have downloaded.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct OfferOutput {
    /// The request that would download it.
    pub request: Fetch,
    /// The digest that the caller expects. It only decides whether asking the source is worthwhile.
    pub digest: Option<String>,
    /// Whether it is the draft of an interrupted download.
    pub is_draft: bool,
    /// The file, open for reading.
    #[serde(skip)]
    pub file: Option<Arc<UntrustedFd>>,
}

pub(super) async fn offer(
    node: Arc<HandlerContext>,
    who: Principal,
    offer: OfferOutput,
) -> Result<bool, OpError> {
    let store = node.store.upgrade().ok_or_else(OpError::stopping)?;
    let (url, is_draft) = (offer.request.url.clone(), offer.is_draft);
    let outcome = Box::pin(take(&node, &store, who, offer)).await;
    let taken = if is_draft { "resumed" } else { "shared" };
    let (is_taken, outcome) = (
        outcome.is_ok(),
        outcome.map_or_else(Refusal::label, |()| taken),
    );
    debug!(url = %Redacted(&url), outcome, "a caller has offered its file");
    node.metrics.add(OFFERED, &[("outcome", outcome)], 1);
    Ok(is_taken)
}

async fn take(
    node: &HandlerContext,
    store: &Store,
    who: Principal,
    offer: OfferOutput,
) -> Result<(), Refusal> {
    let OfferOutput {
        request,
        digest,
        is_draft,
        file,
    } = offer;
    let file = file.and_then(Arc::into_inner).ok_or(Refusal::FileSystem)?;
    let file = store.examine_output(file);
    if !is_wanted(node, is_draft) {
        return Err(Refusal::Disabled);
    }
    let expected = digest
        .and_then(|it| it.parse().ok())
        .filter(DigestedFile::is_strong);
    if let Some(task) = expected.as_ref().map(TaskId::of_digest)
        && store.has_all(task)
        && node
            .ask_driver(|reply| Command::MaySee(who, vec![task], reply))
            .await
            == Ok(true)
    {
        return Err(Refusal::Cached);
    }
    let file = file?;
    // Preparing a hub's file asks the hub.
    if !is_draft && expected.is_none() && HubPath::of(&request.url).is_some() {
        return Err(Refusal::NoDigest);
    }
    let uid = uid_of(who);
    let request = prepare(node, uid, request).await.ok_or(Refusal::Source)?;
    let task = task_of(&request, None);
    let _in_use = store.pin(task);
    let stored = store.summary(task);
    if !is_draft && stored.as_ref().is_some_and(TaskSummary::is_whole) {
        return Err(Refusal::Cached);
    }
    let stored = stored.map(|it| it.meta);
    let is_strong = |meta: &Meta| meta.digest.as_ref().is_some_and(DigestedFile::is_strong);
    let is_promising = if is_draft {
        stored.is_some()
    } else {
        expected.is_some()
            || stored.as_ref().is_some_and(is_strong)
            || store.has_all_digests(task).await
    };
    if !is_promising {
        return Err(Refusal::NoDigest);
    }
    let meta = ask_source(node, &request).await.ok_or(Refusal::Source)?;
    // Only a download may replace the version of a URL, because the source may answer each caller differently.
    if request.content.is_none() && stored.is_some_and(|it| !it.is_same_version(&meta)) {
        return Err(Refusal::NoDigest);
    }
    // A draft that is refused is lost, so it never gives way to another offer.
    let claim = (!is_draft).then(|| node.output_offers.claim(task).ok_or(Refusal::Busy));
    let _claim = claim.transpose()?;
    let turn = node.output_offers.hashing.acquire().await;
    if !is_draft && store.has_all(task) {
        return Err(Refusal::Cached);
    }
    let proof = prove(store, &request, meta, file, is_draft).await?;
    drop(turn);
    let adoption = Box::new(VerifiedFile {
        request,
        uid,
        proof,
    });
    let adopted = node.ask_driver(|reply| Command::Adopt(adoption, reply));
    adopted.await.unwrap_or(Err(Refusal::Busy))?;
    let store = store.clone();
    let _ = spawn_blocking(move || store.spare_other_disk(task)).await;
    Ok(())
}

/// The node of a single command has a use for a finished file only if it has or expects peers.
fn is_wanted(node: &HandlerContext, is_draft: bool) -> bool {
    let settings = node.settings.borrow();
    let may_have_peers = node.output_offers.role == Role::Daemon
        || node.joined.is_cancelled()
        || !settings.join().is_empty();
    settings.writes_outputs() && (is_draft || may_have_peers)
}

/// The request as a download would make it, unless that would be refused or not shared. Any digest in it is a hub's.
async fn prepare(node: &HandlerContext, uid: u32, mut request: Fetch) -> Option<Fetch> {
    let is_unshared = request.source != SourcePolicy::Auto
        || request.lacks_descriptor()
        || request.descriptor().is_some()
        || is_share(&request.url);
    if is_unshared || has_host(&request) || check_header_count(&request.headers).is_err() {
        return None;
    }
    (request.digest, request.range) = (None, None);
    if !is_web(&request.url) {
        let (settings, (sender, _download)) =
            (node.settings.borrow().of_sources(), Download::channel());
        let url = node.sources.name(settings.clone(), &request.url).await;
        node.policy.check_url(&url).ok()?;
        let prepared = node.sources.prepare(settings, uid, request, &sender);
        request = timeout(SOURCE_TIMEOUT, prepared).await.ok()?.ok()?;
    }
    node.host_local.localise(&mut request).await;
    let is_allowed = node.policy.check_request(&request).is_ok() && !request.is_unconfirmed();
    is_allowed.then_some(request)
}

/// The version that the source gives to `request`, if other hosts could share it.
async fn ask_source(node: &HandlerContext, request: &Fetch) -> Option<Meta> {
    let mut probe = request.for_source(Extent::Probe, Vec::new());
    probe.limit_exactly(0, 0);
    let mut read = node.sources.source().fetch(probe);
    let Ok(Some(SourceEvent::Head(found))) = timeout(SOURCE_TIMEOUT, read.next()).await else {
        return None;
    };
    let redirects = read.redirects();
    drop(read);
    let is_for_other_hosts = request.content.is_none() && strip_host_marker(&request.tag).is_none();
    if found.is_chosen || is_for_other_hosts && node.host_local.is_any_here(&redirects).await {
        return None;
    }
    Meta::of(&found.head, [0; 32]).filter(|meta| !meta.single)
}

async fn prove(
    store: &Store,
    request: &Fetch,
    meta: Meta,
    file: File,
    is_draft: bool,
) -> Result<Proof, Refusal> {
    let named = request.content.as_ref().map(|content| &content.digest);
    let mut digests = named.into_iter().chain(&request.digest).chain(&meta.digest);
    let digest: Option<Digest> = digests.find(|it| DigestedFile::is_strong(it)).cloned();
    if let Some(digest) = digest.filter(|_| !is_draft) {
        let whole = DigestedFile::verify(file, &digest, meta.layout).await?;
        return Ok(Proof::Source(meta, whole));
    }
    let version = (task_of(request, None), &meta);
    Ok(Proof::Earlier(
        store.compare(version, file, is_draft).await?,
    ))
}

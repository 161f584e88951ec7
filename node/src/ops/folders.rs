//! The operations that list a folder of a source, or ask about one of its files.

use std::future::ready;
use std::sync::Arc;

use dfnode_api::get::{Caller, Fetch, GetError, SourcePolicy};
use dfnode_api::principal::Principal;
use dfnode_api::stale_if_error::{FileFilters, StaleResolution};
use dfnode_http::classify;
use dfnode_source::pack::{PackedFile, is_in_store};
use dfnode_source::{Inspection, Page, is_web};
use dfnode_tracker::SourceFailure;
use hyper::{HeaderMap, StatusCode};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::handler_context::HandlerContext;
use super::operation::OpError;
use crate::answers::has_own_rule;
use crate::packs;
use crate::telemetry::journal::Totals;

/// Lists a page of the folder at a request's URL, with that request's credentials.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ListFolder {
    /// The folder.
    pub request: Fetch,
    /// The cursor from an earlier page.
    pub cursor: Option<String>,
}

/// Asks what a folder or a hub's file means while its source is down, and for the listing of that version.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ResolveStale {
    /// The folder or file.
    pub request: Fetch,
    /// The files that the caller wants.
    pub filters: FileFilters,
}

/// Asks a source about a file without downloading it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct InspectFile {
    /// The file.
    pub request: Fetch,
}

/// Renews the caller's kept access to a hub's file that it has already. The reply says whether that is of any use in
/// the file's repository.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RenewHubAccess {
    /// The file.
    pub request: Fetch,
}

/// Asks whether the node takes a request for this pack. An older one would hang up on such a request.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct TakesPacks {
    /// The folder.
    pub request: Fetch,
    /// The files of the pack.
    pub files: Vec<PackedFile>,
}

/// Says how far a command is with a folder or model, which the views then show as one download.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ReportBatch {
    /// The request with which the command has listed it.
    pub request: Fetch,
    /// A random number, which the requests for its files [carry](Fetch::in_batch).
    pub number: u64,
    /// Its files.
    pub totals: Totals,
    /// Whether the command has tried all that it will.
    pub has_ended: bool,
}

pub(super) fn report_batch(
    node: Arc<HandlerContext>,
    who: Principal,
    ReportBatch {
        request,
        number,
        totals,
        has_ended,
    }: ReportBatch,
) -> impl Future<Output = Result<(), OpError>> {
    // Lower numbers are those of jobs.
    if u32::try_from(number).is_ok() {
        return ready(Err(OpError::failed("the number of a batch is too low")));
    }
    let (caller, outcome) = (
        Caller { uid: uid_of(who) },
        has_ended.then(|| totals.outcome()),
    );
    node.news
        .journal
        .report(caller, number, &request.url, totals, outcome);
    drop(node);
    ready(Ok(()))
}

pub(super) async fn takes_packs(
    node: Arc<HandlerContext>,
    who: Principal,
    TakesPacks { request, files }: TakesPacks,
) -> Result<bool, OpError> {
    let (uid, settings) = (uid_of(who), node.settings.borrow().of_sources());
    let Some(request) = node.sources.directed(settings, uid, request).await else {
        return Ok(true);
    };
    Ok(!Box::pin(packs::is_needless(&node, uid, request, &files)).await)
}

pub(super) fn uid_of(who: Principal) -> u32 {
    if let Principal::Owner(caller) | Principal::User(caller) = who {
        caller.uid
    } else {
        rustix::process::getuid().as_raw()
    }
}

pub(super) async fn inspect(
    node: Arc<HandlerContext>,
    who: Principal,
    InspectFile { request }: InspectFile,
) -> Result<Result<Inspection, GetError>, OpError> {
    let settings = node.settings.borrow().of_sources();
    let url = node.sources.name(settings.clone(), &request.url).await;
    if let Err(blocked) = node.policy.check_url(&url) {
        return Ok(Err(blocked.into()));
    }
    let uid = uid_of(who);
    let found = node
        .sources
        .inspect(settings.clone(), uid, request.clone())
        .await;
    if let Some(refusal) = found.as_ref().err().and_then(refusal_in)
        && !has_own_rule(&request)
        && let Some(mut request) = node.sources.directed(settings, uid, request).await
        && let Some(store) = node.store.upgrade()
    {
        node.host_local.localise(&mut request).await;
        node.answers.note_failure(&store, &request, &refusal, false);
    }
    Ok(found)
}

/// The source's refusal of a file, if that is the cause of `error`.
fn refusal_in(error: &GetError) -> Option<SourceFailure> {
    if let GetError::SourceRefused { status } = *error {
        let class = classify(StatusCode::from_u16(status).ok()?, &HeaderMap::new());
        return class
            .is_refusal()
            .then_some(SourceFailure::Refused { status });
    }
    matches!(error, GetError::NotFound).then_some(SourceFailure::NotFound)
}

pub(super) async fn renew_access(
    node: Arc<HandlerContext>,
    who: Principal,
    RenewHubAccess { request }: RenewHubAccess,
) -> Result<bool, OpError> {
    let settings = node.settings.borrow().of_sources();
    let Some(request) = node.sources.directed(settings, uid_of(who), request).await else {
        return Ok(false);
    };
    Ok(node.policy.check_url(&request.url).is_err() || node.sources.renew_access(&request).await)
}

pub(super) async fn recall(
    node: Arc<HandlerContext>,
    who: Principal,
    ResolveStale { request, filters }: ResolveStale,
) -> Result<Option<(Page, StaleResolution)>, OpError> {
    let settings = node.settings.borrow().of_sources();
    Ok(Box::pin(
        node.sources
            .recall(settings, uid_of(who), request, &filters),
    )
    .await)
}

pub(super) async fn list(
    node: Arc<HandlerContext>,
    who: Principal,
    ListFolder { request, cursor }: ListFolder,
) -> Result<Result<Page, GetError>, OpError> {
    let (uid, asked) = (uid_of(who), Instant::now());
    let settings = node.settings.borrow().of_sources();
    let listed =
        Box::pin(
            node.sources
                .list(settings.clone(), uid, request.clone(), cursor.as_deref()),
        )
        .await;
    let saw = |failure| node.news.incidents.saw_source(&request.url, failure);
    match &listed {
        _ if request.source == SourcePolicy::Never => {}
        Ok(page) => saw(page.is_unconfirmed().then_some("")),
        // A web server may work, and merely have no index page.
        Err(GetError::SourceFailed { .. }) if !is_web(&request.url) => {
            saw(Some("a folder cannot be listed"));
        }
        Err(_) => {}
    }
    let (observer, may_pack) = (node.observer.get(), is_in_store(&request.url));
    let url = request.url.clone();
    if let Ok(page) = &listed
        && let Some(request) = node.sources.directed(settings, uid, request).await
    {
        node.news.journal.note_listing(uid, &url, &request);
        if may_pack && request.source == SourcePolicy::Auto && !page.is_unconfirmed() {
            node.packs.listed.add(uid, &request, page, asked);
        }
        if let Some(observer) = observer {
            observer.listed(Some(uid), request, cursor, page).await;
        }
    }
    Ok(listed)
}

//! Serves a HEAD or GET of a hub's file. The hub's redirect never reaches the client, which would follow it past the node.
//!
//! A GET that follows a HEAD within a minute gets the commit that the HEAD named, even if the branch has moved, unless
//! it asks for a range with an end.
//!
//! A hub judges each request for a file with the client's own token, never with a key of the node. If the hub has
//! answered a HEAD, that authorizes one GET with the same login within a minute.

use std::sync::Arc;
use std::time::Duration;

use dfnode_api::stale_if_error::DescribedBy;
use dfnode_content::catalogue::Catalogue;
use dfnode_content::catalogue::notes::{Notes, is_of_nothing};
use dfnode_content::upstream::credential::{
    CredentialFingerprint, for_source, is_plain, may_identify,
};
use dfnode_content::upstream::{body, head, set};
use dfnode_http::{Body, FallbackTimeout};
use dfnode_node::get::{Fetch, GetError, SourcePolicy, StreamError};
use dfnode_node::internal_api::Observer as _;
use dfnode_source::hubs::{
    DigestKind, Expected, File, FileLookupOptions, Hub, HubPath, Mismatch, is_hash,
};
use dfnode_tracker::SourceFailure;
use hyper::header::{
    ACCEPT, ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_TYPE, ETAG, HeaderMap, HeaderName, HeaderValue,
    RANGE, USER_AGENT, WARNING,
};
use hyper::{Method, Request, Response};
use tokio::time::Instant;
use tracing::debug;
use url::Position;

use super::noted_responses::{COMMIT, LINKED_SIZE, STAND_IN, absent};
use super::state::{key_of, repository_key};
use super::{verified_body, xet};
use crate::bypass::{Bypass, check_for_content};
use crate::context::ProxyContext;
use crate::serve::download::{OpenError, ResourceMetadata, open_within, part};
use crate::serve::failover::Validator;
use crate::serve::range::RequestedRange;
use crate::serve::sparse_range_bypass;
use crate::tools::HubSite;

const LINKED_ETAG: HeaderName = HeaderName::from_static("x-linked-etag");

/// Serves the request, or says why it must be relayed. For a GET of a file that the hub has `described`, that is set to
/// the request against which to check the relayed response.
pub(super) async fn serve(
    shared: &Arc<ProxyContext>,
    site: &HubSite,
    place: &HubPath,
    request: Request<()>,
    described: &mut Option<Fetch>,
) -> Result<Response<Body>, Bypass> {
    let head_due = Instant::now() + Notes::wait_of_clients().limit;
    let headers = request.headers();
    check_for_content(headers)?;
    if !is_plain(headers) {
        return Err(Bypass::Header);
    }
    let is_head = request.method() == Method::HEAD;
    let wanted = RequestedRange::of(headers).ok_or(Bypass::Range)?;
    let fetch = fetch_of(shared, place, headers).ok_or(Bypass::HubPath)?;
    let key = (
        CredentialFingerprint::of(headers, shared.registries.authorizations.hash_key()),
        key_of(&[fetch.url.as_str()]),
    );
    let range = (!is_head && wanted != RequestedRange::All).then_some(RangeRequest {
        shared,
        site,
        place,
        request: &request,
        fetch: &fetch,
        wanted,
    });
    if let Some(range) = &range
        && let Some(file) = shared.hubs.described.get(&key)
        && let Some(answer) = range.pass_if_sparse(&file, false).await
    {
        return Ok(answer);
    }
    // A client's later ranges get the branch's current commit, so its first range must not use the commit of an earlier
    // HEAD.
    let is_one_of_many = headers
        .get(RANGE)
        .is_some_and(|it| !it.as_bytes().ends_with(b"-"));
    let follows_head = !is_head && (!is_one_of_many || is_hash(&place.revision));
    let (file, witness) = match shared.hubs.announced.take(&key).filter(|_| follows_head) {
        Some(announced) => announced,
        None => match describe(shared, site, place, &fetch).await? {
            FileLookup::File(file, witness) => (file, witness),
            FileLookup::Absent { commit } => return Ok(absent(Some(commit))),
        },
    };
    let pinned = fetch.clone().pinned_to(place, &file).ok();
    if let Some(Err(blocked)) = pinned
        .as_ref()
        .map(|it| shared.node.hooks().policy().check_request(it))
    {
        return Ok(crate::error_response::forbidden(&blocked));
    }
    if let Some(mut pinned) = pinned.clone() {
        if witness == DescribedBy::Notes {
            pinned.source = SourcePolicy::Never;
        }
        Catalogue::of(&shared.node)
            .pinned(None, place.revision.clone(), pinned)
            .await;
    }
    if witness == DescribedBy::Hub {
        if site.hub == Hub::HuggingFace {
            shared.hubs.described.insert(key, file.clone());
        }
        if let Some(range) = range
            && let Some(answer) = range.pass_if_sparse(&file, true).await
        {
            return Ok(answer);
        }
    }
    *described = pinned.filter(|_| !is_head);
    let about = headers_of(site, &file, witness).ok_or(Bypass::Response)?;
    let is_made_here = witness == DescribedBy::Notes
        && file.length == Some(0)
        && file.digest.as_deref().is_some_and(is_of_nothing);
    if !is_head && !is_made_here {
        let read = AuthorizedFile {
            site,
            place,
            file,
            witness,
            about,
            head_due,
        };
        return read.serve(shared, request, fetch, wanted).await;
    }
    let mut answer = Response::new(body::empty());
    *answer.headers_mut() = about;
    let length = file.length.ok_or(Bypass::Response)?;
    set(answer.headers_mut(), CONTENT_LENGTH, length.to_string());
    if is_head {
        let pinned = place.at(&file.revision, &place.path);
        answer = Box::pin(xet::offer(shared, site, &fetch, &pinned, witness, answer)).await?;
        shared.hubs.announced.insert(key, (file, witness));
    }
    Ok(answer)
}

/// The node's request with the client's login. It has no `Accept`, which would make another task.
pub(super) fn fetch_of(
    shared: &ProxyContext,
    place: &HubPath,
    headers: &HeaderMap,
) -> Option<Fetch> {
    let mut fetch = Fetch::new(place.url().ok()?).with_allowlist(shared.client.allowlist.clone());
    fetch.headers = for_source(headers);
    fetch.headers.retain(|(name, _)| {
        name.parse()
            .is_ok_and(|name| name == USER_AGENT || may_identify(&name))
    });
    Some(fetch)
}

/// `place` under the full name of its repository, if it lacks an owner and the hub or the notes know one.
pub(super) async fn with_owner(
    shared: &ProxyContext,
    place: HubPath,
    headers: &HeaderMap,
) -> HubPath {
    if !place.has_owner()
        && let Some(fetch) = fetch_of(shared, &place, headers)
        && let Ok(Some(full)) = shared.notes.find_owner(&fetch, &place).await
    {
        return full;
    }
    place
}

enum FileLookup {
    File(File, DescribedBy),
    /// The notes say that this commit lacks the file.
    Absent {
        commit: String,
    },
}

async fn describe(
    shared: &Arc<ProxyContext>,
    site: &HubSite,
    place: &HubPath,
    fetch: &Fetch,
) -> Result<FileLookup, Bypass> {
    // A digest must not be older than the listing against which the client checks the file.
    let listed = shared.hubs.listed.get(&repository_key(place));
    let question = FileLookupOptions {
        max_age: listed.map_or(Duration::ZERO, |at| at.elapsed()),
        wants_details: true,
    };
    shared.stats.authorisations.add(1);
    let (notes, fetch, place) = (Arc::clone(&shared.notes), fetch.clone(), place.clone());
    let asking = Box::pin(async move { notes.describe(&fetch, &place, question).await });
    match shared.hubs.outlasting_its_client(asking).await {
        Ok(Ok(file)) => Ok(FileLookup::File(file, DescribedBy::Hub)),
        // The client must see the hub's own words.
        Ok(Err(SourceFailure::Refused { .. })) => {
            shared.stats.refusals.add(1);
            Err(Bypass::Refused)
        }
        Ok(Err(SourceFailure::NotFound)) => Err(Bypass::Refused),
        Ok(Err(error)) => {
            debug!(hub = site.endpoint, %error, "the hub does not describe a file");
            Err(Bypass::Response)
        }
        Err(recalled) => {
            shared.stats.outage_responses.add(1);
            Ok(match recalled.file {
                Some(file) => FileLookup::File(file, DescribedBy::Notes),
                None => FileLookup::Absent {
                    commit: recalled.commit,
                },
            })
        }
    }
}

/// The headers from which a client learns a file's commit and digest. `None` if it has no digest.
fn headers_of(site: &HubSite, file: &File, witness: DescribedBy) -> Option<HeaderMap> {
    let (mut headers, tag) = (HeaderMap::new(), format!("\"{}\"", file.digest.as_ref()?));
    let octets = HeaderValue::from_static("application/octet-stream");
    headers.insert(CONTENT_TYPE, octets);
    headers.insert(ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    set(&mut headers, ETAG, tag.clone());
    set(&mut headers, LINKED_ETAG, tag);
    // As at the hub, this header tells a file in LFS from one in git.
    if let Some(length) = file.length.filter(|_| file.kind() == DigestKind::Sha256) {
        set(&mut headers, LINKED_SIZE, length.to_string());
    }
    if site.hub == Hub::HuggingFace {
        set(&mut headers, COMMIT, file.revision.clone());
    }
    if witness == DescribedBy::Notes {
        headers.insert(WARNING, STAND_IN);
    }
    Some(headers)
}

/// A GET of a range.
struct RangeRequest<'a> {
    shared: &'a ProxyContext,
    site: &'a HubSite,
    place: &'a HubPath,
    request: &'a Request<()>,
    fetch: &'a Fetch,
    wanted: RequestedRange,
}

impl RangeRequest<'_> {
    /// Responds from the hub to a sparse reader of a file in LFS. The hub judges that request, so `file` need not be
    /// fresh if the hub names the same commit again.
    async fn pass_if_sparse(&self, file: &File, is_fresh: bool) -> Option<Response<Body>> {
        // A branch may have moved to other bytes of the same length.
        if !is_hash(&file.revision) {
            return None;
        }
        let (shared, hooks) = (self.shared, self.shared.node.hooks());
        let length = file.length.filter(|_| file.kind() == DigestKind::Sha256)?;
        let asked = sparse_range_bypass::asked(shared, self.wanted, Some(length))?;
        let range = asked.bytes.clone();
        let pinned = self.fetch.clone().pinned_to(self.place, file).ok()?;
        hooks.policy().check_request(&pinned).ok()?;
        if !hooks.is_sparse(pinned, asked).await {
            return None;
        }
        let mut request = head(self.request);
        // With this header the hub describes a file of Xet instead of sending it.
        request.headers_mut().remove(ACCEPT);
        let revision = if is_fresh {
            &file.revision
        } else {
            &self.place.revision
        };
        let url = self.place.at(revision, &self.place.path).served_at().ok()?;
        *request.uri_mut() = url[Position::BeforePath..].parse().ok()?;
        let got =
            sparse_range_bypass::read(shared, &self.site.origin, &request, &range, length).await?;
        let of_hub = got.redirects.first();
        let of_hub = of_hub.map_or_else(|| got.answer.headers(), |(_, headers)| headers);
        if !is_fresh && of_hub.get(COMMIT)? != file.revision.as_str() {
            return None;
        }
        let about = headers_of(self.site, file, DescribedBy::Hub)?;
        Some(sparse_range_bypass::respond(
            shared,
            got.answer.into_body(),
            about,
            &range,
            length,
        ))
    }
}

/// A file that the client may read.
struct AuthorizedFile<'a> {
    site: &'a HubSite,
    place: &'a HubPath,
    file: File,
    witness: DescribedBy,
    about: HeaderMap,
    /// The client gives up soon after this time, unless the response has begun.
    head_due: Instant,
}

impl AuthorizedFile<'_> {
    async fn serve(
        self,
        shared: &Arc<ProxyContext>,
        mut request: Request<()>,
        fetch: Fetch,
        wanted: RequestedRange,
    ) -> Result<Response<Body>, Bypass> {
        let (site, file) = (self.site, &self.file);
        let wanted = wanted.without_suffix(file.length).ok_or(Bypass::Range)?;
        let pinned = fetch.pinned_to(self.place, file);
        let mut fetch = pinned.map_err(|_| Bypass::Response)?;
        // Clients resume an aborted response by themselves, and would then have all of the wrong file.
        if matches!(wanted, RequestedRange::From(1.., None))
            && fetch
                .content
                .iter()
                .any(|it| shared.spoilt.has(&it.version()))
        {
            return Ok(crate::error_response::unreachable(
                "a download of this file has not matched its digest, so it cannot be resumed; delete the partial file \
                 and download it again",
            ));
        }
        if self.witness == DescribedBy::Notes {
            fetch.source = SourcePolicy::Never;
        }
        let failed = || {
            shared.stats.fallbacks.add(1);
            Bypass::NodeFailed
        };
        // The response can begin without the node only if the hub could continue it.
        let mut patience = Duration::MAX;
        if file.length.is_some() && is_hash(&file.revision) {
            let left = self.head_due.saturating_duration_since(Instant::now());
            if left < shared.timeouts.node + FallbackTimeout::LATE {
                patience = left.saturating_sub(FallbackTimeout::LATE);
            }
        }
        let started = open_within(shared, fetch.clone(), wanted, patience, Duration::ZERO).await;
        if let Err(OpenError::Failed(StreamError::Get(GetError::DigestMismatch {
            expected,
            got,
        }))) = &started
        {
            let (expected, got) = (expected.clone(), got.clone());
            return Ok(verified_body::refusal(shared, &Mismatch { expected, got }));
        }
        let started = started.map_err(|error| {
            debug!(hub = site.endpoint, %error, "the node cannot serve the file");
            failed()
        })?;
        let length = started.length.or(file.length).ok_or_else(failed)?;
        if file.length.is_some_and(|told| told != length) {
            return Err(failed());
        }
        // A branch may move, so the hub can continue a response only at a commit.
        let mut validator = Validator::Unknown;
        let pinned = self.place.at(&file.revision, &self.place.path).served_at();
        if let Some(url) = pinned.ok().filter(|_| is_hash(&file.revision))
            && let Ok(uri) = url[Position::BeforePath..].parse()
        {
            (*request.uri_mut(), validator) = (uri, Validator::Digest);
        }
        let whole = ResourceMetadata {
            length,
            validator,
            date: None,
            version: started.stream.version(),
            about: self.about,
        };
        let in_git = fetch
            .expected()
            .is_some_and(Expected::is_in_git)
            .then(|| fetch.clone());
        let answer = part(shared, &site.origin, request, fetch, started, wanted, whole);
        let answer = answer.await.ok_or(Bypass::NodeFailed)?;
        Ok(match in_git {
            Some(pinned) => Box::pin(verified_body::response(shared, pinned, answer)).await,
            None => answer,
        })
    }
}

//! The typed request for a download.

use std::borrow::Cow;
use std::fmt;
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dfnode_base::descriptor::Descriptor;
use dfnode_base::limits::Limiter;
use dfnode_credentials::KeyAccess;
use dfnode_http::Allowlist;
use dfnode_source::caller_source::CallerSource;
use dfnode_source::hubs::{Expected, File, HubPath};
use dfnode_source::pack::{Pack, PackedFile};
use dfnode_source::{Auth, ReadRequest, Redacted, SourceRequest, is_web};
use dfnode_tracker::{Extent, TaskId, VersionId};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use url::{Position, Url};

use super::{Claim, GetRequest, SourcePolicy, TraceParent};
use crate::access::task_of;

/// What to download, with which credential and which options. It prints no secret.
///
/// It dereferences to the [`GetRequest`] that it was made from. The fields of that type are fixed, so further options
/// belong here.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
// A daemon must refuse an option that it does not know.
#[serde(deny_unknown_fields)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct Fetch {
    request: GetRequest,
    auth: Option<Auth>,
    #[serde(skip)]
    allowlist: Option<Arc<Allowlist>>,
    /// The roots of the node's key. Unlike a caller's, they do not separate tasks.
    #[serde(skip)]
    key_roots: Option<Arc<[u8]>>,
    #[serde(skip)]
    claim: Option<Box<Claim>>,
    #[serde(skip)]
    is_background: bool,
    #[serde(skip)]
    is_to_keep: bool,
    #[serde(skip)]
    is_preheat: bool,
    #[serde(skip)]
    is_unconfirmed: bool,
    #[serde(skip)]
    is_proved: bool,
    #[serde(skip)]
    draft: DraftOffer,
    #[serde(skip)]
    proxied: Option<Box<ProxyClient>>,
    #[serde(skip)]
    expected: Option<Arc<Expected>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    supplied: Option<Box<SuppliedSource>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    after: Option<Box<Url>>,
    /// Like `after`. Users can list task ids, so this proves no right and cannot be set over the control socket.
    #[serde(skip)]
    after_task: Option<TaskId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    version: Option<Box<VersionId>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    packing: Option<Box<Packing>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    batch: Option<u64>,
    #[serde(skip)]
    location: Option<Box<Url>>,
}

/// The files of a folder that a caller wants as a pack.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Packing {
    files: Vec<PackedFile>,
    /// Takes their place once the node has checked them.
    #[serde(skip)]
    pack: Option<Arc<Pack>>,
}

/// Whether the caller can be asked for the draft of its output.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum DraftOffer {
    #[default]
    Impossible,
    Possible,
}

/// What the proxy knows about its client.
#[derive(Clone, PartialEq, Eq)]
struct ProxyClient {
    trace_parent: Option<TraceParent>,
    /// The bytes that the client reads in order, if it does. A request that prefetches asks for more.
    streamed: Option<(u64, Option<u64>)>,
}

/// The file or helper that a caller brings. Over the control socket, the node asks for the descriptor.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SuppliedSource {
    /// The program behind the descriptor, unless that is a file.
    helper: Option<PathBuf>,
    #[serde(skip)]
    descriptor: Option<Arc<Descriptor>>,
    /// The descriptor, once the node has checked it.
    #[serde(skip)]
    supply: Option<CallerSource>,
    /// Why its content is not shared.
    #[serde(skip)]
    unshared: Option<String>,
}

impl Fetch {
    /// The `max-age` of a file whose version a listing has just named.
    #[doc(hidden)]
    pub const ANY_AGE: Duration = Duration::from_hours(365 * 24);

    /// Creates a request for all of `url` with default options.
    pub fn new(url: Url) -> Self {
        GetRequest::new(url).into()
    }

    /// Sets the credential. It goes only to the URL's origin, and replaces an equivalent header.
    #[must_use]
    pub fn with_auth(mut self, auth: Auth) -> Self {
        if let Some((header, _)) = auth.to_header() {
            let headers = &mut self.request.headers;
            headers.retain(|(name, _)| !name.trim().eq_ignore_ascii_case(header));
        }
        self.auth = Some(auth);
        self
    }

    pub(crate) fn with_node_key(mut self, key: KeyAccess) -> Self {
        self.key_roots = key.roots;
        self.with_auth(key.auth)
    }

    /// Confines every request to the source, redirects included, to the hosts that `allowlist` allows. The source is
    /// asked even for cached content, unless the request names a digest or forbids the source: check such a URL first.
    /// It cannot be set over the control socket.
    #[must_use]
    pub fn with_allowlist(mut self, allowlist: Option<Arc<Allowlist>>) -> Self {
        self.allowlist = allowlist;
        self
    }

    /// The allowlist, if any.
    pub const fn allowlist(&self) -> Option<&Arc<Allowlist>> {
        self.allowlist.as_ref()
    }

    /// Says that the content of `url` is probably the predecessor of this one. If the node has all of that, and the
    /// caller may read it, peers send only the differences. `url` is never requested.
    #[must_use]
    pub fn after(mut self, url: Url) -> Self {
        self.after = Some(Box::new(url));
        self
    }

    /// Like [`Self::after`], for a copy that no caller gets.
    #[doc(hidden)]
    #[must_use]
    pub const fn after_task(mut self, task: Option<TaskId>) -> Self {
        self.after_task = task;
        self
    }

    /// The task of the predecessor, if the request names one.
    #[doc(hidden)]
    pub fn base(&self) -> Option<TaskId> {
        let of_url = |url: &Url| {
            let mut request = self.clone().with_url(url.clone()).request;
            request.content = None;
            task_of(&request, None)
        };
        self.after_task
            .or_else(|| self.after.as_deref().map(of_url))
    }

    /// Whether two requests for one task name the same predecessor, or none.
    #[doc(hidden)]
    pub fn has_same_base(&self, other: &Self) -> bool {
        (&self.after, self.after_task) == (&other.after, other.after_task)
            || self.base() == other.base()
    }

    /// Passes on the claim that was granted for this request.
    #[doc(hidden)]
    #[must_use]
    pub fn with_claim(mut self, claim: Option<Claim>) -> Self {
        self.claim = claim.map(Box::new);
        self
    }

    /// The claim, if any.
    #[doc(hidden)]
    pub fn claim(&self) -> Option<&Claim> {
        self.claim.as_deref()
    }

    /// Marks the request as one for which nobody waits, so that it yields to all others.
    #[doc(hidden)]
    #[must_use]
    pub const fn in_background(mut self) -> Self {
        self.is_background = true;
        self
    }

    /// Marks the request as one for a file that a hold will keep.
    #[doc(hidden)]
    #[must_use]
    pub const fn for_keeping(mut self) -> Self {
        self.is_to_keep = true;
        self
    }

    /// Marks the request as one for a preheat, after which a packed file returns to its pack.
    #[doc(hidden)]
    #[must_use]
    pub const fn for_preheat(mut self, is_preheat: bool) -> Self {
        self.is_preheat = is_preheat;
        self
    }

    /// Whether the request is for a preheat.
    #[doc(hidden)]
    pub const fn is_preheat(&self) -> bool {
        self.is_preheat
    }

    /// Has the views count the download for the folder, model or job that its caller has reported under this number.
    #[doc(hidden)]
    #[must_use]
    pub const fn in_batch(mut self, number: Option<u64>) -> Self {
        self.batch = number;
        self
    }

    /// The number of its batch, if any.
    #[doc(hidden)]
    pub const fn batch(&self) -> Option<u64> {
        self.batch
    }

    /// Has a store's object requested at this web URL, for which a client of the proxy has signed. The request's own URL
    /// still names the task. The node adds no key of its own.
    #[doc(hidden)]
    #[must_use]
    pub fn served_at(mut self, location: Url) -> Self {
        self.location = Some(Box::new(location));
        self
    }

    /// The URL that the source is asked for.
    #[doc(hidden)]
    pub fn location(&self) -> &Url {
        self.location.as_deref().unwrap_or(&self.url)
    }

    /// The request as its source sees it.
    #[doc(hidden)]
    pub fn at_location(&self) -> Cow<'_, Self> {
        let Some(location) = &self.location else {
            return Cow::Borrowed(self);
        };
        let mut moved = self.clone();
        moved.request.url.clone_from(location);
        Cow::Owned(moved)
    }

    /// Whether a hold will keep the file.
    #[doc(hidden)]
    pub const fn is_to_keep(&self) -> bool {
        self.is_to_keep
    }

    /// Whether the request yields to all others.
    #[doc(hidden)]
    pub const fn is_background(&self) -> bool {
        self.is_background
    }

    /// Marks the request as one for the version that the cluster knows, because its source is down.
    #[doc(hidden)]
    #[must_use]
    pub const fn unconfirmed(mut self) -> Self {
        (self.is_unconfirmed, self.request.source) = (true, SourcePolicy::Never);
        self
    }

    /// Whether the cluster names the version, and not the source.
    #[doc(hidden)]
    pub const fn is_unconfirmed(&self) -> bool {
        self.is_unconfirmed || self.version.is_some()
    }

    /// Asks the cluster for one version of a file that is named by its URL, even if there is a newer one.
    #[doc(hidden)]
    #[must_use]
    pub fn at_version(mut self, version: VersionId) -> Self {
        self.version = Some(Box::new(version));
        self.request.source = SourcePolicy::Never;
        self
    }

    /// The only version that the caller accepts, if it names one.
    #[doc(hidden)]
    pub fn version(&self) -> Option<VersionId> {
        self.version.as_deref().copied()
    }

    /// Says that the authority of its content has proved to a member that it holds the bytes of that digest.
    #[doc(hidden)]
    pub const fn set_proved(&mut self) {
        self.is_proved = true;
    }

    pub(crate) const fn is_proved(&self) -> bool {
        self.is_proved
    }

    /// Marks the request as one for a client of the proxy, whose own request may be part of a trace.
    #[doc(hidden)]
    #[must_use]
    pub fn for_proxy(mut self, trace_parent: Option<TraceParent>) -> Self {
        self.proxied = Some(Box::new(ProxyClient {
            trace_parent,
            streamed: None,
        }));
        self
    }

    /// Says that the proxy reads `range` with a [`ByteStream`](super::ByteStream), which can take peers' blocks from a pipe.
    #[doc(hidden)]
    #[must_use]
    pub fn streamed(mut self, range: Option<(u64, Option<u64>)>) -> Self {
        if let Some(proxied) = &mut self.proxied {
            proxied.streamed = Some(range.unwrap_or((0, None)));
        }
        self
    }

    pub(crate) fn streamed_range(&self) -> Option<(u64, Option<u64>)> {
        self.proxied.as_ref()?.streamed
    }

    /// Whether the request is for a client of the proxy.
    #[doc(hidden)]
    pub const fn is_for_proxy(&self) -> bool {
        self.proxied.is_some()
    }

    /// The range that the caller reads.
    #[doc(hidden)]
    pub fn read_range(&self) -> Option<(u64, Option<u64>)> {
        self.streamed_range().or(self.range)
    }

    /// Sets whether the caller can be asked for the draft of its output.
    #[doc(hidden)]
    pub const fn set_may_offer_draft(&mut self, may_offer: bool) {
        self.draft = if may_offer {
            DraftOffer::Possible
        } else {
            DraftOffer::Impossible
        };
    }

    /// Whether the node may be able to write the caller's output. A caller that accepts no pipe needs the cache file, and a
    /// pack has many outputs.
    #[doc(hidden)]
    pub fn may_offer_draft(&self) -> bool {
        self.draft == DraftOffer::Possible
            && self.pipe
            && self.range.is_none()
            && self.packing.is_none()
    }

    /// The caller's span, if it names one.
    #[doc(hidden)]
    pub fn trace_parent(&self) -> Option<TraceParent> {
        if let Some(proxied) = &self.proxied {
            return proxied.trace_parent;
        }
        let is_it = |name: &str| name.trim().eq_ignore_ascii_case(TraceParent::HEADER);
        let (_, value) = self.headers.iter().find(|(name, _)| is_it(name))?;
        TraceParent::parse(value)
    }

    /// Passes the file of a `file://` URL, or else a socket on which the caller serves the program `helper`.
    #[doc(hidden)]
    #[must_use]
    pub fn with_descriptor(mut self, descriptor: Descriptor, helper: Option<PathBuf>) -> Self {
        self.supplied = Some(Box::new(SuppliedSource {
            helper,
            descriptor: Some(Arc::new(descriptor)),
            ..SuppliedSource::default()
        }));
        self
    }

    /// The caller's descriptor, if any.
    #[doc(hidden)]
    pub fn descriptor(&self) -> Option<&Arc<Descriptor>> {
        self.supplied.as_ref()?.descriptor.as_ref()
    }

    /// Whether the request came over the control socket, and its descriptor has yet to follow.
    #[doc(hidden)]
    pub fn lacks_descriptor(&self) -> bool {
        self.supplied.is_some() && self.descriptor().is_none()
    }

    /// The program behind the descriptor, if any.
    #[doc(hidden)]
    pub fn helper(&self) -> Option<&Path> {
        self.supplied.as_ref()?.helper.as_deref()
    }

    pub(crate) fn with_supply(mut self, supply: CallerSource, unshared: Option<String>) -> Self {
        let supplied = self.supplied.get_or_insert_default();
        (supplied.supply, supplied.unshared) = (Some(supply), unshared);
        self
    }

    /// Why the content of the caller's file or helper is not shared, if it is not.
    #[doc(hidden)]
    pub fn unshared(&self) -> Option<&str> {
        self.supplied.as_ref()?.unshared.as_deref()
    }

    /// Asks for these `files` of the folder at the URL, as one pack.
    #[doc(hidden)]
    #[must_use]
    pub fn for_files(mut self, files: Vec<PackedFile>) -> Self {
        self.packing = Some(Box::new(Packing { files, pack: None }));
        self
    }

    /// The number of files, if the request is for a pack that the node has yet to check.
    #[doc(hidden)]
    pub fn packed_files(&self) -> Option<usize> {
        self.packing.as_ref().map(|it| it.files.len())
    }

    /// Whether nothing in a folder's request is meant for each file by itself, so that its files can come in packs.
    #[doc(hidden)]
    pub fn may_pack(&self) -> bool {
        self.source == SourcePolicy::Auto
            && self.filter.is_empty()
            && self.local_limit.is_none()
            && self.allowlist.is_none()
            && !self.has_choices()
    }

    /// Takes the files that the caller wants as a pack, if it does.
    #[doc(hidden)]
    pub fn take_files(&mut self) -> Option<Vec<PackedFile>> {
        self.packing.take().map(|it| it.files)
    }

    /// Makes this the request for a `pack` that the node has checked.
    #[doc(hidden)]
    #[must_use]
    pub fn with_pack(mut self, pack: Pack) -> Self {
        self.packing.get_or_insert_default().pack = Some(Arc::new(pack));
        self
    }

    /// The pack, if the request is for one.
    #[doc(hidden)]
    pub fn pack(&self) -> Option<&Arc<Pack>> {
        self.packing.as_ref()?.pack.as_ref()
    }

    /// Drops all that identifies the caller, and keeps the roots for its server.
    #[doc(hidden)]
    pub fn drop_login(&mut self) {
        self.request.headers.clear();
        (self.auth, self.location) = (None, None);
    }

    /// Builds a request to the source on behalf of this caller.
    #[doc(hidden)]
    pub fn for_source(&self, extent: Extent, limits: Vec<Limiter>) -> ReadRequest {
        let what = SourceRequest {
            url: self.location().clone(),
            headers: self.headers.clone(),
            extent,
            from: 0,
            plain: false,
            cacert: self
                .key_roots
                .as_deref()
                .or(self.cacert.as_deref())
                .map(<[u8]>::to_vec),
            content: self.content.clone(),
            limits,
        };
        ReadRequest::new(what, self.auth.clone())
            .with_allowlist(self.allowlist.clone())
            .with_expected(self.expected.clone())
            .with_login(self.is_background() && self.content.is_some())
            .with_supply(self.supplied.as_ref().and_then(|it| it.supply.clone()))
            .with_pack(self.pack().cloned())
    }

    /// Makes this the request for `file`, which the hub has just described to this caller.
    ///
    /// # Errors
    /// As [`HubPath::url`].
    #[doc(hidden)]
    pub fn pinned_to(mut self, place: &HubPath, file: &File) -> Result<Self, String> {
        let pinned = place.pin(file, self.cacert.as_deref())?;
        self.seen = pinned.version.map(|version| (version, Instant::now()));
        (self.request.url, self.request.content) = (pinned.url, pinned.content);
        self.expected = pinned.expected.map(Arc::new);
        if self.digest.is_none() && self.range.is_none() {
            self.digest = pinned.digest;
        }
        Ok(self)
    }

    /// What a hub has said of the content.
    #[doc(hidden)]
    pub fn expected(&self) -> Option<&Expected> {
        self.expected.as_deref()
    }

    /// Changes the URL. Headers and credential are dropped unless the origin stays the same.
    #[must_use]
    pub fn with_url(mut self, url: Url) -> Self {
        // `Url::origin` cannot be used: for a scheme that browsers do not know, no two origins are equal.
        let origin = |url: &Url| {
            let authority = &url[Position::BeforeHost..Position::AfterPort];
            format!("{}://{authority}", url.scheme())
        };
        if origin(&url) != origin(&self.url) {
            self.drop_credentials();
        }
        (self.request.url, self.location) = (url, None);
        self
    }

    pub(crate) fn drop_credentials(&mut self) {
        self.request.headers.clear();
        (self.auth, self.key_roots) = (None, None);
    }

    /// The credential, apart from those in the URL and the headers.
    pub const fn auth(&self) -> Option<&Auth> {
        self.auth.as_ref()
    }

    /// The same request in the form that every release understands. `None` if a part of it would be lost.
    pub fn to_get_request(&self) -> Option<GetRequest> {
        let Self {
            request,
            auth,
            allowlist: None,
            key_roots: None,
            claim: _,
            is_background: _,
            is_to_keep: _,
            is_preheat: _,
            is_unconfirmed: _,
            is_proved: _,
            draft: _,
            proxied: _,
            expected: _,
            supplied: None,
            after: None,
            after_task: None,
            version: None,
            packing: None,
            batch: None,
            location: None,
        } = self
        else {
            return None;
        };
        let mut request = request.clone();
        // Only for a web server can the credential be replaced by a header.
        if auth.is_some() && !is_web(&request.url) {
            return None;
        }
        if let Some(auth) = auth {
            let (name, value) = auth.to_header()?;
            request.headers.push((name.to_owned(), value));
        }
        Some(request)
    }
}

impl From<GetRequest> for Fetch {
    fn from(request: GetRequest) -> Self {
        Self {
            request,
            auth: None,
            allowlist: None,
            key_roots: None,
            claim: None,
            is_background: false,
            is_to_keep: false,
            is_preheat: false,
            is_unconfirmed: false,
            is_proved: false,
            draft: DraftOffer::Impossible,
            proxied: None,
            expected: None,
            supplied: None,
            after: None,
            after_task: None,
            version: None,
            packing: None,
            batch: None,
            location: None,
        }
    }
}

impl Deref for Fetch {
    type Target = GetRequest;

    fn deref(&self) -> &GetRequest {
        &self.request
    }
}

impl DerefMut for Fetch {
    fn deref_mut(&mut self) -> &mut GetRequest {
        &mut self.request
    }
}

impl fmt::Debug for Fetch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Fetch({})", Redacted(&self.url))
    }
}

#[cfg(test)]
mod tests;

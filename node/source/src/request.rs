//! Requests to read from a source.

pub(crate) mod auth;
pub(crate) mod header_role;
pub(crate) mod headers;
pub(crate) mod hints;
pub(crate) mod inspection;
pub(crate) mod metadata_requests;
pub(crate) mod send;
pub(crate) mod small_range;
pub(crate) mod timeouts;

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use dfnode_base::limits::Limiter;
use dfnode_http::Allowlist;
use dfnode_tracker::{Extent, MAX_SMALL_FILE_BYTES, Part, Signature};
use url::Url;

use self::auth::{Auth, secrets};
use super::control::Urgency;
use super::hubs::{Expected, Hub};
use super::pack::Pack;
use super::parent::Parents;
use super::parent::protocol::FallbackReason;
use super::parts::RequestKind;
use super::redact::Redacted;
use super::response::CallerSuppliedResponse;
use crate::backends::url_parts::{has_ticket, is_web};
use crate::caller_source::CallerSourceHandle;
use crate::digest_name::ContentName;

/// Size of the probe's range. This is one piece for most files, so the first lease has the usual size.
pub const PROBE_BYTES: u64 = 4 * 1024 * 1024;
/// The longest request to a store beside other hosts. One that takes over usually begins four pieces ahead.
pub(crate) const MAX_SHARED_BYTES: u64 = 3 * PROBE_BYTES;
/// The size of the probe if the first piece is not wanted. A shorter response would not count as progress.
const SHORT_PROBE_BYTES: u64 = 64 * 1024;

/// A request to read from a source.
#[derive(Debug, Clone)]
pub struct SourceRequest {
    /// The resource's URL.
    pub url: Url,
    /// The caller's own headers.
    pub headers: Vec<(String, String)>,
    /// The extent to read.
    pub extent: Extent,
    /// Offset in the resource at which to start. The extent's earlier bytes are already present.
    ///
    /// A probe ignores this.
    pub from: u64,
    /// Whether to use a plain GET and ignore the source's validators. This is a last resort for a single caller.
    pub plain: bool,
    /// The caller's additional trust roots in PEM.
    pub cacert: Option<Vec<u8>>,
    /// The name of content-addressed data. If set, the source's validators are ignored.
    pub content: Option<ContentName>,
    /// Rate limits, all of which apply.
    pub limits: Vec<Limiter>,
}

/// A [`SourceRequest`] with the caller's credential, if any. It prints no secret.
#[derive(Clone)]
#[expect(clippy::struct_excessive_bools, reason = "independent options")]
pub struct ReadRequest {
    pub(crate) what: SourceRequest,
    pub(crate) auth: Option<Auth>,
    pub(crate) allowlist: Option<Arc<Allowlist>>,
    pub(crate) first_response: Option<CallerSuppliedResponse>,
    pub(crate) supply: Option<CallerSourceHandle>,
    pub(crate) pack: Option<Arc<Pack>>,
    read_ahead_limit: Option<Arc<AtomicU64>>,
    pub(crate) parents: Option<Arc<Parents>>,
    pub(crate) from_parent: Option<Arc<AtomicU64>>,
    pub(crate) expected: Option<Arc<Expected>>,
    pub(crate) is_authorized: bool,
    pub(crate) is_race: bool,
    /// Whether a passing error is repeated, because the caller does not.
    pub(crate) repeats: bool,
    /// What a probe asks for. It ends at `u64::MAX` if its response must reach to the end of the file.
    pub(crate) probe: Range<u64>,
    /// Only reads of the same download continue each other's responses.
    pub(crate) download: [u8; 32],
    pub(crate) can_log_in: bool,
    pub(crate) received: Option<Arc<AtomicU64>>,
    pub(crate) public: Option<Arc<AtomicBool>>,
    pub(crate) role: RequestKind,
    /// The offset at which a part ends.
    pub(crate) to: u64,
}

impl ReadRequest {
    /// Creates a request to read `what` with this credential.
    pub const fn new(what: SourceRequest, auth: Option<Auth>) -> Self {
        Self {
            what,
            auth,
            allowlist: None,
            first_response: None,
            supply: None,
            pack: None,
            read_ahead_limit: None,
            parents: None,
            from_parent: None,
            expected: None,
            is_authorized: false,
            is_race: false,
            repeats: false,
            probe: 0..PROBE_BYTES,
            download: [0; 32],
            can_log_in: false,
            received: None,
            public: None,
            role: RequestKind::Whole,
            to: u64::MAX,
        }
    }

    /// Confines the read, with all its redirects, to the hosts that `allowlist` allows.
    #[must_use]
    pub fn with_allowlist(mut self, allowlist: Option<Arc<Allowlist>>) -> Self {
        self.allowlist = allowlist;
        self
    }

    /// Refuses responses of another length than the hub has named.
    #[doc(hidden)]
    #[must_use]
    pub fn with_expected(mut self, expected: Option<Arc<Expected>>) -> Self {
        self.expected = expected;
        self
    }

    /// Says whether the caller may have a private version while the source is down. Its validation then ends as soon as
    /// that of a public version.
    #[doc(hidden)]
    #[must_use]
    pub const fn with_authorization(mut self, is_authorized: bool) -> Self {
        self.is_authorized = is_authorized;
        self
    }

    /// Says that the read races slow peers, and so must take no bytes from them.
    #[doc(hidden)]
    #[must_use]
    pub const fn with_race(mut self, is_race: bool) -> Self {
        self.is_race = is_race;
        self
    }

    /// Has the request sent again after a passing error, for a few seconds, unless the cluster can stand in.
    #[doc(hidden)]
    #[must_use]
    pub const fn with_repeats(mut self) -> Self {
        self.repeats = true;
        self
    }

    /// Lets a probe begin with a response that the caller already has.
    #[doc(hidden)]
    #[must_use]
    pub fn with_first_response(mut self, response: Option<CallerSuppliedResponse>) -> Self {
        self.first_response = response;
        self
    }

    /// Reads the caller's file or helper instead of a server.
    #[doc(hidden)]
    #[must_use]
    pub fn with_supply(mut self, supply: Option<CallerSourceHandle>) -> Self {
        self.supply = supply;
        self
    }

    /// Names the download that this read belongs to, such as by its task.
    #[doc(hidden)]
    #[must_use]
    pub const fn with_download(mut self, id: [u8; 32]) -> Self {
        self.download = id;
        self
    }

    /// Reads the files of a pack instead of the URL.
    #[doc(hidden)]
    #[must_use]
    pub fn with_pack(mut self, pack: Option<Arc<Pack>>) -> Self {
        self.pack = pack;
        self
    }

    /// Says whether the caller gets a new token after a refusal, and asks again.
    #[doc(hidden)]
    #[must_use]
    pub const fn with_login(mut self, can_log_in: bool) -> Self {
        self.can_log_in = can_log_in;
        self
    }

    /// Has a long read keep `count` at the bytes that it has received, including those that wait for their turn.
    #[doc(hidden)]
    #[must_use]
    pub fn with_received_count(mut self, count: Arc<AtomicU64>) -> Self {
        self.received = Some(count);
        self
    }

    /// Has a validation set `flag` before it confirms the version, if its response has content and is public.
    #[doc(hidden)]
    #[must_use]
    pub fn with_public_flag(mut self, flag: Arc<AtomicBool>) -> Self {
        self.public = Some(flag);
        self
    }

    pub(crate) fn report_public(&self, is_public: bool) {
        if let Some(flag) = &self.public {
            flag.store(is_public, Ordering::Relaxed);
        }
    }

    /// Has a long read end its parts at the current value of `limit`, and pause there briefly.
    #[doc(hidden)]
    #[must_use]
    pub fn with_read_ahead_limit(mut self, limit: Arc<AtomicU64>) -> Self {
        self.read_ahead_limit = Some(limit);
        self
    }

    /// Adds the bytes that a parent supplies to `count`, before they are delivered.
    #[doc(hidden)]
    #[must_use]
    pub fn with_parent_count(mut self, count: Arc<AtomicU64>) -> Self {
        self.from_parent = Some(count);
        self
    }

    /// Takes the bytes from `parents` if the request `may_cross` to them, and otherwise counts it as a bypass.
    #[doc(hidden)]
    #[must_use]
    pub fn with_parents(
        mut self,
        parents: Option<&Arc<Parents>>,
        may_cross: impl FnOnce() -> bool,
    ) -> Self {
        match parents.filter(|_| !matches!(self.what.extent, Extent::Validate { .. })) {
            Some(parents) if may_cross() => self.parents = Some(Arc::clone(parents)),
            Some(parents) => parents.count(FallbackReason::UnfitRequest),
            None => {}
        }
        self
    }

    /// The extent to read.
    pub const fn extent(&self) -> &Extent {
        &self.what.extent
    }

    /// Sets [`SourceRequest::from`].
    pub const fn set_from(&mut self, from: u64) {
        self.what.from = from;
    }

    /// Has a probe request little beyond its caller's part. Returns the last byte to read, if the part has an end.
    ///
    /// A read stops when its caller leaves, so further bytes would be lost on their way and requested again. The end is
    /// rounded up, so that a small file or a usual block comes in one response.
    #[doc(hidden)]
    pub fn limit_probe(&mut self, (first, last): Part) -> Option<u64> {
        if first >= MAX_SMALL_FILE_BYTES && last.is_some_and(|last| first > last / 2) {
            // The bytes before the part would cost more than the part.
            self.probe.end = SHORT_PROBE_BYTES;
            return Some(SHORT_PROBE_BYTES - 1);
        }
        let end = last.and_then(|last| {
            last.checked_add(1)?
                .checked_next_multiple_of(MAX_SMALL_FILE_BYTES)
        });
        self.probe.end = if first >= PROBE_BYTES {
            SHORT_PROBE_BYTES
        } else {
            end.map_or(PROBE_BYTES, |end| end.min(PROBE_BYTES))
        };
        end.map(|end| end - 1)
    }

    /// Has a read end with the byte `last`, and its probe request nothing before `first`. Such a read is of no use to the
    /// cache. The probe of a range that may be read in parts requests one byte.
    #[doc(hidden)]
    pub const fn limit_exactly(&mut self, first: u64, last: u64) {
        self.to = last.saturating_add(1);
        let is_short = first <= last && last - first < MAX_SHARED_BYTES;
        self.probe = if is_short { first..self.to } else { 0..1 };
    }

    /// Has the probe of a whole file at a web server or hub request all of it, so that the following leases continue its response.
    ///
    /// That wastes the bytes on their way if another host reads the next piece. Unless this host `is_alone`, it is
    /// therefore done only for a URL with a ticket, which may work only once. The signatures of stores and CDNs last for a
    /// time instead.
    #[doc(hidden)]
    pub fn open_probe(&mut self, is_alone: bool) {
        let (url, signature) = (&self.what.url, Signature::of(&self.what.url));
        let is_timed = url.query_pairs().any(|(name, _)| signature.has(&name));
        let may_work_once = has_ticket(url) && self.what.content.is_none();
        let is_fit = is_web(url) && !is_timed || Hub::of(url).is_some();
        if is_fit && self.parents.is_none() && (is_alone || may_work_once && is_web(url)) {
            self.probe.end = u64::MAX;
        }
    }

    /// Sets [`SourceRequest::plain`].
    pub const fn set_plain(&mut self, plain: bool) {
        self.what.plain = plain;
    }

    /// The number of bytes that a probe delivers if it begins at the first byte.
    pub(crate) fn probe_bytes(&self) -> u64 {
        if self.probe.start > 0 {
            return 1;
        }
        self.probe.end.min(PROBE_BYTES)
    }

    /// Whether this validates a version that the caller gets also if the source is down.
    pub(crate) const fn may_serve_stale(&self) -> bool {
        matches!(self.extent(), Extent::Validate { meta } if meta.public || self.is_authorized)
    }

    /// How long a read may wait for a server that is at its limit.
    pub(crate) const fn urgency(&self) -> Urgency {
        match self.extent() {
            _ if self.role.is_optional() => Urgency::Optional,
            _ if self.is_race || self.may_serve_stale() => Urgency::Prompt,
            Extent::Validate { .. } => Urgency::Question,
            Extent::Probe | Extent::Blocks { .. } => Urgency::Content,
        }
    }

    /// The tracker's limit, if other hosts want the file.
    pub(crate) fn read_ahead_limit(&self) -> Option<u64> {
        let limit = self.read_ahead_limit.as_ref()?.load(Ordering::Relaxed);
        (limit < u64::MAX).then_some(limit)
    }

    /// The bytes to read of an extent that covers `range`.
    pub(crate) fn within(&self, range: Range<u64>) -> Range<u64> {
        let from = self.what.from.clamp(range.start, range.end);
        from..self.to.clamp(from, range.end)
    }

    pub(crate) fn secrets(&self) -> Vec<(String, String)> {
        secrets(&self.what.url, &self.what.headers, self.auth.as_ref())
    }
}

impl From<SourceRequest> for ReadRequest {
    fn from(what: SourceRequest) -> Self {
        Self::new(what, None)
    }
}

impl fmt::Debug for ReadRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ReadRequest({})", Redacted(&self.what.url))
    }
}

//! The typed request for a download, with the options that a caller sets. The modules below hold what the node adds.

mod packing;
mod prepared_request;
mod purpose;
mod supplied_source;

use std::fmt;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Duration;

use dfnode_http::Allowlist;
use dfnode_source::hubs::Expected;
use dfnode_source::{Auth, Redacted, is_web};
use dfnode_tracker::{TaskId, VersionId};
use serde::{Deserialize, Serialize};
use url::{Position, Url};

use self::packing::RequestedPack;
use self::purpose::{OutputDraftSupport, ProxyClient};
use self::supplied_source::SuppliedSource;
use super::{Claim, GetRequest, SourcePolicy};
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
    draft: OutputDraftSupport,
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
    packing: Option<Box<RequestedPack>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    batch: Option<u64>,
    #[serde(skip)]
    location: Option<Box<Url>>,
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
            draft: OutputDraftSupport::Impossible,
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

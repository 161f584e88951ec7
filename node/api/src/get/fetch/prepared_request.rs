//! What the node adds to a request while it prepares it, and the request to the source that results.

use std::borrow::Cow;
use std::sync::Arc;

use dfnode_base::limits::Limiter;
use dfnode_credentials::CredentialAndRoots;
use dfnode_source::hubs::{Expected, File, HubPath};
use dfnode_source::{ReadRequest, SourceRequest};
use dfnode_tracker::Extent;
use tokio::time::Instant;
use url::Url;

use super::Fetch;
use crate::get::{Claim, SourcePolicy};

impl Fetch {
    pub(crate) fn with_node_key(mut self, key: CredentialAndRoots) -> Self {
        self.key_roots = key.roots;
        self.with_auth(key.auth)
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

    /// Says that the authority of its content has proved to a member that it holds the bytes of that digest.
    #[doc(hidden)]
    pub const fn set_proved(&mut self) {
        self.is_proved = true;
    }

    pub(crate) const fn is_proved(&self) -> bool {
        self.is_proved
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
}

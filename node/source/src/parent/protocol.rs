//! The requests of a child and the responses of its parent.
//!
//! A child sends `GET ROUTE?node=ID&url=URL[&digest=DIGEST]` with its token and a range. The parent responds with 206 and
//! its version as the `ETag`, or with a [`FallbackReason`] in the header [`REFUSAL`]. Without `url` it responds with 204.

use dfnode_tracker::VersionId;
use hyper::header::HeaderName;

/// The route in the parent's API.
pub const ROUTE: &str = "/api/v1/content";
/// The response header that names why the parent refuses.
pub const REFUSAL: HeaderName = HeaderName::from_static("dfnode-refusal");

/// Why a read goes to the source instead of a parent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FallbackReason {
    /// The request depends on more than its URL, or its URL must stay in the cluster.
    UnfitRequest,
    /// The source's response names no version whose ranges are the same for all callers.
    UnfitResponse,
    /// The parent does not respond, or its response broke off.
    Away,
    /// The parent does not accept the token.
    Token,
    /// The parent is a member of the child's cluster.
    OwnCluster,
    /// The parent has a parent itself, so it serves only its exports.
    HasParent,
    /// The parent does not list the source.
    Unlisted,
    /// The source refuses the parent, which has no login.
    Login,
    /// The parent cannot get the bytes in time.
    Unavailable,
    /// The source gives the parent another version than the child.
    Version,
}

impl FallbackReason {
    /// The name in metrics and in [`REFUSAL`].
    pub const fn name(self) -> &'static str {
        match self {
            Self::UnfitRequest => "unfit-request",
            Self::UnfitResponse => "unfit-response",
            Self::Away => "away",
            Self::Token => "token",
            Self::OwnCluster => "own-cluster",
            Self::HasParent => "has-parent",
            Self::Unlisted => "unlisted",
            Self::Login => "login",
            Self::Unavailable => "unavailable",
            Self::Version => "version",
        }
    }

    /// Parses a parent's refusal. One of a newer release counts as [`Self::Unavailable`].
    pub(super) fn of_refusal(name: &[u8]) -> Self {
        let known = [
            Self::OwnCluster,
            Self::HasParent,
            Self::Unlisted,
            Self::Login,
        ];
        let mut known = known.into_iter();
        let found = known.find(|reason| reason.name().as_bytes() == name);
        found.unwrap_or(Self::Unavailable)
    }

    /// Whether the reason holds for every file of that parent, so that another parent may do better.
    pub(super) const fn is_about_the_parent(self) -> bool {
        matches!(self, Self::Away | Self::Token | Self::OwnCluster)
    }
}

/// The `ETag` by which a parent names a version.
pub fn etag_of(version: VersionId) -> String {
    format!("\"{}\"", hex::encode(version.as_bytes()))
}

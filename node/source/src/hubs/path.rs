//! The URL of a file or folder at a hub: `SCHEME://[KIND/]OWNER/REPOSITORY[@REVISION]/PATH?endpoint=URL&revision=NAME`.
//!
//! An old repository of Hugging Face also answers to a name without an owner, `hf://[KIND/]REPOSITORY`.

use dfnode_tracker::SourceFailure;
use url::Url;

use super::hub::Hub;
use crate::backends::url_parts::{self, decode, encode_path, is_name, with_query};
use crate::response::failure::final_;

const KINDS: [&str; 3] = ["models", "datasets", "spaces"];
/// Stands for the missing owner in a URL that may have a path. No owner's name begins with a hyphen.
const NO_OWNER: &str = "-";
/// The limit on the name of a revision, which the node keeps for each listed file.
const MAX_REVISION_BYTES: usize = 255;
/// The limit on a full name that a hub gives.
const MAX_NAME_BYTES: usize = 255;

/// A path in a revision of a repository.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HubPath {
    /// The kind of hub.
    pub hub: Hub,
    /// The hub's URL, without a final `/`.
    pub endpoint: String,
    /// `models`, `datasets` or `spaces`.
    pub kind: &'static str,
    /// `OWNER/REPOSITORY`, unless it [has no owner](Self::has_owner).
    pub repository: String,
    /// A branch, tag or commit.
    pub revision: String,
    /// That of a folder is empty or ends in `/`.
    pub path: String,
}

impl HubPath {
    /// Parses a caller's URL. Returns `None` if it is not a hub's.
    pub fn of(url: &Url) -> Option<Result<Self, String>> {
        Some(Self::parse(Hub::of(url)?, url))
    }

    /// The top folder of a repository, in its default revision. Returns `None` if a name is invalid.
    pub fn top(hub: Hub, endpoint: &str, kind: &str, owner: &str, name: &str) -> Option<Self> {
        let place = Self {
            hub,
            endpoint: url_parts::endpoint(endpoint).ok()?,
            kind: KINDS.into_iter().find(|known| *known == kind)?,
            repository: repository(hub, owner, name),
            revision: hub.default_revision().to_owned(),
            path: String::new(),
        };
        (is_name(owner) && is_name(name)).then_some(place)
    }

    /// Like [`Self::top`], for a name without an owner at Hugging Face.
    pub fn top_without_owner(endpoint: &str, kind: &str, name: &str) -> Option<Self> {
        Self::top(Hub::HuggingFace, endpoint, kind, NO_OWNER, name)
    }

    /// Whether the repository is named in full.
    pub fn has_owner(&self) -> bool {
        self.repository.contains('/')
    }

    /// The same revision and path in `OWNER/REPOSITORY`. Returns `None` if that is no such name.
    pub fn in_repository(&self, full_name: &str) -> Option<Self> {
        let (owner, name) = full_name.split_once('/')?;
        let top = Self::top(self.hub, &self.endpoint, self.kind, owner, name)?;
        let is_sound = top.has_owner() && full_name.len() <= MAX_NAME_BYTES;
        is_sound.then(|| top.at(&self.revision, &self.path))
    }

    /// Whether the URL names exactly this place. It does not if the path has `..`, for example.
    pub fn is_exact(&self) -> bool {
        let parsed = self.url().and_then(|url| Self::parse(self.hub, &url));
        parsed.as_ref() == Ok(self)
    }

    pub(super) fn parse(hub: Hub, url: &Url) -> Result<Self, String> {
        let parts = url_parts::parse(url, ["endpoint", "revision"])?;
        let [endpoint, revision] = parts.parameters;
        // A revision may hold an encoded `/`, so the path is split before it is decoded.
        let whole = format!("{}{}", parts.host, path_with_escaped_revision(url));
        let kind = KINDS.into_iter().find(|kind| *kind == parts.host);
        let mut segments = whole.split('/').skip(kind.iter().len()).map(decode);
        let (mut owner, mut name) = (
            segments.next().unwrap_or_default(),
            segments.next().unwrap_or_default(),
        );
        if hub == Hub::HuggingFace && name.is_empty() && segments.next().is_none() {
            name = std::mem::replace(&mut owner, NO_OWNER.to_owned());
        }
        let (name, in_name) = name
            .split_once('@')
            .map_or((&*name, None), |(name, at)| (name, Some(at)));
        if !is_name(&owner) || !is_name(name) || url.port().is_some() {
            return Err(format!(
                "write {}://OWNER/REPOSITORY/PATH, and name another hub with --endpoint URL",
                url.scheme()
            ));
        }
        let revision = revision
            .as_deref()
            .or(in_name)
            .unwrap_or_else(|| hub.default_revision());
        if revision.len() > MAX_REVISION_BYTES
            || revision
                .split('/')
                .any(|part| matches!(part, "" | "." | ".."))
        {
            return Err("a revision is the name of a branch, a tag or a commit".to_owned());
        }
        Ok(Self {
            hub,
            endpoint: url_parts::endpoint(
                endpoint
                    .as_deref()
                    .unwrap_or_else(|| hub.default_endpoint()),
            )?,
            kind: kind.unwrap_or(KINDS[0]),
            repository: repository(hub, &owner, name),
            revision: revision.to_owned(),
            path: segments.collect::<Vec<_>>().join("/"),
        })
    }

    /// Parses the URL of a prepared request. Returns `None` if it is not a hub's.
    pub fn of_pinned(url: &Url) -> Option<Self> {
        Self::of_request(Hub::of(url)?, url).ok()
    }

    /// Parses a normalized or a [pinned](Self::pinned) URL.
    pub(super) fn of_request(hub: Hub, url: &Url) -> Result<Self, SourceFailure> {
        let Some(revision) = url.fragment().map(decode) else {
            return Self::parse(hub, url).map_err(final_);
        };
        let mut plain = url.clone();
        plain.set_fragment(None);
        let endpoint = url.query_pairs().filter(|(name, _)| name == "endpoint");
        plain.query_pairs_mut().clear().extend_pairs(endpoint);
        let place = Self::parse(hub, &plain).map_err(final_)?;
        Ok(Self { revision, ..place })
    }

    /// The normalized URL.
    ///
    /// # Errors
    /// Only if a field was set to something that no URL has.
    pub fn url(&self) -> Result<Url, String> {
        self.url_with("revision", &self.revision)
    }

    /// Whether `url` is a hub's, and leaves the choice of the server to the node.
    #[doc(hidden)]
    pub fn lacks_endpoint(url: &Url) -> bool {
        Hub::of(url).is_some() && !url.query_pairs().any(|(name, _)| name == "endpoint")
    }

    /// Adds the vendor's endpoint to a URL that [lacks one](Self::lacks_endpoint).
    #[doc(hidden)]
    pub fn name_endpoint(url: &mut Url) {
        if Self::lacks_endpoint(url)
            && let Some(Ok(place)) = Self::of(url)
        {
            url.query_pairs_mut()
                .append_pair("endpoint", &place.endpoint);
        }
    }

    /// Like [`Self::url`], but without the endpoint if `named` [lacks one](Self::lacks_endpoint).
    ///
    /// # Errors
    /// As [`Self::url`].
    #[doc(hidden)]
    pub fn url_like(&self, named: &Url) -> Result<Url, String> {
        let mut url = self.url()?;
        if Self::lacks_endpoint(named) {
            url.set_query(Some(&format!(
                "revision={}",
                url_parts::encode(&self.revision)
            )));
        }
        Ok(url)
    }

    /// The URL of the file with this digest. The revision is in the fragment, so that it does not name the task.
    ///
    /// No caller can send such a URL, and so plant one file under the digest of another: [`Self::parse`] refuses it.
    pub(super) fn pinned(&self, digest: &str) -> Result<Url, String> {
        let mut url = self.url_with("digest", digest)?;
        url.set_fragment(Some(&url_parts::encode(&self.revision)));
        Ok(url)
    }

    fn url_with(&self, name: &str, value: &str) -> Result<Url, String> {
        let (scheme, path) = (self.hub.name(), encode_path(&self.path));
        // An owner may be called `datasets`.
        let is_plain = !KINDS
            .iter()
            .any(|kind| self.repository.starts_with(&format!("{kind}/")));
        let mut name_with_kind = if is_plain {
            self.short_name()
        } else {
            self.name()
        };
        if !self.has_owner() {
            let at = name_with_kind.len() - self.repository.len();
            name_with_kind.insert_str(at, &format!("{NO_OWNER}/"));
        }
        let query = [("endpoint", Some(&*self.endpoint)), (name, Some(value))];
        with_query(&format!("{scheme}://{name_with_kind}/{path}"), &query)
    }

    /// `KIND/OWNER/REPOSITORY`.
    pub fn name(&self) -> String {
        format!("{}/{}", self.kind, self.repository)
    }

    /// The name, in which a model needs no kind.
    pub(super) fn short_name(&self) -> String {
        if self.kind == KINDS[0] {
            self.repository.clone()
        } else {
            self.name()
        }
    }

    /// Another path and revision of this repository.
    #[must_use]
    pub fn at(&self, revision: &str, path: &str) -> Self {
        Self {
            revision: revision.to_owned(),
            path: path.to_owned(),
            ..self.clone()
        }
    }
}

/// The path of `url`, in which a revision is one segment. Hugging Face writes `@refs/pr/NUMBER` and `@refs/convert/NAME`
/// with plain slashes.
pub fn path_with_escaped_revision(url: &Url) -> String {
    let segments: Vec<_> = url.path().split('/').collect();
    let at = 1 + usize::from(url.host_str().is_some_and(|host| KINDS.contains(&host)));
    let is_special = |kind: &str, name: &str| {
        !name.is_empty()
            && (kind == "convert" || kind == "pr" && name.bytes().all(|it| it.is_ascii_digit()))
    };
    if let Some((front, [repository, kind, name, rest @ ..])) = segments.split_at_checked(at)
        && Hub::of(url) == Some(Hub::HuggingFace)
        && repository.ends_with("@refs")
        && is_special(kind, name)
    {
        let joined = format!("{repository}%2F{kind}%2F{name}");
        return [front, &[joined.as_str()], rest].concat().join("/");
    }
    url.path().to_owned()
}

fn repository(hub: Hub, owner: &str, name: &str) -> String {
    if hub == Hub::HuggingFace && owner == NO_OWNER {
        return name.to_owned();
    }
    format!("{owner}/{name}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_special_revisions_have_plain_slashes() {
        for (url, expected) in [
            ("hf://o/r@refs/pr/12", ("refs/pr/12", "")),
            ("hf://o/r@refs%2Fpr%2F1/a/", ("refs/pr/1", "a/")),
            (
                "hf://datasets/o/r@refs/convert/parquet/a/b",
                ("refs/convert/parquet", "a/b"),
            ),
            ("hf://o/r@refs/pr/a", ("refs", "pr/a")),
            ("hf://o/r/a@refs/pr/1", ("main", "a@refs/pr/1")),
        ] {
            let place = HubPath::of(&url.parse().unwrap()).unwrap().unwrap();
            assert_eq!((&*place.revision, &*place.path), expected, "{url}");
        }
    }
}

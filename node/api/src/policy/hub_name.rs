//! The repository, revision and path that a hub's name or web URL means.
//!
//! This reads more than a download accepts, because a rule may name a whole owner, and the proxy relays odd requests.

use dfnode_source::hubs::path_with_escaped_revision;
use url::Url;

use super::url_aliases::{decode, parameter};

const SCHEMES: [&str; 2] = ["hf", "modelscope"];
const KINDS: [&str; 3] = ["models", "datasets", "spaces"];

pub(super) struct HubName {
    scheme: &'static str,
    /// `KIND/OWNER/NAME/PATH`. Hubs ignore the case of all but the path.
    name: String,
    /// Empty if the URL does not say.
    pub(super) revision: String,
}

impl HubName {
    fn new(scheme: &'static str, repository: &[&str], revision: &str, path: &[&str]) -> Self {
        let has_kind = repository.first().is_some_and(|it| KINDS.contains(it));
        let kind = (!has_kind).then_some(&KINDS[0]);
        let parts = kind.into_iter().chain(repository);
        // A `-` stands for no owner.
        let parts = parts.filter(|it| !matches!(**it, "" | "-"));
        let repository: String = parts.flat_map(|it| [it, "/"]).collect();
        Self {
            scheme,
            name: repository.to_ascii_lowercase() + path.join("/").as_str(),
            revision: revision.to_owned(),
        }
    }

    /// Reads a URL with the scheme of a hub.
    pub(super) fn of_url(url: &Url) -> Option<Self> {
        let scheme = SCHEMES.into_iter().find(|it| *it == url.scheme())?;
        let decoded = segments(&format!(
            "/{}{}",
            url.host_str()?,
            path_with_escaped_revision(url)
        ));
        let mut all: Vec<_> = decoded.iter().map(String::as_str).collect();
        let length = (2 + usize::from(KINDS.contains(&all[0]))).min(all.len());
        let last = all[length - 1];
        let (last, in_name) = last.split_once('@').unwrap_or((last, ""));
        all[length - 1] = last;
        // A prepared request has its commit in the fragment.
        let commit = parameter(url, "digest").and_then(|_| url.fragment().map(decode));
        let revision = commit.or_else(|| parameter(url, "revision"));
        let revision = revision.as_deref().unwrap_or(in_name);
        Some(Self::new(scheme, &all[..length], revision, &all[length..]))
    }

    /// Reads the `path` of `url` below a server that is known to be a hub.
    pub(super) fn at_hub(scheme: &'static str, path: &str, url: &Url) -> Option<Self> {
        let decoded = SCHEMES.contains(&scheme).then(|| segments(path))?;
        let all: Vec<_> = decoded.iter().map(String::as_str).collect();
        let rest = match &all[..] {
            ["api", "v1", ..] => return Self::at_any_server(url),
            ["api", "resolve-cache", _, _, _, revision, path @ ..] => {
                return Some(Self::new(scheme, &all[2..5], revision, path));
            }
            rest => rest.strip_prefix(&["api"]).unwrap_or(rest),
        };
        let kinds = usize::from(KINDS.contains(rest.first()?));
        [2, 1].into_iter().find_map(|names| {
            let (repository, rest) = rest.split_at_checked(kinds + names)?;
            match rest {
                ["resolve" | "raw" | "blob", revision, path @ ..] => {
                    Some(Self::new(scheme, repository, revision, path))
                }
                ["revision" | "tree" | "xet-read-token", revision] => {
                    Some(Self::new(scheme, repository, revision, &[]))
                }
                [] | [""] if names == 2 => Some(Self::new(scheme, repository, "", &[])),
                _ => None,
            }
        })
    }

    /// Reads a web URL that has the form in which only hubs serve files.
    pub(super) fn at_any_server(url: &Url) -> Option<Self> {
        let decoded = segments(url.path());
        let all: Vec<_> = decoded.iter().map(String::as_str).collect();
        if let [.., "api", "v1", kind, owner, name, "repo"] = all[..] {
            let path: String = parameter(url, "FilePath")?
                .bytes()
                .map(char::from)
                .collect();
            let revision = parameter(url, "Revision").unwrap_or_default();
            return Some(Self::new(
                SCHEMES[1],
                &[kind, owner, name],
                &revision,
                &[&path],
            ));
        }
        let at = all.iter().skip(1).position(|it| *it == "resolve")? + 1;
        let with_kind = at.checked_sub(3).filter(|it| KINDS.contains(&all[*it]));
        let start = with_kind.unwrap_or_else(|| at.saturating_sub(2));
        let (revision, path) = all[at + 1..].split_first()?;
        Some(Self::new(SCHEMES[0], &all[start..at], revision, path))
    }

    pub(super) fn default_revision(&self) -> &'static str {
        if self.scheme == SCHEMES[0] {
            "main"
        } else {
            "master"
        }
    }

    /// Its key. An empty `server` or `revision` stands for any.
    pub(super) fn key(&self, server: &str, revision: &str) -> String {
        format!("{} {server} {revision} {}", self.scheme, self.name)
    }

    /// The keys of all rules that cover it.
    pub(super) fn keys(&self, server: &str, commit: Option<&str>) -> Vec<String> {
        let revisions = ["", &self.revision].into_iter().chain(commit);
        let both = |revision| [self.key("", revision), self.key(server, revision)];
        revisions.flat_map(both).collect()
    }
}

/// A revision may hold an escaped `/`, so a path is split before it is decoded.
fn segments(path: &str) -> Vec<String> {
    path.split('/').skip(1).map(decode).collect()
}

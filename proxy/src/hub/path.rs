//! Says what a request to a hub is for.

use dfnode_source::hubs::{Hub, HubPath};
use hyper::Uri;
use percent_encoding::percent_decode_str;
use url::form_urlencoded;

use crate::tools::HubSite;

/// What a request is for.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum HubRoute {
    File(HubPath),
    /// A file that no URL of the node names.
    OtherFile,
    /// A repository's description or a list of its files, with its top folder if its name is valid.
    Listing(Option<HubPath>),
}

impl HubRoute {
    /// Returns `None` for everything else, such as uploads, searches and the hub's registry.
    pub(crate) fn of(site: &HubSite, uri: &Uri) -> Option<Self> {
        let path = uri.path().strip_prefix(&site.prefix)?.strip_prefix('/')?;
        let segments: Vec<_> = path.split('/').collect();
        let query = uri.query().unwrap_or_default();
        let top = |kind, owner, name| HubPath::top(site.hub, &site.endpoint, kind, owner, name);
        let file = |place: Option<HubPath>| {
            let is_file = |place: &HubPath| !place.path.split('/').any(str::is_empty);
            let place = place.filter(|place| is_file(place) && place.is_exact());
            Some(place.map_or(Self::OtherFile, Self::File))
        };
        let short = |kind, name| HubPath::top_without_owner(&site.endpoint, kind, name);
        let resolved = |top: Option<HubPath>, revision, path: &[&str]| {
            let top = top.filter(|_| matches!(query, "" | "download=true"))?;
            Some(top.at(&decode(revision)?, &decode(&path.join("/"))?))
        };
        match (site.hub, &segments[..]) {
            (Hub::HuggingFace, ["api", kind @ ("models" | "datasets" | "spaces"), rest @ ..]) => {
                match rest {
                    [owner, name] | [owner, name, "revision" | "tree" | "paths-info", ..] => {
                        Some(Self::Listing(top(kind, owner, name)))
                    }
                    [name] | [name, "revision" | "tree" | "paths-info", ..] => {
                        Some(Self::Listing(short(kind, name)))
                    }
                    _ => None,
                }
            }
            (Hub::ModelScope, ["api" | "openapi", "v1", kind, owner, name, rest @ ..]) => {
                match rest {
                    ["repo"] => file(top(kind, owner, name).and_then(|top| queried(&top, query))),
                    [] | ["revisions"] | ["repo", "files" | "tree"] => {
                        Some(Self::Listing(Some(top(kind, owner, name)?)))
                    }
                    _ => None,
                }
            }
            (_, ["api" | "v2", ..]) => None,
            (
                _,
                [
                    kind @ ("models" | "datasets" | "spaces"),
                    owner,
                    name,
                    "resolve",
                    revision,
                    path @ ..,
                ],
            ) => file(resolved(top(kind, owner, name), revision, path)),
            (Hub::HuggingFace, [owner, name, "resolve", revision, path @ ..])
                if !matches!(*owner, "datasets" | "spaces") =>
            {
                file(resolved(top("models", owner, name), revision, path))
            }
            (Hub::HuggingFace, [kind @ "datasets", name, "resolve", revision, path @ ..]) => {
                file(resolved(short(kind, name), revision, path))
            }
            (Hub::HuggingFace, [name, "resolve", revision, path @ ..]) => {
                file(resolved(short("models", name), revision, path))
            }
            (Hub::HuggingFace, [_, "resolve", ..] | [_, _, "resolve", ..]) => Some(Self::OtherFile),
            _ => None,
        }
    }
}

/// What a request to the API of Hugging Face asks of a repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ApiQuery {
    /// Its commit, and the names of its files.
    Description,
    Folder {
        is_recursive: bool,
    },
    /// The files and folders that the body names.
    Paths,
}

impl ApiQuery {
    /// Also returns the revision and folder. Returns `None` for a later page.
    pub(super) fn of(top: &HubPath, uri: &Uri) -> Option<(Self, HubPath)> {
        let (_, rest) = uri.path().split_once(&format!("/api/{}", top.name()))?;
        let mut query = form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
        let is_recursive = { query }
            .any(|(name, value)| name == "recursive" && matches!(&*value, "true" | "True" | "1"));
        let segments: Vec<_> = rest.trim_end_matches('/').split('/').skip(1).collect();
        let (listing, revision, folder) = match segments[..] {
            _ if query.any(|(name, _)| name == "cursor") => return None,
            [] => return Some((Self::Description, top.clone())),
            ["revision", ref revision @ ..] => (Self::Description, revision.join("/"), &[][..]),
            ["paths-info", revision] => (Self::Paths, revision.to_owned(), &[][..]),
            ["tree", revision, ref folder @ ..] => {
                (Self::Folder { is_recursive }, revision.to_owned(), folder)
            }
            _ => return None,
        };
        let folder = decode(&[folder, &[""]].concat().join("/"))?;
        let place = top.at(&decode(&revision)?, &folder);
        place.is_exact().then_some((listing, place))
    }
}

fn decode(text: &str) -> Option<String> {
    Some(percent_decode_str(text).decode_utf8().ok()?.into_owned())
}

/// The file that ModelScope's query names.
fn queried(top: &HubPath, query: &str) -> Option<HubPath> {
    let (mut revision, mut path) = (None, None);
    for (name, value) in form_urlencoded::parse(query.as_bytes()) {
        let repeated = match &*name {
            "Revision" => revision.replace(value),
            "FilePath" => path.replace(value),
            "Source" => None,
            "View" if value.eq_ignore_ascii_case("false") => None,
            _ => return None,
        };
        if repeated.is_some() {
            return None;
        }
    }
    Some(top.at(&revision?, &path?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(hub: Hub, path: &str) -> String {
        let site = HubSite::new(hub, &"https://h/at".parse().unwrap());
        match HubRoute::of(&site, &format!("/at{path}").parse().unwrap()) {
            Some(HubRoute::File(it)) => format!("{} {} {}", it.name(), it.revision, it.path),
            Some(HubRoute::Listing(top)) => format!("list {:?}", top.map(|top| top.name())),
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn the_paths_of_hugging_face_are_known() {
        for (path, expected) in [
            ("/o/r/resolve/main/a/b%20c", "models/o/r main a/b c"),
            (
                "/datasets/o/r/resolve/refs%2Fpr%2F1/a?download=true",
                "datasets/o/r refs/pr/1 a",
            ),
            ("/api/models/o/r/tree/main", "list Some(\"models/o/r\")"),
            ("/api/models/gpt2/tree/main", "list Some(\"models/gpt2\")"),
            ("/gpt2/resolve/main/a", "models/gpt2 main a"),
            ("/datasets/squad/resolve/main/a", "datasets/squad main a"),
            ("/o/r/resolve/main/a?other=1", "Some(OtherFile)"),
            ("/o/r/resolve/main/%2e%2e/a", "Some(OtherFile)"),
            ("/o/r/resolve/main/a//b", "Some(OtherFile)"),
            ("/o/r@x/resolve/main/a", "Some(OtherFile)"),
            ("/api/models/o/r/commit/main", "None"),
            ("/v2/o/resolve/blobs/a", "None"),
        ] {
            assert_eq!(target(Hub::HuggingFace, path), expected, "{path}");
        }
    }

    #[test]
    fn the_paths_of_modelscope_are_known() {
        for (path, expected) in [
            (
                "/api/v1/models/o/r/repo?Revision=v1&FilePath=a%2Fb+c",
                "models/o/r v1 a/b c",
            ),
            ("/models/o/r/resolve/master/a", "models/o/r master a"),
            (
                "/api/v1/models/o/r/repo?Revision=v1&FilePath=a&FilePath=b",
                "Some(OtherFile)",
            ),
            ("/api/v1/models/o/r/repo/files", "list Some(\"models/o/r\")"),
            ("/api/v1/login", "None"),
        ] {
            assert_eq!(target(Hub::ModelScope, path), expected, "{path}");
        }
    }
}

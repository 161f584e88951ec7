//! Recognizes a repository in the web URLs of its hub, in the spellings that hubs take for the same.
//!
//! This is generous, so it may only take rights away. It must never decide what a caller gets.

use url::Url;

use super::{Hub, HubPath};
use crate::backends::url_parts::decode;

/// What may stand before the kind of a repository.
const API: [&str; 4] = ["api", "openapi", "v1", "resolve-cache"];
/// What follows the name in a request for files or listings.
const READS: [&str; 8] = [
    "resolve",
    "raw",
    "blob",
    "revision",
    "revisions",
    "tree",
    "repo",
    "xet-read-token",
];

/// The host names of each vendor's hub, the usual one first.
const VENDORS: [&[&str]; 2] = [
    &["huggingface.co", "www.huggingface.co", "hf.co"],
    &["modelscope.cn", "www.modelscope.cn"],
];

/// The usual name of a vendor's hub for any of its names, and any other `host` unchanged.
pub fn usual_host(host: &str) -> &str {
    let same = VENDORS.into_iter().find(|names| names.contains(&host));
    same.map_or(host, |names| names[0])
}

/// All names of a [server](server_of).
pub fn names_of_server(server: &str) -> Vec<String> {
    let same = VENDORS.into_iter().find(|names| names[0] == server);
    same.unwrap_or(&[server])
        .iter()
        .map(|it| (*it).to_owned())
        .collect()
}

/// The [usual host](usual_host) of `url`, and its port unless that is the default. It is the same for `http` and `https`.
pub fn server_of(url: &Url) -> String {
    let host = usual_host(url.host_str().unwrap_or_default().trim_end_matches('.'));
    url.port()
        .map_or_else(|| host.to_owned(), |port| format!("{host}:{port}"))
}

/// A text that ends in `/` and the path of the file, if `url` asks a hub for one.
pub fn ending_in_file(url: &Url) -> String {
    let named = url.query_pairs().find(|(name, _)| name == "FilePath");
    named.map_or_else(|| decode(url.path()), |(_, path)| format!("/{path}"))
}

fn words(path: &str) -> Vec<String> {
    let path = decode(path).to_lowercase();
    let words = path.split('/').filter(|it| !it.is_empty());
    words.map(str::to_owned).collect()
}

impl HubPath {
    /// The file that a web URL means, if it has the form in which hubs serve files.
    pub fn of_web_url(url: &Url) -> Option<Self> {
        let decoded: Vec<_> = url.path().split('/').map(decode).collect();
        let all: Vec<_> = decoded.iter().map(String::as_str).collect();
        let top = |hub, prefix: &[&str], [kind, owner, name]: [&str; 3]| {
            let endpoint = format!("{}{}", url.origin().ascii_serialization(), prefix.join("/"));
            Self::top(hub, &endpoint, kind, owner, name)
        };
        if let [ref prefix @ .., "api", "v1", kind, owner, name, "repo"] = all[..] {
            let value = |key| Some(url.query_pairs().find(|it| it.0 == key)?.1.into_owned());
            let top = top(Hub::ModelScope, prefix, [kind, owner, name])?;
            return Some(top.at(
                value("Revision").as_ref().unwrap_or(&top.revision),
                &value("FilePath")?,
            ));
        }
        let (repository, rest) = all.split_at(all.iter().position(|it| *it == "resolve")?);
        let top = match *repository {
            [ref prefix @ .., kind @ ("datasets" | "spaces"), owner, name] => {
                top(Hub::HuggingFace, prefix, [kind, owner, name])
            }
            [ref prefix @ .., owner, name] => {
                top(Hub::HuggingFace, prefix, ["models", owner, name])
            }
            _ => None,
        };
        Some(top?.at(rest.get(1)?, &rest[2..].join("/")))
    }

    /// The URL of the repository, which is the same for all its spellings.
    pub fn in_any_spelling(&self) -> Option<Url> {
        let hub: Url = self.endpoint.parse().ok()?;
        let path = words(&format!("{}/{}", hub.path(), self.name())).join("/");
        format!("https://{}/{path}", server_of(&hub)).parse().ok()
    }

    /// Whether a GET of `url`, which is on the hub's [server](server_of), needs only the right to read this repository.
    pub fn is_read_by(&self, url: &Url) -> bool {
        let after_name = || {
            let prefix = words(self.endpoint.parse::<Url>().ok()?.path());
            let path = words(url.path());
            let rest = path.strip_prefix(&prefix[..])?;
            let rest = &rest[rest
                .iter()
                .take_while(|it| API.contains(&it.as_str()))
                .count()..];
            let after = |name: String| rest.strip_prefix(&words(&name)[..]);
            let after = after(self.name()).or_else(|| after(self.short_name()));
            after.map(<[String]>::to_vec)
        };
        after_name().is_some_and(|rest| match &rest[..] {
            [] => true,
            [only] if only == "auth-check" => true,
            [first, ..] => READS.contains(&first.as_str()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_web_url_leads_back_to_its_place() {
        for name in [
            "hf://o/r@pr%2F1/d/a b",
            "hf://datasets/o/r/a?endpoint=http://h:8/at",
            "modelscope://o/r@v1/d/a",
        ] {
            let place = HubPath::of(&name.parse().unwrap()).unwrap().unwrap();
            assert_eq!(
                HubPath::of_web_url(&place.served_at().unwrap()),
                Some(place)
            );
        }
    }

    #[test]
    fn a_repository_is_known_in_any_spelling() {
        let url = "hf://Team/model/?endpoint=https://hub.test/at";
        let place = HubPath::of(&url.parse().unwrap()).unwrap().unwrap();
        for (path, expected) in [
            ("/at/team/MODEL/resolve/main/a?other=1", true),
            ("/at//%74eam%2Fmodel/x/../raw/main/a", true),
            ("/at/api/models/team/model/", true),
            ("/at/api/models/team/model/auth-check", true),
            ("/at/api/v1/models/team/model/repo?FilePath=a", true),
            ("/at/api/models/team/model/auth-check/write", false),
            ("/at/api/models/team/model/xet-write-token/main", false),
            ("/at/datasets/team/model/resolve/main/a", false),
            ("/at/team/model-2/resolve/main/a", false),
            ("/at/o/r/resolve/main/team/model", false),
            ("/other/team/model/resolve/main/a", false),
        ] {
            let url = format!("http://HUB.test.:80{path}").parse().unwrap();
            assert_eq!(server_of(&url), "hub.test");
            assert_eq!(place.is_read_by(&url), expected, "{path}");
        }
    }
}

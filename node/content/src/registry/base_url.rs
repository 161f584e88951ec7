//! Where a registry's `/v2/` is found.

use dfnode_http::origin::Origin;
use url::Url;

/// An origin, and the path below which it serves a registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BaseUrl {
    /// The server.
    pub origin: Origin,
    /// Empty, or segments that each begin with a slash.
    pub prefix: String,
}

impl BaseUrl {
    /// A final `/v2` is optional, as in the mirrors of container engines.
    pub fn of_url(url: &Url) -> Option<Self> {
        let path = url.path().trim_end_matches('/');
        Some(Self {
            origin: Origin::of_url(url)?,
            prefix: path.strip_suffix("/v2").unwrap_or(path).to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_prefix_ends_before_the_api() {
        for (path, prefix) in [("", ""), ("/v2/", ""), ("/a/b/", "/a/b"), ("/a/v2", "/a")] {
            let url = format!("https://r.example{path}").parse().unwrap();
            assert_eq!(BaseUrl::of_url(&url).unwrap().prefix, prefix);
        }
    }
}

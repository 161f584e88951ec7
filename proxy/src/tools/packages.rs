//! Recognizes the files of package managers, by the table in `packages.txt`.
//!
//! The proxy follows a package server's redirect and shares its target. The client gets the redirect itself if that
//! leads to an error or a web page, or if the request had a login and the target has no signature.

use std::sync::LazyLock;

use dfnode_content::upstream::head;
use dfnode_node::outbound::HostPattern;
use hyper::{Request, Uri};
use regex::RegexSet;

use crate::origin::Authority;

const TABLE: &str = include_str!("packages.txt");

static PATHS: LazyLock<RegexSet> =
    LazyLock::new(|| RegexSet::new(rows("path ")).expect("the patterns are constant"));

fn rows(kind: &'static str) -> impl Iterator<Item = &'static str> {
    TABLE.lines().filter_map(move |row| row.strip_prefix(kind))
}

pub(super) fn hosts() -> impl Iterator<Item = &'static str> {
    rows("host ")
}

/// Whether `host` is a public server of packages.
pub(crate) fn is_server(host: &Authority) -> bool {
    hosts().any(|name| name.parse::<HostPattern>().is_ok_and(|it| it.matches(host)))
}

/// The request to share, if `request` is for a package. apt writes `/./` for a flat repository, which no URL can hold.
pub(crate) fn shared_request(request: &Request<()>) -> Option<Request<()>> {
    let uri = request.uri();
    if !PATHS.is_match(uri.path()) {
        return None;
    }
    let segments = uri.path().split('/').filter(|segment| *segment != ".");
    let path = segments.collect::<Vec<_>>().join("/");
    let query = uri.query().map(|query| format!("?{query}"));
    let mut plain = head(request);
    *plain.uri_mut() = Uri::try_from(path + &query.unwrap_or_default()).ok()?;
    Some(plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shared(path: &str) -> Option<String> {
        let request = Request::get(path).body(()).unwrap();
        shared_request(&request).map(|request| request.uri().to_string())
    }

    #[test]
    fn every_row_is_valid() {
        assert!(hosts().all(|host| host.parse::<HostPattern>().is_ok()));
        let is_row = |row: &&str| !row.is_empty() && !row.starts_with('#');
        let count = TABLE.lines().filter(is_row).count();
        assert_eq!(hosts().count() + PATHS.len(), count);
    }

    #[test]
    fn the_files_of_each_manager_are_shared() {
        for path in [
            "/debian/pool/main/c/curl/curl_8.1%2bdeb12_amd64.deb",
            "/9/BaseOS/x86_64/os/Packages/c/curl-7.76.1-29.el9.x86_64.rpm",
            "/alpine/v3.20/main/x86_64/curl-8.9.1-r0.apk",
            "/packages/aa/bb/cc/six-1.16.0-py2.py3-none-any.whl",
            "/packages/aa/bb/cc/six-1.16.0.tar.gz",
            "/conda-forge/linux-64/zlib-1.3.1-h4_1.conda",
            "/conda-forge/noarch/six-1.16.0-py_0.tar.bz2",
            "/@types/node/-/node-22.0.0.tgz",
            "/maven2/junit/junit/4.13.2/junit-4.13.2.jar",
            "/modules.test/x/text/@v/v0.14.0.zip",
            "/crates/serde/1.0.0/download",
            &format!("/a/b.git/info/lfs/objects/{}?token=1", "c".repeat(64)),
        ] {
            assert_eq!(shared(path).as_deref(), Some(path));
        }
        assert_eq!(shared("/flat/././a.deb").as_deref(), Some("/flat/a.deb"));
    }

    #[test]
    fn no_index_is_shared() {
        for path in [
            "/debian/dists/stable/InRelease",
            "/debian/dists/stable/main/binary-amd64/Packages.xz",
            "/9/BaseOS/x86_64/os/repodata/repomd.xml",
            "/alpine/v3.20/main/x86_64/APKINDEX.tar.gz",
            "/simple/six/",
            "/conda-forge/noarch/repodata.json.bz2",
            "/left-pad",
            "/maven2/junit/junit/maven-metadata.xml",
            "/modules.test/x/text/@v/list",
            "/se/rd/serde",
        ] {
            assert_eq!(shared(path), None, "{path}");
        }
    }
}

//! Content that is named by its digest, as registries of container images name it.

use dfnode_tracker::{Digest, TaskId, VersionId};
use url::Url;

/// A digest and the authority that it was requested from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContentName {
    /// The content's digest. It names the same task on every node, regardless of the authority.
    pub digest: Digest,
    /// The server that authorized the caller: `scheme://host:port`, plus a hash of the URL's query if it has one. The
    /// query matters because it selects the upstream registry of a mirror.
    ///
    /// An authorization is valid only for this authority. Bytes read elsewhere are served only after they have matched
    /// the digest, and this authority has proved that it holds them. Otherwise anyone could forge or authorize any digest
    /// with a server of their own.
    pub authority: String,
}

impl ContentName {
    /// The content that `url` gives under `digest`.
    pub fn new(digest: Digest, url: &Url) -> Self {
        let mut authority = authority(url);
        if let Some(query) = url.query() {
            let hash = blake3::hash(query.as_bytes()).to_hex();
            authority.push('?');
            authority.push_str(&hash);
        }
        Self { digest, authority }
    }

    /// The version of the content that this authority gives.
    #[doc(hidden)]
    pub fn version(&self) -> VersionId {
        VersionId::of_content(&self.digest, &self.authority)
    }

    /// The task that only callers of this authority use.
    #[doc(hidden)]
    pub fn own_task(&self) -> TaskId {
        TaskId::of_authority(self.version())
    }
}

/// Returns `scheme://host:port` for a URL, always with the port.
pub fn authority(url: &Url) -> String {
    let port = url.port_or_known_default().unwrap_or_default();
    format!(
        "{}://{}:{port}",
        url.scheme(),
        url.host_str().unwrap_or_default()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mirrors_registries_are_told_apart() {
        let of = |url: &str| ContentName::new(Digest::Sha256([1; 32]), &url.parse().unwrap());
        let plain = of("http://m.example/v2/a/blobs/x");
        assert_eq!(plain.authority, "http://m.example:80");
        let one = of("http://m.example/v2/a/blobs/x?ns=a");
        assert_eq!(one, of("http://m.example/v2/b/blobs/x?ns=a"));
        for other in [plain, of("http://m.example/v2/a/blobs/x?ns=b")] {
            assert_ne!(one.version(), other.version());
        }
    }
}

//! One server in a `hosts.toml`: a mirror, or the registry itself.

use std::path::{Path, PathBuf};

use toml_edit::Item;
use url::Url;

use crate::config_formats::{entries, strings};

/// A server's URL and settings. An empty URL means the registry in the image's name.
#[derive(Clone, Copy)]
pub(super) struct ServerEntry<'a> {
    pub(super) url: &'a str,
    pub(super) settings: &'a Item,
}

impl<'a> ServerEntry<'a> {
    /// Whether the engine uses it for `pull` or `resolve`.
    pub(super) fn can(self, capability: &str) -> bool {
        let all = strings(self.settings.get("capabilities"));
        all.is_empty() || all.iter().any(|one| one.eq_ignore_ascii_case(capability))
    }

    /// Returns the URL before a repository's name, as containerd computes it.
    pub(super) fn api_root(self) -> Option<String> {
        let url = parse(self.url)?;
        let path = url.path().trim_end_matches('/');
        let is_whole = self.is_set("override_path") || path.ends_with("/v2");
        let end = if is_whole { "" } else { "/v2" };
        Some(format!("{}{path}{end}", url.origin().ascii_serialization()))
    }

    /// Whether it speaks TLS, with a certificate that the engine does not verify.
    pub(super) fn is_unverified(self) -> bool {
        self.is_set("skip_verify") && !self.url.starts_with("http://")
    }

    pub(super) fn has_client_certificate(self) -> bool {
        self.settings.get("client").is_some()
    }

    pub(super) fn headers(self) -> Vec<(&'a str, &'a Item)> {
        entries(self.settings.get("header"))
    }

    /// Whether it is Dragonfly's proxy, which has nothing that the registry lacks.
    pub(super) fn is_dragonfly(self) -> bool {
        let mut names = self.headers().into_iter();
        names.any(|(name, _)| name.to_lowercase().starts_with("x-dragonfly-"))
    }

    /// Returns the files of its certificate authorities.
    pub(super) fn authorities(self, folder: &Path) -> Vec<PathBuf> {
        let names = strings(self.settings.get("ca")).into_iter();
        names.map(|name| folder.join(name)).collect()
    }

    fn is_set(self, key: &str) -> bool {
        self.settings.get(key).and_then(Item::as_bool) == Some(true)
    }
}

fn parse(url: &str) -> Option<Url> {
    let scheme = if url.contains("://") { "" } else { "https://" };
    let url = Url::parse(&format!("{scheme}{url}")).ok()?;
    ["http", "https"].contains(&url.scheme()).then_some(url)
}

/// Returns `HOST` or `HOST:PORT` of the server that a URL names. It never holds a password.
pub(crate) fn server_name(url: &str) -> Option<String> {
    let url = parse(url)?;
    let host = match url.host_str()? {
        "docker.io" | "index.docker.io" => "registry-1.docker.io",
        other => other,
    };
    let port = url.port().map(|port| format!(":{port}"));
    Some(format!("{host}{}", port.unwrap_or_default()))
}

/// Whether `url` is the registry itself.
pub(crate) fn is_registry(url: &str, registry: &str) -> bool {
    let normal = |url: &str| {
        let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
        let name = rest
            .trim_end_matches('/')
            .trim_end_matches("/v2")
            .trim_end_matches(":443");
        name.replace("registry-1.docker.io", "docker.io")
            .replace("index.docker.io", "docker.io")
    };
    normal(url) == normal(registry)
}

/// Whether a URL, a registry's name or a network is `localhost` or a loopback address.
pub(crate) fn is_loopback(url: &str) -> bool {
    url.starts_with("::1/")
        || parse(url).is_some_and(|url| match url.host() {
            Some(url::Host::Domain(name)) => name == "localhost",
            Some(url::Host::Ipv4(address)) => address.is_loopback(),
            Some(url::Host::Ipv6(address)) => address.is_loopback(),
            None => false,
        })
}

/// Whether `url` uses plain HTTP where the node assumes TLS, which is everywhere but on loopback.
pub(crate) fn is_plain_http(url: &str) -> bool {
    url.starts_with("http://") && !is_loopback(url)
}

//! Where the node belongs among a registry's servers, and which of them it reads from.
//!
//! Every server that the engine asked is still asked in the same order. The node takes over the end of that list, from
//! behind the last mirror that it cannot use up to the registry.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use toml_edit::Item;

use super::HostsFile;
use super::entry::{ServerEntry, is_loopback, is_plain_http, is_registry, server_name};
use crate::engine::DEFAULT_HOSTS;
use crate::finding::Finding;
use crate::host_files::HostFiles;
use crate::plan::PlanInput;

/// The node refuses a request that names more mirrors.
const MAX_MIRRORS: usize = 16;

/// Why the node cannot serve a registry.
#[derive(Clone, Copy, Debug)]
pub(crate) enum UnservedReason {
    Insecure,
    Credentials,
    OtherServer,
}

impl UnservedReason {
    /// Describes the obstacle for a registry that `source` configures.
    pub(crate) fn finding(self, registry: &str, source: &Path) -> Finding {
        let (cause, remedy) = match self {
            Self::Insecure => (
                "allows plain HTTP or an unverified certificate",
                "serve the registry with a certificate that this host can verify, and remove that setting",
            ),
            Self::Credentials => (
                "has credentials or a client certificate that a mirror does not get",
                "give a password with each pull instead, as imagePullSecrets do",
            ),
            Self::OtherServer => (
                "limits the path or capabilities of its `server`",
                "list that server as a mirror, [host.\"URL\"]",
            ),
        };
        Finding::new(
            format!(
                "pulls from {registry} bypass the node, because {} {cause}",
                source.display()
            ),
            remedy,
        )
    }
}

/// How the node serves one registry.
#[derive(Default)]
pub(crate) struct MirrorChain {
    /// How many of the other entries stay before the node's.
    pub(super) position: usize,
    /// The mirrors among those, and why the node cannot use the last of them.
    pub(crate) unshared: Option<(Vec<String>, &'static str)>,
    /// The mirrors that the node reads through, as it expects them in a header.
    pub(crate) mirrors: Vec<String>,
    /// The registry's URL, unless the node finds it from the image's name.
    pub(crate) registry_url: Option<String>,
    /// The headers that the engine sends to the registry.
    pub(super) headers: Vec<(String, Item)>,
    /// The registry's certificate authorities. The engine needs them for the token server that the node refers it to.
    pub(super) ca: Vec<PathBuf>,
    /// The authorities that the node must trust, for each server. The name is `None` if any registry may be meant.
    pub(crate) trust: BTreeMap<Option<String>, Vec<PathBuf>>,
}

impl MirrorChain {
    /// Finds the route for the registry that `file` configures.
    pub(crate) fn of(
        context: &PlanInput<'_>,
        file: &HostsFile,
        registry: &str,
    ) -> Result<Self, UnservedReason> {
        let mut others = file.mirrors();
        others.retain(|entry| !context.is_node(entry.url));
        let mut server = file.server();
        if context.is_node(server.url) {
            server.url = "";
        }
        let is_own =
            |entry: &ServerEntry<'_>| entry.url.is_empty() || is_registry(entry.url, registry);
        let serves_all = |entry: &ServerEntry<'_>| entry.can("pull") && entry.can("resolve");
        let end = others
            .iter()
            .position(|entry| is_own(entry) && serves_all(entry));
        let last = end.map_or(server, |index| others[index]);
        if !serves_all(&last) {
            return Err(UnservedReason::OtherServer);
        }
        let mut route = Self {
            registry_url: registry_url(last, registry)?,
            ..Self::default()
        };
        let own = others.iter().copied().chain([server]).filter(is_own);
        for entry in own.chain([last]) {
            check_access(entry)?;
            route.ca.extend(entry.authorities(&file.folder));
        }
        route.ca.sort();
        route.ca.dedup();
        let name = match last.url {
            "" if registry == DEFAULT_HOSTS => None,
            "" => server_name(registry),
            url => server_name(url),
        };
        route.trust.insert(name, route.ca.clone());
        let mirrors = &others[..end.unwrap_or(others.len())];
        route.add_mirrors(&context.host, &file.folder, mirrors);
        let headers = last.headers();
        // The node would send the registry's headers, which may hold credentials, to the mirrors too.
        if !headers.is_empty() && !route.mirrors.is_empty() {
            return Err(UnservedReason::Credentials);
        }
        let copy = |(name, value): (&str, &Item)| (name.to_owned(), value.clone());
        route.headers = headers.into_iter().map(copy).collect();
        Ok(route)
    }

    fn add_mirrors(&mut self, host: &HostFiles, folder: &Path, mirrors: &[ServerEntry<'_>]) {
        let is_used = |entry: &&ServerEntry<'_>| entry.can("pull") && !entry.is_dragonfly();
        let last_unusable = mirrors.iter().enumerate().rev().find_map(|(index, entry)| {
            let excess = (mirrors.len() - index > MAX_MIRRORS)
                .then_some("exceeds the number of mirrors that the node can use");
            Some((index, why_unusable(host, folder, *entry).or(excess)?))
        });
        if let Some((index, why)) = last_unusable {
            self.position = index + 1;
            let ahead = mirrors[..=index].iter().filter(is_used);
            let names: Vec<_> = ahead.filter_map(|entry| server_name(entry.url)).collect();
            self.unshared = (!names.is_empty()).then_some((names, why));
        }
        for entry in mirrors[self.position..].iter().filter(is_used) {
            let limit = if entry.can("resolve") { "" } else { ";digests" };
            self.mirrors
                .extend(entry.api_root().map(|root| root + limit));
            let files = self.trust.entry(server_name(entry.url)).or_default();
            files.extend(entry.authorities(folder));
        }
    }
}

/// Fails if the engine reaches the registry in a way that the node cannot.
fn check_access(entry: ServerEntry<'_>) -> Result<(), UnservedReason> {
    let mut headers = entry.headers().into_iter();
    if entry.is_unverified() {
        Err(UnservedReason::Insecure)
    } else if entry.has_client_certificate()
        || headers.any(|(name, _)| name.eq_ignore_ascii_case("authorization"))
    {
        Err(UnservedReason::Credentials)
    } else {
        Ok(())
    }
}

fn registry_url(entry: ServerEntry<'_>, registry: &str) -> Result<Option<String>, UnservedReason> {
    if entry.url.is_empty() {
        return Ok(None);
    }
    let root = entry.api_root().ok_or(UnservedReason::OtherServer)?;
    let url = root
        .strip_suffix("/v2")
        .ok_or(UnservedReason::OtherServer)?;
    let is_local_tls = is_loopback(url) && url.starts_with("https://");
    let is_assumed = is_registry(entry.url, registry) && !is_plain_http(url) && !is_local_tls;
    Ok((!is_assumed).then(|| url.to_owned()))
}

/// Returns why the node cannot ask a mirror as the engine does.
fn why_unusable(host: &HostFiles, folder: &Path, entry: ServerEntry<'_>) -> Option<&'static str> {
    let is_unreadable = |file: &PathBuf| host.text(file).is_empty();
    if entry.is_dragonfly() {
        None
    } else if !entry.can("pull") {
        entry.can("resolve").then_some("only resolves tags")
    } else if entry.is_unverified() {
        Some("has an unverified certificate")
    } else if entry.has_client_certificate() {
        Some("needs a client certificate")
    } else if !entry.headers().is_empty() {
        Some("has headers of its own")
    } else if entry.authorities(folder).iter().any(is_unreadable) {
        Some("has a `ca` file that dfnode cannot read")
    } else if entry
        .api_root()
        .is_none_or(|root| root.contains([',', ';']))
    {
        Some("has an unusual URL")
    } else {
        None
    }
}

//! One registry's `hosts.toml`, which lists its mirrors in the order in which they are tried.

use std::path::{Path, PathBuf};

use toml_edit::{Array, DocumentMut, Item, TableLike, Value};
use url::Url;

use crate::documents::{self, entries, strings};
use crate::engine::HOSTS_FILE;
use crate::finding::Finding;
use crate::host::Host;
use crate::plan::Context;

/// Why the node cannot serve a registry.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Obstacle {
    Insecure,
    Credentials,
    OtherServer,
}

impl Obstacle {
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
                "sends them to another server",
                "name that server in the images' names",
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

/// The settings in one registry's folder.
pub(crate) struct HostsFile {
    folder: PathBuf,
    document: DocumentMut,
}

impl HostsFile {
    /// Reads a folder. Its certificate files count only without a `hosts.toml`, so they become settings.
    pub(crate) fn load(host: &Host, folder: &Path) -> Result<Self, Finding> {
        let path = folder.join(HOSTS_FILE);
        let mut document = documents::toml(&path, &host.read(&path)?.unwrap_or_default())?;
        let name = |path: &PathBuf| path.display().to_string();
        let pair = |certificate: &PathBuf| -> Array {
            let key = Some(certificate.with_extension("key")).filter(|key| host.has(key));
            [
                name(certificate),
                key.as_ref().map(name).unwrap_or_default(),
            ]
            .into_iter()
            .collect()
        };
        let authorities: Array = host.list(folder, ".crt").iter().map(name).collect();
        let clients: Array = host.list(folder, ".cert").iter().map(pair).collect();
        for (key, files) in [("ca", authorities), ("client", clients)] {
            if !files.is_empty() && !document.contains_key("host") && !document.contains_key(key) {
                document.insert(key, files.into());
            }
        }
        Ok(Self {
            folder: folder.to_owned(),
            document,
        })
    }

    /// Makes its paths absolute, so that it works in another folder.
    pub(crate) fn relocate(&mut self) {
        make_absolute(self.document.as_table_mut(), &self.folder);
        // containerd 1.6 ignores a file without this table.
        self.document.entry("host").or_insert_with(toml_edit::table);
    }

    /// Returns the mirrors' URLs and settings.
    pub(crate) fn mirrors(&self) -> Vec<(&str, &Item)> {
        entries(self.document.get("host"))
    }

    /// Whether the engine asks the node first.
    pub(crate) fn starts_with_node(&self, context: &Context<'_>) -> bool {
        self.mirrors().first().is_some_and(|(url, settings)| {
            let capabilities = strings(settings.get("capabilities"));
            context.is_node(url) && (capabilities.is_empty() || capabilities.contains(&"pull"))
        })
    }

    fn server(&self) -> &str {
        self.document
            .get("server")
            .and_then(Item::as_str)
            .unwrap_or_default()
    }

    /// Returns the URLs and settings with which the registry itself is reached.
    fn own_entries(&self, registry: &str) -> Vec<(&str, &Item)> {
        let mut all = self.mirrors();
        all.retain(|(url, _)| is_registry(url, registry));
        all.push((self.server(), self.document.as_item()));
        all
    }

    /// Returns why the node cannot reach the registry as the engine does.
    pub(crate) fn obstacle(&self, registry: &str) -> Option<Obstacle> {
        if !self.server().is_empty() && !is_registry(self.server(), registry) {
            return Some(Obstacle::OtherServer);
        }
        self.own_entries(registry)
            .into_iter()
            .find_map(|(url, settings)| {
                let mut headers = entries(settings.get("header")).into_iter();
                if is_plain_http(url)
                    || settings.get("skip_verify").and_then(Item::as_bool) == Some(true)
                {
                    Some(Obstacle::Insecure)
                } else if settings.get("client").is_some()
                    || headers.any(|(name, _)| name.eq_ignore_ascii_case("authorization"))
                {
                    Some(Obstacle::Credentials)
                } else {
                    None
                }
            })
    }

    /// Returns the files of the registry's certificate authorities.
    pub(crate) fn authorities(&self, registry: &str) -> Vec<PathBuf> {
        let names = self
            .own_entries(registry)
            .into_iter()
            .flat_map(|(_, settings)| strings(settings.get("ca")));
        names.map(|name| self.folder.join(name)).collect()
    }

    /// Returns the text with these mirrors before all others.
    pub(crate) fn with_first(mut self, urls: &[String]) -> Result<String, Finding> {
        if let Some(mirrors) = self
            .document
            .get_mut("host")
            .and_then(Item::as_table_mut)
            .filter(|_| !urls.is_empty())
        {
            mirrors.retain(|url, _| !urls.iter().any(|first| first == url));
            mirrors.set_implicit(true);
        }
        let old = self.document.to_string();
        // A bracket starts the first table unless the text before it is incomplete, as inside an array.
        let is_header = |at: &usize| {
            old[*at..].trim_start().starts_with('[') && old[..*at].parse::<DocumentMut>().is_ok()
        };
        let mut starts = std::iter::once(0).chain(old.match_indices('\n').map(|(at, _)| at + 1));
        let mut at = starts.find(is_header).unwrap_or(old.len());
        // A comment directly above that table belongs to it, unless it starts the file.
        while let Some((above, line)) = old[..at]
            .strip_suffix('\n')
            .and_then(|head| head.rsplit_once('\n'))
            && line.starts_with('#')
        {
            at = above.len() + 1;
        }
        let (head, tables) = old.split_at(at);
        let end = if head.is_empty() || head.ends_with('\n') {
            ""
        } else {
            "\n"
        };
        let text = format!(
            "{head}{end}{}{tables}",
            urls.iter().map(|url| mirror(url)).collect::<String>()
        );
        match text.parse::<DocumentMut>() {
            Ok(_) => Ok(text),
            Err(_) => Err(Finding::new(
                format!(
                    "cannot add a mirror to {}",
                    self.folder.join(HOSTS_FILE).display()
                ),
                "write each of its mirrors as a table, [host.\"URL\"]",
            )),
        }
    }
}

/// Returns the table for one mirror.
pub(crate) fn mirror(url: &str) -> String {
    format!(
        "[host.{}]\n  capabilities = [\"pull\", \"resolve\"]\n",
        Value::from(url)
    )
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

/// Whether `url` uses plain HTTP where the node uses TLS, which is everywhere but on loopback.
pub(crate) fn is_plain_http(url: &str) -> bool {
    Url::parse(url).is_ok_and(|url| {
        url.scheme() == "http"
            && !matches!(url.host_str(), Some("localhost" | "127.0.0.1" | "[::1]"))
    })
}

fn make_absolute(table: &mut dyn TableLike, folder: &Path) {
    fn paths(value: &mut Value, folder: &Path) {
        if let Some(name) = value.as_str().filter(|name| !name.is_empty()) {
            *value = folder.join(name).display().to_string().into();
        } else if let Some(values) = value.as_array_mut() {
            values.iter_mut().for_each(|value| paths(value, folder));
        }
    }
    for (key, item) in table.iter_mut() {
        if let Some(inner) = item.as_table_like_mut() {
            make_absolute(inner, folder);
        } else if let ("ca" | "client", Some(value)) = (key.get(), item.as_value_mut()) {
            paths(value, folder);
        }
    }
}

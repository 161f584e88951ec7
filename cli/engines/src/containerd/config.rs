//! containerd's effective configuration: `config.toml` and its imports, as each version merges them.

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};

use toml_edit::{DocumentMut, Item, Value};

use super::installation::Installation;
use crate::config_formats::{self, entries, strings};
use crate::engine::MARK;
use crate::finding::Finding;
use crate::host_files::{HostFiles, Version, file_name};

/// The plugin that pulls for Kubernetes, in files of version 1, 2, and 3 or later.
const PLUGINS: [&str; 3] = [
    "cri",
    "io.containerd.grpc.v1.cri",
    "io.containerd.cri.v1.images",
];
/// The plugin that has the socket, from format 4.
const SERVER_PLUGIN: &str = "io.containerd.server.v1.grpc";

/// One configuration file.
#[derive(Clone)]
pub(super) struct File {
    pub(super) path: PathBuf,
    pub(super) document: DocumentMut,
    /// The name under which `registry` counts in this file.
    pub(super) plugin: &'static str,
    /// A second name, whose other settings containerd merges with those of the first.
    merged: Option<&'static str>,
}

impl File {
    fn get(&self, keys: &[&str]) -> Option<&Item> {
        let merged = self.merged.filter(|_| keys.first() != Some(&"registry"));
        let mut names = std::iter::once(self.plugin).chain(merged);
        names.find_map(|name| setting(&self.document, name, keys))
    }

    /// Sets a value in the plugin's `registry` table.
    pub(super) fn set(&mut self, keys: &[&str], value: impl Into<Value>) -> Result<(), Finding> {
        let keys = [&["plugins", self.plugin, "registry"], keys].concat();
        config_formats::set(&self.path, &mut self.document, &keys, value)
    }
}

/// The main file, followed by its imports.
pub(super) struct Config {
    pub(super) files: Vec<File>,
    /// containerd's version, or the most likely one.
    pub(super) version: Version,
    is_version_known: bool,
    /// Whether the last file with plugin settings replaces all earlier ones, as an import does in 1.x.
    last_replaces: bool,
}

impl Config {
    /// Reads all files. A missing main file counts as one that sets nothing.
    pub(super) fn load(host: &HostFiles, installation: &Installation) -> Result<Self, Finding> {
        let read = |path: &Path| {
            let text = host
                .read(path)?
                .unwrap_or_else(|| format!("{MARK}\nversion = 2\n"));
            config_formats::toml(path, &text)
        };
        let mut files: Vec<(PathBuf, DocumentMut)> = Vec::new();
        let mut pending = VecDeque::from([installation.config.clone()]);
        while let Some(path) = pending.pop_front() {
            if files
                .iter()
                .any(|(seen, _)| host.locate(seen) == host.locate(&path))
            {
                continue;
            }
            let document = read(&path)?;
            // The `imports` that `containerd config default` shows from 2.2 apply only if a file has them.
            for pattern in strings(document.get("imports")) {
                pending.extend(matching(host, &path.with_file_name(pattern)));
            }
            files.push((path, document));
        }
        // A pod sees the patches, but not the import that is made of them.
        let patches = installation.patches.filter(|_| files.len() == 1);
        if let Some(folder) = patches {
            for path in host.list(folder, ".toml") {
                let document = read(&path)?;
                files.push((path, document));
            }
        }
        let version = installation
            .version
            .unwrap_or_else(|| likely_version(&files));
        let file = |(path, document): &(PathBuf, DocumentMut)| {
            let (plugin, merged) = plugin_names(document, version, &files);
            File {
                path: path.clone(),
                document: document.clone(),
                plugin,
                merged,
            }
        };
        Ok(Self {
            files: files.iter().map(file).collect(),
            version,
            is_version_known: installation.version.is_some(),
            last_replaces: version < (2, 0) && patches.is_none(),
        })
    }

    /// Returns the files whose plugin settings count, the strongest first.
    fn deciding(&self) -> impl Iterator<Item = &File> {
        let count = if self.last_replaces { 1 } else { usize::MAX };
        self.files
            .iter()
            .rev()
            .filter(|file| file.get(&[]).is_some())
            .take(count)
    }

    /// Returns a setting of the plugin.
    pub(super) fn get(&self, keys: &[&str]) -> Option<&Item> {
        self.deciding().find_map(|file| file.get(keys))
    }

    /// Returns the entries of a table in `registry`.
    pub(super) fn registries(&self, table: &str) -> BTreeMap<&str, &Item> {
        let mut all = BTreeMap::new();
        for (name, item) in self
            .deciding()
            .flat_map(|file| entries(file.get(&["registry", table])))
        {
            all.entry(name).or_insert(item);
        }
        all
    }

    /// Returns the file in which a change of `registry` takes effect.
    pub(super) fn registry_file(&self) -> &File {
        let found = self
            .deciding()
            .find(|file| self.last_replaces || file.get(&["registry"]).is_some());
        found.unwrap_or(&self.files[0])
    }

    /// Returns `config_path`, which may be empty.
    pub(super) fn config_path(&self) -> &str {
        self.get(&["registry", "config_path"])
            .and_then(Item::as_str)
            .unwrap_or_default()
    }

    /// Returns the socket, if a file names it.
    pub(super) fn socket(&self) -> Option<&str> {
        self.files.iter().rev().find_map(|file| {
            let table = setting(&file.document, SERVER_PLUGIN, &[]);
            let table = table.filter(|_| self.version >= (2, 3));
            let address = table.or_else(|| file.document.get("grpc"))?.get("address");
            address?.as_str()
        })
    }

    /// Whether the plugin is enabled.
    pub(super) fn has_cri(&self) -> bool {
        let mut disabled = self
            .files
            .iter()
            .flat_map(|file| strings(file.document.get("disabled_plugins")));
        !disabled.any(|name| PLUGINS.contains(&name))
    }

    /// Returns the setting with which the plugin refuses to start if `config_path` is set too.
    pub(super) fn excludes_config_path(&self) -> Option<&'static str> {
        if !self.registries("mirrors").is_empty() {
            return Some("registry.mirrors");
        }
        let has_tls = self
            .registries("configs")
            .values()
            .any(|config| config.get("tls").is_some());
        (has_tls && self.version < (2, 0)).then_some("registry.configs.tls")
    }

    /// Whether `config_path` may be a list. From containerd 2.1 on, the transfer service does the pulls, and it
    /// mistakes a list for the name of one folder. A setting that the service does not support turns the service off.
    pub(super) fn reads_several_roots(&self) -> bool {
        self.version < (2, 1) || self.avoids_transfer_service()
    }

    /// Whether [`reads_several_roots`](Self::reads_several_roots) rests on a guess of the version.
    pub(super) fn may_read_no_list(&self) -> bool {
        !self.is_version_known && self.version < (2, 1) && !self.avoids_transfer_service()
    }

    /// Whether only the guess of the version says that no folder is read. From 2.2 on, `config_path` defaults to a list.
    pub(super) fn may_read_default_roots(&self) -> bool {
        !self.is_version_known
            && self.version < (2, 2)
            && self.config_path().is_empty()
            && self.excludes_config_path().is_none()
            && self.avoids_transfer_service()
    }

    /// Returns a setting for images, which the older formats keep in the table `containerd`.
    pub(super) fn image_setting(&self, key: &str) -> Option<&Item> {
        self.get(&[key]).or_else(|| self.get(&["containerd", key]))
    }

    fn avoids_transfer_service(&self) -> bool {
        let is = |key, value| self.image_setting(key).and_then(Item::as_bool) == Some(value);
        let downloads = self
            .get(&["max_concurrent_downloads"])
            .and_then(Item::as_integer);
        let mut local = self
            .files
            .iter()
            .filter_map(|file| setting(&file.document, PLUGINS[2], &["use_local_image_pull"]));
        local.next_back().and_then(Item::as_bool) == Some(true)
            || is("discard_unpacked_layers", true)
            || is("image_pull_with_sync_fs", true)
            || is("disable_snapshot_annotations", false)
            || downloads.is_some_and(|count| count != 3)
            || !self.registries("configs").is_empty()
            || !self.registries("auths").is_empty()
    }
}

fn setting<'a>(document: &'a DocumentMut, plugin: &str, keys: &[&str]) -> Option<&'a Item> {
    config_formats::get(document.get("plugins")?.get(plugin)?, keys)
}

fn format_of(document: &DocumentMut) -> Option<i64> {
    document.get("version")?.as_integer()
}

/// Returns the version that these files are most likely written for.
fn likely_version(files: &[(PathBuf, DocumentMut)]) -> Version {
    let needed = |(_, document): &(PathBuf, DocumentMut)| {
        let mut plugins = entries(document.get("plugins")).into_iter();
        match format_of(document) {
            Some(4..) => (2, 3),
            Some(3) => (2, 1),
            _ if plugins.any(|(name, _)| name.starts_with("io.containerd.cri.v1.")) => (2, 1),
            _ => (1, 7),
        }
    };
    files.iter().map(needed).max().unwrap_or((1, 7))
}

/// Returns [`File::plugin`] and [`File::merged`] for one of `files`.
fn plugin_names(
    document: &DocumentMut,
    version: Version,
    files: &[(PathBuf, DocumentMut)],
) -> (&'static str, Option<&'static str>) {
    let [short, old, new] = PLUGINS;
    let all = || files.iter().map(|(_, document)| document);
    let last_format = all().filter_map(format_of).rfind(|format| *format > 1);
    if version < (2, 0) {
        return (if last_format.is_some() { old } else { short }, None);
    }
    // Before 2.3, older names are converted after merging, and only if the result is of version 2.
    let (is_converted, together) = if version < (2, 3) {
        (last_format == Some(2), all().collect())
    } else {
        (format_of(document).unwrap_or(1) < 3, vec![document])
    };
    if !is_converted {
        return (new, None);
    }
    let older_in = |document: &DocumentMut| {
        let is_first_format = format_of(document).unwrap_or(1) < 2;
        if is_first_format && setting(document, short, &[]).is_some() {
            short
        } else {
            old
        }
    };
    let has_registry =
        |document: &DocumentMut, name| setting(document, name, &["registry"]).is_some();
    // The conversion replaces the whole table `registry`.
    let older_counts = together
        .iter()
        .any(|other| has_registry(other, older_in(other)))
        || !together
            .iter()
            .any(|other| setting(other, new, &[]).is_some());
    if older_counts {
        (older_in(document), Some(new))
    } else {
        (new, Some(older_in(document)))
    }
}

/// Returns the files that an import names. Its file name may contain `*`.
fn matching(host: &HostFiles, pattern: &Path) -> Vec<PathBuf> {
    let mut paths = host.list(pattern.parent().unwrap_or(pattern), "");
    paths.retain(|path| matches(file_name(pattern), file_name(path)));
    paths
}

fn matches(pattern: &str, name: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('*') else {
        return pattern == name;
    };
    name.strip_prefix(start).is_some_and(|name| {
        (0..=name.len())
            .filter_map(|at| name.get(at..))
            .any(|end| matches(rest, end))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_4_names_the_socket_in_a_plugin() {
        let mut host = HostFiles::new(Path::new("/nonexistent"), drop);
        let text = format!("version = 4\n[plugins.'{SERVER_PLUGIN}']\naddress = '/run/own.sock'\n");
        host.overlay
            .insert("/etc/containerd/config.toml".into(), Some(text));
        let config = Config::load(&host, &Installation::all(&host)[0]).unwrap();
        assert_eq!(config.socket(), Some("/run/own.sock"));
    }
}

//! containerd's effective configuration: `config.toml` and its imports, as each version merges them.

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};

use toml_edit::{DocumentMut, Item, Value};

use super::installation::{CONFIG, Installation};
use crate::documents::{self, entries, strings};
use crate::engine::MARK;
use crate::finding::Finding;
use crate::host::{Host, Version, file_name};

/// The plugin that pulls for Kubernetes, in files of version 1, 2, and 3 or later.
const PLUGINS: [&str; 3] = [
    "cri",
    "io.containerd.grpc.v1.cri",
    "io.containerd.cri.v1.images",
];

/// One configuration file.
#[derive(Clone)]
pub(super) struct File {
    pub(super) path: PathBuf,
    pub(super) document: DocumentMut,
    /// The plugin's name in this file. containerd ignores the other names.
    pub(super) plugin: &'static str,
}

impl File {
    fn get(&self, keys: &[&str]) -> Option<&Item> {
        documents::get(self.document.get("plugins")?.get(self.plugin)?, keys)
    }

    /// Sets a value in the plugin's `registry` table.
    pub(super) fn set(&mut self, keys: &[&str], value: impl Into<Value>) -> Result<(), Finding> {
        let keys = [&["plugins", self.plugin, "registry"], keys].concat();
        documents::set(&self.path, &mut self.document, &keys, value)
    }
}

/// The main file, followed by its imports.
pub(super) struct Config {
    pub(super) files: Vec<File>,
    /// containerd's version, or the most likely one.
    pub(super) version: Version,
}

impl Config {
    /// Reads all files. A missing main file counts as one that sets nothing.
    pub(super) fn load(host: &Host, installation: &Installation) -> Result<Self, Finding> {
        let read = |path: &Path| {
            let text = host
                .read(path)?
                .unwrap_or_else(|| format!("{MARK}\nversion = 2\n"));
            documents::toml(path, &text)
        };
        let main_format = format_of(&read(&installation.config)?).unwrap_or(1);
        let version = installation
            .version
            .unwrap_or(if main_format > 2 { (2, 1) } else { (1, 7) });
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
            for pattern in strings(document.get("imports")) {
                pending.extend(matching(host, &path.with_file_name(pattern)));
            }
            if version >= (2, 2) && path == Path::new(CONFIG) && !document.contains_key("imports") {
                pending.extend(host.list("/etc/containerd/conf.d", ".toml"));
            }
            files.push((path, document));
        }
        let last_format = files
            .iter()
            .rev()
            .find_map(|(_, document)| format_of(document).filter(|format| *format > 1));
        let file = |(path, document)| File {
            plugin: plugin_name(&document, version, last_format),
            path,
            document,
        };
        Ok(Self {
            files: files.into_iter().map(file).collect(),
            version,
        })
    }

    /// Returns the files whose plugin settings count, the strongest first. In 1.x an import replaces all of them.
    fn deciding(&self) -> impl Iterator<Item = &File> {
        let count = if self.version < (2, 0) { 1 } else { usize::MAX };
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
            .find(|file| self.version < (2, 0) || file.get(&["registry"]).is_some());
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
        self.files
            .iter()
            .rev()
            .find_map(|file| file.document.get("grpc")?.get("address")?.as_str())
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

    /// Whether `config_path` may be a list. From 2.1 the transfer service pulls, and takes a list for the name of one
    /// folder, unless a setting that it lacks turns it off.
    pub(super) fn reads_several_roots(&self) -> bool {
        let is = |key, value| {
            let item = self.get(&[key]).or_else(|| self.get(&["containerd", key]));
            item.and_then(Item::as_bool) == Some(value)
        };
        let downloads = self
            .get(&["max_concurrent_downloads"])
            .and_then(Item::as_integer);
        self.version < (2, 1)
            || is("use_local_image_pull", true) && self.registry_file().plugin == PLUGINS[2]
            || is("discard_unpacked_layers", true)
            || is("image_pull_with_sync_fs", true)
            || is("disable_snapshot_annotations", false)
            || downloads.is_some_and(|count| count != 3)
            || !self.registries("configs").is_empty()
    }
}

fn format_of(document: &DocumentMut) -> Option<i64> {
    document.get("version")?.as_integer()
}

/// Returns the plugin name that counts in a file. `last_format` is the last `version` above 1 in any file.
fn plugin_name(document: &DocumentMut, version: Version, last_format: Option<i64>) -> &'static str {
    let [short, old, new] = PLUGINS;
    if version < (2, 0) {
        return if last_format.is_some() { old } else { short };
    }
    // Before 2.3, older names are converted after merging, and only if the result is of version 2.
    let format = format_of(document).unwrap_or(1);
    let is_converted = if version < (2, 3) {
        last_format == Some(2)
    } else {
        format < 3
    };
    let has = |keys: &[&str]| {
        document
            .get("plugins")
            .and_then(|plugins| documents::get(plugins, keys))
            .is_some()
    };
    let older = if format < 2 && has(&[short]) {
        short
    } else {
        old
    };
    if is_converted && (has(&[older, "registry"]) || !has(&[new])) {
        older
    } else {
        new
    }
}

/// Returns the files that an import names. Its file name may contain `*`.
fn matching(host: &Host, pattern: &Path) -> Vec<PathBuf> {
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

//! podman's effective settings: `containers.conf` and its drop-ins.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use toml_edit::{DocumentMut, Item};

use crate::config_formats::{self, strings};
use crate::finding::Finding;
use crate::host_files::{HostFiles, file_name};
use crate::variables::Variables;

pub(super) const ENV: [&str; 2] = ["engine", "env"];
/// The folders of the settings for all users.
pub(super) const SYSTEM: [&str; 2] = ["/usr/share/containers", "/etc/containers"];

/// Configuration files in the order in which podman reads them.
pub(super) struct Settings(Vec<(PathBuf, DocumentMut)>);

impl Settings {
    /// Reads `containers.conf` and its drop-ins in each folder.
    pub(super) fn load(host: &HostFiles, folders: &[&Path]) -> Result<Self, Finding> {
        let files = |folder: &&Path| {
            let drop_ins = host.list(folder.join("containers.conf.d"), ".conf");
            std::iter::once(folder.join("containers.conf")).chain(drop_ins)
        };
        Self::of_files(host, folders.iter().flat_map(files))
    }

    /// Reads the files that podman 6 reads for some users. It sorts the drop-ins of all folders by their names.
    pub(super) fn load_with(host: &HostFiles, drop_ins: &[PathBuf]) -> Result<Self, Finding> {
        let mut by_name = BTreeMap::new();
        for root in SYSTEM.map(Path::new) {
            let common = PathBuf::from("containers.conf.d");
            for folder in std::iter::once(&common).chain(drop_ins) {
                let paths = host.list(root.join(folder), ".conf").into_iter();
                by_name.extend(paths.map(|path| (file_name(&path).to_owned(), path)));
            }
        }
        let main = SYSTEM.map(|root| Path::new(root).join("containers.conf"));
        Self::of_files(host, main.into_iter().chain(by_name.into_values()))
    }

    pub(super) fn of_files(
        host: &HostFiles,
        paths: impl IntoIterator<Item = PathBuf>,
    ) -> Result<Self, Finding> {
        let read = |path: PathBuf| {
            let document = config_formats::toml(&path, &host.read(&path)?.unwrap_or_default())?;
            Ok((path, document))
        };
        paths
            .into_iter()
            .map(read)
            .collect::<Result<_, _>>()
            .map(Self)
    }

    /// Returns the effective value of a key, and its file.
    pub(super) fn get(&self, keys: &[&str]) -> Option<(&Path, &Item)> {
        self.0.iter().rev().find_map(|(path, document)| {
            Some((
                path.as_path(),
                config_formats::get(document.as_item(), keys)?,
            ))
        })
    }

    /// Returns the lists that make up the value of a key: the last one, and those that it is appended to.
    pub(super) fn lists(&self, keys: &[&str]) -> Vec<(&Path, &Item)> {
        let mut lists = Vec::new();
        for (path, document) in &self.0 {
            if let Some(list) = config_formats::get(document.as_item(), keys) {
                if !appends(list) {
                    lists.clear();
                }
                lists.push((path.as_path(), list));
            }
        }
        lists
    }

    /// Applies the files' `engine.env` to the variables of earlier files.
    pub(super) fn variables(&self, earlier: Variables) -> Variables {
        let lists = self.lists(&ENV);
        let mut variables = Variables::default();
        // The first assignment counts.
        for (path, list) in lists.iter().rev() {
            variables.extend(Variables::of(strings(Some(list)), path));
        }
        if lists.iter().all(|(_, list)| appends(list)) {
            variables.extend(earlier);
        }
        variables
    }
}

fn appends(list: &Item) -> bool {
    let mut items = list.as_array().into_iter().flatten();
    items.any(|item| {
        let option = item.as_inline_table().and_then(|table| table.get("append"));
        option.and_then(toml_edit::Value::as_bool) == Some(true)
    })
}

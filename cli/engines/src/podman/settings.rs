//! podman's effective settings: `containers.conf` and its drop-ins.

use std::path::{Path, PathBuf};

use toml_edit::{DocumentMut, Item};

use crate::documents::{self, strings};
use crate::finding::Finding;
use crate::host::Host;
use crate::variables::Variables;

pub(super) const ENV: [&str; 2] = ["engine", "env"];

/// Configuration files in the order in which podman reads them.
pub(super) struct Settings(Vec<(PathBuf, DocumentMut)>);

impl Settings {
    pub(super) fn load(host: &Host, folders: &[&Path]) -> Result<Self, Finding> {
        let mut files = Vec::new();
        for folder in folders {
            for path in [
                vec![folder.join("containers.conf")],
                host.list(folder.join("containers.conf.d"), ".conf"),
            ]
            .concat()
            {
                let document = documents::toml(&path, &host.read(&path)?.unwrap_or_default())?;
                files.push((path, document));
            }
        }
        Ok(Self(files))
    }

    /// Returns the effective value of a key, and its file.
    pub(super) fn get(&self, keys: &[&str]) -> Option<(&Path, &Item)> {
        self.0.iter().rev().find_map(|(path, document)| {
            Some((path.as_path(), documents::get(document.as_item(), keys)?))
        })
    }

    /// Applies the files' `engine.env` to the variables of earlier files.
    pub(super) fn variables(&self, mut variables: Variables) -> Variables {
        for (path, document) in &self.0 {
            let Some(list) = documents::get(document.as_item(), &ENV) else {
                continue;
            };
            let earlier =
                std::mem::replace(&mut variables, Variables::of(strings(Some(list)), path));
            let mut options = list
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(|item| item.as_inline_table()?.get("append")?.as_bool());
            // Within a list, the first assignment counts.
            if options.any(|appends| appends) {
                variables.extend(earlier);
            }
        }
        variables
    }
}

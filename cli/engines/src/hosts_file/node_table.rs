//! The node's table in a `hosts.toml`.
//!
//! A comment marks the settings that follow from the rest of the file. All others are the administrator's, or
//! Dragonfly's, and stay.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use toml_edit::{Array, Item, Key, Value};

use super::entry::ServerEntry;
use super::mirror_chain::MirrorChain;
use crate::config_formats::entries;

/// Names the mirrors that the node reads through.
pub(super) const MIRROR_HEADER: &str = "X-Dfnode-Mirror";
/// Names the registry's URL.
pub(super) const REGISTRY_HEADER: &str = "X-Dragonfly-Registry";
const DERIVED: &str = " # kept up to date by `dfnode setup`";

/// Keys, and the text after their `=`.
type Lines = BTreeMap<String, String>;

#[derive(Clone, PartialEq, Eq)]
pub(super) struct NodeTable {
    url: String,
    settings: Lines,
    headers: Lines,
}

impl NodeTable {
    /// A table for the node at `url`, with no route.
    pub(super) fn new(url: String) -> Self {
        let capabilities = ("capabilities".into(), r#"["pull", "resolve"]"#.into());
        Self {
            url,
            settings: [capabilities].into(),
            headers: Lines::new(),
        }
    }

    pub(super) fn read(entry: ServerEntry<'_>) -> Self {
        let mut settings = lines(entries(Some(entry.settings)));
        settings.remove("header");
        Self {
            url: entry.url.to_owned(),
            settings,
            headers: lines(entry.headers()),
        }
    }

    /// Replaces the marked settings by those that `route` needs.
    pub(super) fn following(mut self, route: &MirrorChain) -> Self {
        for lines in [&mut self.settings, &mut self.headers] {
            lines.retain(|_, text| !text.ends_with(DERIVED));
        }
        let files = route.ca.iter().map(|file| file.display().to_string());
        derive_list(&mut self.settings, "ca", &files.collect());
        for (name, text) in lines(route.headers.iter().map(|(name, item)| (&**name, item))) {
            derive(&mut self.headers, &name, &text);
        }
        let mirrors = route.mirrors.iter().collect();
        derive_list(&mut self.headers, MIRROR_HEADER, &mirrors);
        let registry = route.registry_url.iter().collect();
        derive_list(&mut self.headers, REGISTRY_HEADER, &registry);
        self
    }

    /// Returns it as TOML.
    pub(super) fn text(&self) -> String {
        let mut text = String::new();
        for (table, lines) in [("", &self.settings), (".header", &self.headers)] {
            if table.is_empty() || !lines.is_empty() {
                let _ = writeln!(text, "[host.{}{table}]", Value::from(&self.url));
            }
            for (key, value) in lines {
                let _ = writeln!(text, "  {} = {value}", Key::new(key));
            }
        }
        text
    }

    /// Like [`text`](Self::text), without the headers that may hold a password.
    pub(super) fn excerpt(mut self) -> String {
        self.headers
            .retain(|name, text| text.ends_with(DERIVED) && name == MIRROR_HEADER);
        self.text().replace(DERIVED, "")
    }
}

fn lines<'a>(items: impl IntoIterator<Item = (&'a str, &'a Item)>) -> Lines {
    let line = |(key, item): (&str, &Item)| {
        let mut value = item.as_value()?.clone();
        let comment = value.decor().suffix().and_then(|text| text.as_str());
        let is_derived = comment.is_some_and(|text| text.contains(DERIVED.trim()));
        let mark = if is_derived { DERIVED } else { "" };
        value.decor_mut().clear();
        Some((key.to_owned(), format!("{value}{mark}")))
    };
    items.into_iter().filter_map(line).collect()
}

fn derive(lines: &mut Lines, key: &str, text: &str) {
    if !lines.keys().any(|other| other.eq_ignore_ascii_case(key)) {
        lines.insert(key.to_owned(), format!("{text}{DERIVED}"));
    }
}

fn derive_list(lines: &mut Lines, key: &str, list: &Array) {
    if !list.is_empty() {
        derive(lines, key, &list.to_string());
    }
}

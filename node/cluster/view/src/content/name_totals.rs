//! What the list shows of one name, and how the hosts' copies of it add up.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::sanitized_text::{Names, Text, merge_rows};

/// What a name stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// An image in a registry.
    Image,
    /// A repository of a hub.
    Model,
    /// A `dfnode://` address.
    Share,
    /// The files of one folder.
    Folder,
    /// A single file or layer.
    #[serde(other)]
    File,
}

impl Kind {
    /// The word that JSON has for it.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Image => "image",
            Self::Model => "model",
            Self::Share => "share",
            Self::Folder => "folder",
            Self::File => "file",
        }
    }
}

/// A row of the list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Item {
    /// Its name, without login and query.
    pub name: Text,
    /// What it is.
    pub kind: Kind,
    /// The size of its fullest copy.
    pub bytes: u64,
    /// The files or layers of that copy.
    pub files: u64,
    /// When a host last requested or sent a part of it.
    pub last_used_unix_ms: u64,
    /// Whether it was read with credentials.
    pub is_private: bool,
    /// Whether pins keep all of it.
    #[serde(default)]
    pub is_pinned: bool,
    /// The hosts that have all of it.
    pub holders: Names,
    /// The hosts that have less.
    pub partial: Names,
    /// The hosts that have some or all of it, and are too old to say which.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uncounted: Option<Names>,
    /// The hosts that have a copy of another size under this tag or branch, and did not say of which version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unknown_version: Option<Names>,
}

impl Item {
    /// Takes back the verdict that these hosts have less. Release 2059bc71 counts only the parts of an image as later
    /// ones do.
    pub fn doubt(&mut self, old_hosts: &BTreeSet<Text>) {
        if self.kind == Kind::Image {
            return;
        }
        let old: Names = self
            .partial
            .names
            .extract_if(.., |it| old_hosts.contains(it))
            .collect();
        self.partial.count = self.partial.count.saturating_sub(old.count);
        self.uncounted = (old.count > 0).then_some(old);
    }

    pub(super) fn key(&self) -> (&Text, bool) {
        (&self.name, self.is_private)
    }

    /// Stands for the name in a question to members that may not be told it.
    pub fn alias(&self) -> Text {
        alias_of(&self.name)
    }

    pub(super) fn merge(&mut self, other: Self) {
        self.merge_listed(other, false);
    }

    /// Hosts with a smaller copy count as having a part, unless both copies `are_listed`.
    pub(super) fn merge_listed(&mut self, mut other: Self, are_listed: bool) {
        if other.bytes > self.bytes {
            std::mem::swap(self, &mut other);
        }
        // A manifest or listing says what all of it is, and platforms and versions differ in size.
        if other.bytes == self.bytes || self.kind == Kind::Image || are_listed {
            self.is_pinned |= other.is_pinned;
            self.holders.merge(other.holders);
        } else {
            self.partial.merge(other.holders);
        }
        self.partial.merge(other.partial);
        if let Some(hosts) = other.unknown_version {
            self.unknown_version.get_or_insert_default().merge(hosts);
        }
        self.last_used_unix_ms = self.last_used_unix_ms.max(other.last_used_unix_ms);
    }
}

pub(super) fn alias_of(name: &Text) -> Text {
    blake3::hash(name.as_bytes()).to_hex()[..32].into()
}

pub(super) fn merge_items(items: &mut Vec<Item>, more: Vec<Item>) {
    merge_rows(items, more, |a, b| a.key().cmp(&b.key()), Item::merge);
}

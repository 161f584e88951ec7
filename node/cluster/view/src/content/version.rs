//! Keeps apart the versions that a tag or branch stands for on different hosts.
//!
//! Each version travels as a row of its own. The asker leaves the name to the newest, and lists the others by their
//! digests or commits. Releases up to 0.3.0 name no version, and merge such rows.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::name_totals::{Item, Kind, alias_of};
use super::row::{Row, add_rows};
use crate::sanitized_text::Text;

/// The limit on the rows of one name that keep their version.
const MAX_VERSIONS: usize = 32;

/// What a tag or branch stands for on some hosts. A newer one is greater.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Version {
    confirmed_unix_ms: u64,
    /// The alias of `name`.
    pub(super) id: Text,
    /// The name with the digest or commit, if the asker may see it.
    pub(super) name: Option<Text>,
}

impl Version {
    /// The version with this exact name, and when the source last named it.
    pub fn new(name: Text, confirmed_unix_ms: u64) -> Self {
        Self {
            confirmed_unix_ms,
            id: alias_of(&name),
            name: Some(name),
        }
    }

    pub(super) fn merge(&mut self, other: Self) {
        self.confirmed_unix_ms = self.confirmed_unix_ms.max(other.confirmed_unix_ms);
        self.name = self.name.take().or(other.name);
    }
}

/// Merges the oldest versions of a name that has too many.
pub(super) fn bound(rows: &mut Vec<Row>) {
    for alike in rows.chunk_by_mut(|a, b| a.item.name == b.item.name) {
        alike.sort_by_key(|it| Reverse(it.version.as_ref().map(|it| it.confirmed_unix_ms)));
        for row in alike.iter_mut().skip(MAX_VERSIONS) {
            row.version = None;
        }
    }
    add_rows(rows, Vec::new());
}

/// Gives each version of sorted rows its own name. Returns the older versions whose names the asker may not see.
pub(super) fn settle(rows: &mut Vec<Row>) -> Vec<Item> {
    // The names of the rows to show, by their aliases, and the hosts that have a version under any tag.
    let (mut names, mut tagged) = (BTreeMap::new(), BTreeMap::<_, (Row, bool)>::new());
    for alike in std::mem::take(rows).chunk_by(|a, b| a.item.name == b.item.name) {
        let newest = alike.iter().filter_map(|it| it.version.as_ref()).max();
        let is_newest = |row: &Row| row.version_id() == newest.map(|it| &it.id);
        for mut row in alike.iter().cloned() {
            let is_old = !is_newest(&row);
            let Some(version) = row.version.take() else {
                let mut peers = alike.iter().filter(|it| it.item.key() == row.item.key());
                if let Some(known) = peers.find(|it| is_old && is_newest(it)) {
                    doubt(&mut row, known);
                }
                names.insert(row.item.alias(), row.item.name.clone());
                rows.push(row);
                continue;
            };
            if is_old {
                names.extend(version.name.map(|name| (version.id.clone(), name)));
            } else {
                rows.push(row.clone());
            }
            tagged
                .entry((version.id, row.item.is_private))
                .and_modify(|(all, is_unlisted)| {
                    all.item.holders.unite(&row.item.holders);
                    all.item.partial.unite(&row.item.partial);
                    *is_unlisted &= is_old;
                })
                .or_insert((row, is_old));
        }
    }
    let (mut exact, mut unnamed) = (Vec::new(), Vec::new());
    for ((id, _), (mut row, is_unlisted)) in tagged {
        if let Some(name) = names.get(&id) {
            row.item.name.clone_from(name);
            exact.push(row);
        } else if is_unlisted {
            unnamed.push(row.item);
        }
    }
    add_rows(rows, exact);
    unnamed
}

/// A whole copy without a version may be of another one, if its size is not that of the `known` one.
fn doubt(row: &mut Row, known: &Row) {
    let is_listed = row.item.kind == Kind::Image || row.is_listed && known.is_listed;
    let (item, known) = (&mut row.item, &known.item);
    if is_listed && item.holders.count > 0 && known.holders.count > 0 && item.bytes != known.bytes {
        item.unknown_version = Some(std::mem::take(&mut item.holders));
        (item.bytes, item.files, item.is_pinned) = (0, 0, false);
    }
}

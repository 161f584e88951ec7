//! Sums up the files of one name. A small folder also keeps its files, which are shown in its place.

use serde::{Deserialize, Serialize};

use super::file::File;
use super::name_totals::{Item, Kind, merge_items};
use super::version::Version;
use crate::sanitized_text::{Names, Text, merge_rows};

/// A folder with up to this many files in the whole cluster is shown as those files.
pub(super) const FEW_FILES: usize = 5;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Row {
    pub(super) item: Item,
    /// The files of a small folder.
    pub(super) files: Option<Vec<Item>>,
    /// Whether each host has compared its files with a listing.
    #[serde(default)]
    pub(super) is_listed: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) version: Option<Version>,
}

/// A row under its [alias](Item::alias).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct AnonymizedRow {
    #[serde(flatten)]
    pub(super) item: Item,
    #[serde(default)]
    pub(super) is_listed: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) version: Option<Version>,
}

impl AnonymizedRow {
    pub(super) fn key(&self) -> (&Text, Option<&Text>) {
        (&self.item.name, self.version.as_ref().map(|it| &it.id))
    }

    pub(super) fn merge(&mut self, other: Self) {
        self.is_listed &= other.is_listed;
        self.item.merge_listed(other.item, self.is_listed);
        self.version = self.version.take().max(other.version);
    }

    pub(super) fn named(self, name: Text) -> Row {
        Row {
            item: Item { name, ..self.item },
            files: None,
            is_listed: self.is_listed,
            version: self.version,
        }
    }
}

impl Row {
    /// Sums up files of one host that belong together.
    pub(super) fn of(host: &Text, name: &Text, kind: Kind, files: &[&File]) -> Self {
        let (holder, is_complete) = (
            Names::of(host.clone()),
            files.iter().all(|it| {
                it.is_complete && (kind == Kind::File || it.is_group_whole != Some(false))
            }),
        );
        let (holders, partial) = if is_complete {
            (holder, Names::default())
        } else {
            (Names::default(), holder)
        };
        let item = Item {
            name: name.clone(),
            kind,
            bytes: files.iter().fold(0, |sum, it| sum.saturating_add(it.bytes)),
            files: files.iter().map(|it| u64::from(it.count)).sum(),
            last_used_unix_ms: files
                .iter()
                .map(|it| it.last_used_unix_ms)
                .max()
                .unwrap_or(0),
            is_private: files.iter().any(|it| it.is_private),
            is_pinned: files.iter().all(|it| it.is_pinned),
            holders,
            partial,
            uncounted: None,
            unknown_version: None,
        };
        // The cache may still have files that the source has deleted, which no listing names.
        let is_listed = kind != Kind::File && files.iter().any(|it| it.is_group_whole.is_some());
        let versions = files.iter().filter_map(|it| it.version.as_deref());
        let version = versions
            .max()
            .filter(|_| matches!(kind, Kind::Image | Kind::Model))
            .cloned();
        let is_small = kind == Kind::Folder && item.files <= FEW_FILES as u64;
        let files = is_small.then(|| by_name(files).map(|it| Self::of_file(host, it)).collect());
        Self {
            item,
            files,
            is_listed,
            version,
        }
    }

    /// The row of the files that have one name.
    pub(super) fn of_file(host: &Text, files: &[&File]) -> Item {
        Self::of(host, &files[0].name, Kind::File, files).item
    }

    pub(super) fn merge(&mut self, other: Self) {
        if let Some((own, more)) = self.version.as_mut().zip(other.version) {
            own.merge(more);
        }
        self.is_listed &= other.is_listed;
        self.item.merge_listed(other.item, self.is_listed);
        self.files = self
            .files
            .take()
            .zip(other.files)
            .and_then(|(mut files, more)| {
                merge_items(&mut files, more);
                (files.len() <= FEW_FILES).then_some(files)
            });
    }

    pub(super) fn version_id(&self) -> Option<&Text> {
        self.version.as_ref().map(|it| &it.id)
    }

    pub(super) fn items(&self) -> &[Item] {
        self.files
            .as_deref()
            .unwrap_or_else(|| std::slice::from_ref(&self.item))
    }
}

/// Merges the rows of one name and version, and sorts all by name.
pub(super) fn add_rows(rows: &mut Vec<Row>, more: Vec<Row>) {
    let order =
        |a: &Row, b: &Row| (a.item.key(), a.version_id()).cmp(&(b.item.key(), b.version_id()));
    merge_rows(rows, more, order, Row::merge);
}

/// Divides sorted files into those of each name.
pub(super) fn by_name<'a, 'b>(files: &'a [&'b File]) -> impl Iterator<Item = &'a [&'b File]> {
    files.chunk_by(|one, other| one.name == other.name)
}

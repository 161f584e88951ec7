//! Images, models, folders and files by name, with the hosts that hold them.
//!
//! Each host lists the first rows after a cursor. A merged page ends where the shortest page does, so its counts are exact.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::text::{Names, Text, add, merge_rows};

/// The limit on the rows of a page.
pub const MAX_ROWS: usize = 200;
/// A folder with up to this many files in the whole cluster is shown as those files.
const FEW_FILES: usize = 5;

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
}

impl Item {
    fn key(&self) -> (&Text, bool) {
        (&self.name, self.is_private)
    }

    /// Stands for the name in a question to members that may not be told it.
    pub fn alias(&self) -> Text {
        blake3::hash(self.name.as_bytes()).to_hex()[..32].into()
    }

    fn merge(&mut self, other: Self) {
        self.merge_listed(other, false);
    }

    /// Hosts with a smaller copy count as having a part, unless both copies `are_listed`.
    fn merge_listed(&mut self, mut other: Self, are_listed: bool) {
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
        self.last_used_unix_ms = self.last_used_unix_ms.max(other.last_used_unix_ms);
    }
}

fn merge_items(items: &mut Vec<Item>, more: Vec<Item>) {
    merge_rows(items, more, |a, b| a.key().cmp(&b.key()), Item::merge);
}

/// A file in one host's cache, or a layer that an image lacks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct File {
    /// The name of its image, model, share or folder.
    pub group: Text,
    /// Other names of that, such as the one with its digest or commit.
    pub aliases: Vec<Text>,
    /// The kind of that.
    pub kind: Kind,
    /// Its own name.
    pub name: Text,
    /// Its length.
    pub bytes: u64,
    /// Whether the host has all of it.
    pub is_complete: bool,
    /// Whether the host has all files of its model or folder, if a listing has named them.
    pub is_group_whole: Option<bool>,
    /// Whether a pin keeps it, on any host.
    pub is_pinned: bool,
    /// When it was last used.
    pub last_used_unix_ms: u64,
    /// Whether not everybody may see its name.
    pub is_private: bool,
}

/// A file whose name the asker may not see. A page only counts it, or lists it by its [alias](Item::alias).
#[derive(Debug, Clone, Copy)]
pub struct Unnamed<'a>(&'a File);

impl<'a> Unnamed<'a> {
    /// Withholds the names of `file`.
    pub const fn of(file: &'a File) -> Self {
        Self(file)
    }
}

/// Which rows are wanted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Query {
    /// A part of the names.
    pub search: Text,
    /// Their kind.
    pub kind: Option<Kind>,
    /// The row whose files are wanted.
    pub within: Option<Text>,
    /// The end of the page before.
    pub after: Text,
    /// The number of rows.
    pub limit: usize,
}

impl Query {
    fn takes(&self, file: &File) -> bool {
        let is_plain = |kind| matches!(kind, Kind::File | Kind::Folder);
        let is_kind = |kind| kind == file.kind || is_plain(kind) && is_plain(file.kind);
        let groups = || [&file.group].into_iter().chain(&file.aliases);
        let is_row = |name: &Text| {
            let mut rests = groups().filter_map(|it| it.strip_prefix(name.trim_end_matches('/')));
            rests.any(|rest| matches!(rest, "" | "/" | ":latest"))
        };
        let is_found = |group: &Text| {
            let paths = self
                .search
                .strip_prefix(&**group)
                .zip(file.name.strip_prefix(&*file.group));
            group.matches(&self.search)
                || paths.is_some_and(|(wanted, own)| own.starts_with(wanted))
        };
        self.kind.is_none_or(is_kind)
            && self.within.as_ref().is_none_or(is_row)
            && (file.name.matches(&self.search) || groups().any(is_found))
    }
}

/// Private files that the asker may not see.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Hidden {
    /// The copies on all hosts.
    pub files: u64,
    /// Their size.
    pub bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Row {
    item: Item,
    /// The files of a small folder.
    files: Option<Vec<Item>>,
    /// Whether each host has compared its files with a listing.
    #[serde(default)]
    is_listed: bool,
}

impl Row {
    /// Sums up files of one host that belong together.
    fn of(host: &Text, name: &Text, kind: Kind, files: &[&File]) -> Self {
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
            files: files.len() as u64,
            last_used_unix_ms: files
                .iter()
                .map(|it| it.last_used_unix_ms)
                .max()
                .unwrap_or(0),
            is_private: files.iter().any(|it| it.is_private),
            is_pinned: files.iter().all(|it| it.is_pinned),
            holders,
            partial,
        };
        let is_listed = kind != Kind::File && files.iter().all(|it| it.is_group_whole.is_some());
        let is_small = kind == Kind::Folder && files.len() <= FEW_FILES;
        let files = is_small.then(|| files.iter().map(|it| Self::of_file(host, it)).collect());
        Self {
            item,
            files,
            is_listed,
        }
    }

    fn of_file(host: &Text, file: &File) -> Item {
        Self::of(host, &file.name, Kind::File, &[file]).item
    }

    fn merge(&mut self, other: Self) {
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

    fn items(&self) -> &[Item] {
        self.files
            .as_deref()
            .unwrap_or_else(|| std::slice::from_ref(&self.item))
    }
}

/// The first rows of some hosts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Page {
    rows: Vec<Row>,
    /// The last name, if more follow.
    end: Option<Text>,
    /// Private content that the asker has named by its [alias](Item::alias).
    aliased: Vec<Item>,
    hidden: Hidden,
}

/// Files by the name of their row, and by whether they are private. Each row has one file of each name.
type Groups<'a> = BTreeMap<(&'a Text, bool), BTreeMap<&'a Text, &'a File>>;

impl Page {
    /// The page of one host. Unnamed files are counted, unless their aliases are `known`.
    pub fn of<'a>(
        host: &Text,
        files: impl Iterator<Item = Result<&'a File, Unnamed<'a>>>,
        query: &Query,
        known: &[Text],
    ) -> Self {
        let (mut seen, mut unseen, mut page) = (Groups::new(), Groups::new(), Self::default());
        for file in files {
            let is_named = file.is_ok();
            let (Ok(file) | Err(Unnamed(file))) = file;
            // A search would tell whether a guess is a part of a hidden name, so the count ignores it.
            let groups = if is_named { &mut seen } else { &mut unseen };
            let name = if query.within.is_some() {
                &file.name
            } else {
                &file.group
            };
            if !is_named || query.takes(file) && *name > query.after {
                let row = groups.entry((name, file.is_private)).or_default();
                let kept = row.entry(&file.name).or_insert(file);
                if (file.is_complete, file.last_used_unix_ms)
                    > (kept.is_complete, kept.last_used_unix_ms)
                {
                    *kept = file;
                }
            }
        }
        let row_of = |name, files: &[&File]| {
            let kind = files.first().filter(|_| query.within.is_none());
            Row::of(host, name, kind.map_or(Kind::File, |it| it.kind), files)
        };
        let limit = query.limit.clamp(1, MAX_ROWS);
        for ((name, _), files) in seen.into_iter().take(limit + 2) {
            page.rows
                .push(row_of(name, &files.into_values().collect::<Vec<_>>()));
        }
        // A file may be in several folders, one inside the other.
        let mut shown = BTreeSet::new();
        for files in page.rows.iter_mut().filter_map(|row| row.files.as_mut()) {
            files.retain(|it| shown.insert((it.name.clone(), it.is_private)));
        }
        let mut counted = BTreeSet::new();
        for ((name, _), files) in unseen {
            let mut files: Vec<_> = files.into_values().collect();
            let whole = row_of(name, &files).item;
            files.retain(|&it| counted.insert(&it.name));
            page.hide(host, whole, &files, known);
        }
        page.cut(limit);
        page
    }

    fn hide(&mut self, host: &Text, whole: Item, files: &[&File], known: &[Text]) {
        let mut reveal = |item: Item| {
            let name = (!known.is_empty()).then(|| item.alias());
            let name = name.filter(|name| known.contains(name));
            name.map(|name| self.aliased.push(Item { name, ..item }))
                .is_some()
        };
        let is_folder = whole.kind == Kind::Folder;
        if reveal(whole) {
            return;
        }
        for file in files {
            if !(is_folder && reveal(Row::of_file(host, file))) && file.is_complete {
                add(&mut self.hidden.files, 1);
                add(&mut self.hidden.bytes, file.bytes);
            }
        }
    }

    /// The aliases of its private rows.
    pub fn aliases(&self) -> Vec<Text> {
        let items = self.rows.iter().flat_map(Row::items);
        items.filter(|it| it.is_private).map(Item::alias).collect()
    }

    pub(crate) fn merge(&mut self, other: Self) {
        let order = |a: &Row, b: &Row| a.item.key().cmp(&b.item.key());
        merge_rows(&mut self.rows, other.rows, order, Row::merge);
        merge_items(&mut self.aliased, other.aliased);
        self.end = self.end.take().into_iter().chain(other.end).min();
        add(&mut self.hidden.files, other.hidden.files);
        add(&mut self.hidden.bytes, other.hidden.bytes);
    }

    /// Keeps about `limit` rows, and none that a host's page has not reached.
    pub(crate) fn cut(&mut self, limit: usize) {
        if self.rows.len() > limit {
            let last = self
                .rows
                .get(limit.max(1) - 1)
                .map(|row| row.item.name.clone());
            self.end = self.end.take().into_iter().chain(last).min();
        }
        if let Some(end) = &self.end {
            self.rows.retain(|row| row.item.name <= *end);
        }
        self.aliased.truncate(limit * FEW_FILES);
    }

    /// The rows to show, the cursor of the next page, and what is hidden.
    pub fn finish(self) -> (Vec<Item>, Option<Text>, Hidden) {
        let mut items: Vec<_> = self.rows.iter().flat_map(Row::items).cloned().collect();
        // Hosts may have one file in different folders.
        merge_items(&mut items, Vec::new());
        for item in items.iter_mut().filter(|item| item.is_private) {
            let alias = item.alias();
            if let Some(other) = self.aliased.iter().find(|other| other.name == alias) {
                let name = item.name.clone();
                item.merge(Item {
                    name,
                    ..other.clone()
                });
            }
        }
        (items, self.end, self.hidden)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(folder: &str, name: usize, is_private: bool) -> File {
        File {
            group: format!("http://h/{folder}/").into(),
            kind: Kind::Folder,
            name: format!("http://h/{folder}/{name}").into(),
            bytes: 10,
            aliases: Vec::new(),
            is_group_whole: None,
            is_pinned: false,
            is_complete: true,
            last_used_unix_ms: 1,
            is_private,
        }
    }

    fn page(host: &str, files: &[File], query: &Query, known: &[Text]) -> Page {
        let files = files.iter().map(|it| {
            if host == "me" || !it.is_private {
                Ok(it)
            } else {
                Err(Unnamed::of(it))
            }
        });
        Page::of(&host.into(), files, query, known)
    }

    #[test]
    fn a_smaller_listed_folder_is_whole() {
        for (is_group_whole, holders) in [(Some(true), 2), (None, 1)] {
            let [mut larger, smaller] = [("a", 10), ("b", 7)].map(|(host, bytes)| {
                let file = File {
                    bytes,
                    is_group_whole,
                    ..file("data", 0, false)
                };
                Row::of(&host.into(), &file.group, Kind::Folder, &[&file])
            });
            larger.merge(smaller);
            assert_eq!(larger.item.holders.count, holders);
        }
    }

    #[test]
    fn pages_cover_all_names_with_exact_holders() {
        // Folder N has N files, and the host `b` has the even folders.
        let all: Vec<_> = (1..10)
            .flat_map(|n| (0..n).map(move |it| (n, file(&n.to_string(), it, false))))
            .collect();
        let of = |has: fn(usize) -> bool| {
            all.iter()
                .filter(|it| has(it.0))
                .map(|it| it.1.clone())
                .collect::<Vec<_>>()
        };
        let hosts = [
            ("a", of(|_| true)),
            ("b", of(|n| n % 2 == 0)),
            ("c", vec![file("8", 0, false)]),
        ];
        let (mut query, mut rows) = (
            Query {
                limit: 2,
                ..Query::default()
            },
            Vec::new(),
        );
        loop {
            let mut merged = Page::default();
            for (host, files) in &hosts {
                merged.merge(page(host, files, &query, &[]));
                merged.cut(query.limit);
            }
            let (items, next, _) = merged.finish();
            rows.extend(
                items
                    .iter()
                    .map(|it| (it.files, it.holders.count, it.partial.count)),
            );
            let Some(next) = next else { break };
            query.after = next;
        }
        let (files, folders) = rows.split_at(1 + 2 + 3 + 4 + 5);
        assert_eq!(files.iter().map(|it| it.1).sum::<u64>(), 15 + 2 + 4);
        assert_eq!(folders, [(6, 2, 0), (7, 1, 0), (8, 2, 1), (9, 1, 0)]);
    }

    #[test]
    fn private_names_stay_on_their_host() {
        let files = [file("secret", 1, true), file("secret", 2, true)];
        let query = Query {
            limit: 9,
            ..Query::default()
        };
        let mut own = page("me", &files[..1], &query, &[]);
        let others = page("other", &files, &query, &own.aliases());
        assert!(!serde_json::to_string(&others).unwrap().contains("secret"));
        own.merge(others);
        let (items, _, hidden) = own.finish();
        assert_eq!(
            (items.len(), items[0].holders.list(2), hidden.files),
            (1, "me, other".to_owned(), 1)
        );
        let guess = |search: &str| {
            page(
                "other",
                &files,
                &Query {
                    search: search.into(),
                    ..query.clone()
                },
                &[],
            )
        };
        assert_eq!(guess("secret"), guess("wrong"));
    }
}

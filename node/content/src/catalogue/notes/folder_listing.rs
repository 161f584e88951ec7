//! The whole listing of a folder, as a note has it.

use dfnode_source::{Entry, Page, is_web};
use serde::{Deserialize, Serialize};
use url::Url;

use crate::walk::path_of;

/// The limit on the JSON of a listing, which holds about 100,000 files. A longer one is not noted.
pub(super) const MAX_TREE_BYTES: usize = 16 * 1024 * 1024;
/// What the JSON of an item needs beside its texts.
const ITEM_BYTES: usize = 64;
/// How many folders above a path are searched for a listing.
const MAX_DEPTH: usize = 32;

/// A file, or a folder whose content is not listed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    /// The path below the listed folder. That of a folder ends in `/`.
    pub path: String,
    /// The file's length.
    pub length: Option<u64>,
    /// Its entity tag, or its digest at a hub.
    pub tag: Option<String>,
    /// Its URL at a web server, which may spell a path in several ways.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) url: Option<String>,
    /// Whether a job has brought it into the cluster.
    pub(super) held: bool,
}

impl Item {
    /// A file at a hub.
    pub fn new(path: String, length: Option<u64>, tag: Option<String>) -> Self {
        Self {
            path,
            length,
            tag,
            ..Self::default()
        }
    }
}

/// Everything below a folder.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tree {
    /// In the order of their paths.
    pub(super) items: Vec<Item>,
    /// Whether the hub is the endpoint of a node.
    pub(super) is_from_node: bool,
}

impl Tree {
    /// The tree of a complete listing.
    pub fn new(mut items: Vec<Item>) -> Self {
        items.sort_unstable_by(|one, other| one.path.cmp(&other.path));
        Self {
            items,
            is_from_node: false,
        }
    }

    /// The tree of a download's listing. Returns `None` if that has further pages, or is too long.
    pub(super) fn of_page(page: &Page) -> Option<Self> {
        if page.next.is_some() {
            return None;
        }
        let mut pages = PageCollector::default();
        pages.add("", page, |_, _| false);
        pages.finish()
    }

    /// Reads the text of a note, which a member may have written.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let tree: Self = serde_json::from_str(text).ok()?;
        tree.items.is_sorted_by_key(|it| &it.path).then_some(tree)
    }

    /// The items whose paths begin with `prefix`.
    pub fn below<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a Item> {
        let first = self.items.partition_point(|it| it.path.as_str() < prefix);
        self.items[first..]
            .iter()
            .take_while(move |it| it.path.starts_with(prefix))
    }

    /// The item with this path.
    pub fn get<'a>(&'a self, path: &'a str) -> Option<&'a Item> {
        self.below(path).next().filter(|it| it.path == path)
    }

    /// Whether it tells what lies at `path`.
    pub(super) fn covers(&self, path: &str) -> bool {
        path.match_indices('/')
            .all(|(at, _)| self.get(&path[..=at]).is_none())
    }

    /// The tree of one of its folders.
    pub(super) fn at(&self, folder: &str) -> Self {
        let moved = |item: &Item| Item {
            path: item.path[folder.len()..].to_owned(),
            ..item.clone()
        };
        Self {
            items: self.below(folder).map(moved).collect(),
            ..*self
        }
    }

    /// Whether a job has brought any of this folder into the cluster.
    pub(super) fn is_held(&self, folder: &str) -> bool {
        self.below(folder).any(|it| it.held)
    }

    /// Names this state of the folder.
    pub(super) fn version(&self) -> String {
        let mut hasher = blake3::Hasher::new();
        for item in &self.items {
            hasher.update(format!("{:?}", (&item.path, item.length, &item.tag)).as_bytes());
        }
        hasher.finalize().to_hex()[..32].to_owned()
    }

    /// The listing as one page. Returns `None` if an item has no URL.
    pub(super) fn into_page(self, url_of: impl Fn(&Item) -> Option<Url>) -> Option<Page> {
        let entries = self.items.into_iter().map(|item| {
            Some(Entry {
                url: url_of(&item)?,
                path: item.path,
                length: item.length,
                tag: item.tag,
            })
        });
        let mut page = Page::new(entries.collect::<Option<_>>()?, None);
        page.for_folders = Some(Page::UNCONFIRMED.to_owned());
        Some(page)
    }
}

/// Whether a tag is the MD5, the id in git or the SHA-256 of an empty file. No member counts as the holder of such a
/// file, because it has no block, so callers make it themselves during an outage.
pub fn is_of_nothing(tag: &str) -> bool {
    [
        "d41d8cd98f00b204e9800998ecf8427e",
        "e69de29bb2d1d6434b8b29ae775ad8c2e48c5391",
        "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855",
    ]
    .contains(&tag)
}

/// Whether an entry is a file whose version the listing names. An empty file needs none.
pub(crate) fn names_version(entry: &Entry) -> bool {
    !entry.path.ends_with('/') && (entry.tag.is_some() || entry.length == Some(0))
}

/// Each folder that `path` lies in or is, from the top, with the rest of the path.
pub(super) fn folders_of(path: &str) -> impl Iterator<Item = (&str, &str)> {
    let ends = path.match_indices('/').map(|(at, _)| at + 1);
    [0].into_iter()
        .chain(ends)
        .take(MAX_DEPTH)
        .map(|end| path.split_at(end))
}

/// Collects the pages of a listing.
#[derive(Debug, Default)]
pub(crate) struct PageCollector {
    items: Vec<Item>,
    bytes: usize,
}

impl PageCollector {
    /// Adds a page of the folder at `parent`. `is_taken` says which files are downloaded, and which folders listed.
    pub(crate) fn add(&mut self, parent: &str, page: &Page, is_taken: impl Fn(&str, &Url) -> bool) {
        for entry in &page.entries {
            let path = path_of(parent, entry);
            let url = is_web(&entry.url).then(|| entry.url.to_string());
            let texts = url.iter().chain(&entry.tag).chain([&path]);
            self.bytes += ITEM_BYTES + texts.map(String::len).sum::<usize>();
            if self.bytes > MAX_TREE_BYTES {
                self.items = Vec::new();
                return;
            }
            let held = is_taken(&path, &entry.url);
            if !(held && path.ends_with('/')) {
                self.items.push(Item {
                    url,
                    held,
                    ..Item::new(path, entry.length, entry.tag.clone())
                });
            }
        }
    }

    /// Forgets what was added below `folders`.
    pub(crate) fn leave_out(&mut self, folders: &[String]) {
        self.items
            .retain(|item| !folders.iter().any(|it| item.path.starts_with(it)));
    }

    /// Returns `None` if the listing is too long.
    pub(crate) fn finish(self) -> Option<Tree> {
        (self.bytes <= MAX_TREE_BYTES).then(|| Tree::new(self.items))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(paths: &[&str]) -> Page {
        let entry = |path: &&str| Entry::new(path, "s3://b/".parse().unwrap());
        Page::new(paths.iter().map(entry).collect(), None)
    }

    #[test]
    fn an_unlisted_folder_is_not_taken_for_empty() {
        let mut pages = PageCollector::default();
        pages.add("", &page(&["z", "old/", "new/"]), |path, _| path != "old/");
        pages.add("new/", &page(&["a"]), |_, _| true);
        let tree = pages.finish().unwrap();
        assert!(tree.covers("new/absent") && !tree.covers("old/") && !tree.covers("old/a"));
        assert_eq!(
            serde_json::to_string(&tree.at("new/")).unwrap(),
            r#"{"items":[{"path":"a","length":null,"tag":null,"held":true}],"is_from_node":false}"#
        );
    }

    #[test]
    fn a_long_listing_is_dropped_whole() {
        let mut pages = PageCollector::default();
        pages.add("", &page(&["a", &"b".repeat(MAX_TREE_BYTES)]), |_, _| true);
        assert_eq!(pages.finish(), None);
    }
}

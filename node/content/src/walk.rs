//! Walks a folder page by page, and gives each file a path that cannot leave the output.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use dfnode_source::file_name_encoding::{extension, is_page, is_same_path};
use dfnode_source::pack::PackedFile;
use dfnode_source::{Entry, Page, is_web};
use url::Url;

use crate::Selection;

/// The limit on the entries and pages of all folders together.
const MAX_ENTRIES: usize = 1_000_000;
/// The same for a command that lists a store.
const MAX_STORE_ENTRIES: usize = 10_000_000;
/// How many files at the end of a round are searched for the end of a pack.
const MAX_UNSETTLED: usize = 4096;
/// What a page counts toward that limit, beside its entries.
const PAGE_COST: usize = 10;
/// The limit on nested folders that are listed one by one.
const MAX_DEPTH: usize = 32;
/// A folder with the same listing as so many folders above it is in a loop of links. Real folders may repeat a few times.
const MAX_REPEATS: usize = 5;

const SAME_NAME: &str = "another entry of the listing would be saved under the same name";
const LOOP: &str =
    "it repeats a folder above it, as a link to that folder does; leave it out with --exclude";
const NOT_FOLLOWED: &str =
    "only a page of another folder links to it, so any links in it were not followed";

/// The selected files of a folder.
#[derive(Debug, Default)]
pub(crate) struct SelectedFiles {
    /// By their relative paths, which have no empty, `.` or `..` part.
    pub(crate) found: BTreeMap<String, Entry>,
    /// The paths that cannot be written, and why.
    pub(crate) unusable: Vec<(String, &'static str)>,
    /// The folders that were left out because they repeat a folder above them.
    pub(crate) loops: Vec<String>,
    /// The commit of a hub's repository.
    pub(crate) commit: Option<String>,
    /// Whether the selection has left out an entry.
    pub(crate) is_filtered: bool,
}

/// A listing under way. It does no I/O: ask for the [next](Self::next_page) page, and [add](Self::add) it.
#[derive(Debug)]
pub(crate) struct Walk<'a> {
    selection: &'a Selection,
    /// The path, URL and cursor of the pages to read, the next one last.
    pending: Vec<(String, Url, Option<String>)>,
    seen: usize,
    max_entries: usize,
    /// The URL of each folder that was or will be listed. Several pages may link to one.
    entered: BTreeMap<String, Url>,
    /// The hash of the first page of each folder.
    listings: BTreeMap<String, u64>,
    /// The files that only the pages of other folders have named.
    strays: BTreeSet<String>,
    files: SelectedFiles,
}

impl<'a> Walk<'a> {
    /// Starts at `folder`.
    pub(crate) fn new(folder: Url, selection: &'a Selection) -> Self {
        Self {
            selection,
            pending: vec![(String::new(), folder, None)],
            seen: 0,
            max_entries: MAX_ENTRIES,
            entered: BTreeMap::new(),
            listings: BTreeMap::new(),
            strays: BTreeSet::new(),
            files: SelectedFiles::default(),
        }
    }

    /// Allows as many entries as a store's folder may have.
    pub(crate) const fn of_store(mut self) -> Self {
        self.max_entries = MAX_STORE_ENTRIES;
        self
    }

    /// The path and URL of the folder to read next, and the cursor of its page.
    pub(crate) fn next_page(&self) -> Option<(String, Url, Option<String>)> {
        self.pending.last().cloned()
    }

    /// The number of files selected so far, the unusable ones included.
    pub(crate) fn count(&self) -> usize {
        self.files.found.len() + self.files.unusable.len()
    }

    /// Gives up on the next page.
    pub(crate) fn skip(&mut self) {
        self.pending.pop();
    }

    /// Takes the next page.
    ///
    /// # Errors
    /// With a message for the user, if the listing seems to have no end.
    pub(crate) fn add(&mut self, mut page: Page) -> Result<(), String> {
        let Some((parent, url, cursor)) = self.pending.pop() else {
            return Ok(());
        };
        self.seen += PAGE_COST + page.entries.len();
        let is_too_deep = parent.matches('/').count() > MAX_DEPTH;
        let alike = self.folders_like(&parent, &page);
        if alike.len() >= if is_too_deep { 1 } else { MAX_REPEATS } {
            self.cut_loop(alike.get(1).copied().unwrap_or(&parent));
            return Ok(());
        }
        if self.seen > self.max_entries || is_too_deep {
            return Err(format!(
                "the folder has over {} entries or {MAX_DEPTH} levels; download its parts, or exclude some",
                self.max_entries
            ));
        }
        if page.next.is_some() {
            if page.next == cursor {
                return Err("the source repeats one page of its listing".to_owned());
            }
            self.pending.push((parent.clone(), url, page.next.take()));
        }
        self.files.commit = page.commit.take();
        let mut entries = std::mem::take(&mut page.entries);
        if let Some(above) = alike.last() {
            // Visit first the folder that may lead around the loop, so that the other folders are not listed in every
            // round.
            entries.sort_by_key(|it| parent[above.len()..].starts_with(&it.path));
        }
        for entry in entries {
            let listed = path_of(&parent, &entry);
            if listed.ends_with('/') && self.selection.enters(&listed, &entry.url) {
                self.enter(listed, entry.url, &page);
            } else if !listed.ends_with('/') && self.selection.takes(&listed, &entry.url) {
                if !entry.is_outside() {
                    self.strays.remove(&listed);
                } else if !self.files.found.contains_key(&listed) {
                    self.strays.insert(listed.clone());
                }
                self.files.add(listed, entry);
            } else {
                self.files.is_filtered = true;
            }
        }
        Ok(())
    }

    fn enter(&mut self, path: String, url: Url, page: &Page) {
        match self.entered.get(&path) {
            Some(known) if is_same_path(known, &url) => {}
            Some(_) => self.files.unusable.push((path, SAME_NAME)),
            None => {
                self.entered.insert(path.clone(), url.clone());
                let cursor = page.for_folder_at(path.matches('/').count());
                self.pending.push((path, url, cursor));
            }
        }
    }

    /// Remembers the listing of `folder`, and returns the folders above it that have the same, from the top.
    fn folders_like<'p>(&mut self, folder: &'p str, page: &Page) -> Vec<&'p str> {
        let inside = page.entries.iter().filter(|it| !it.is_outside());
        let names: BTreeSet<_> = inside.map(|it| (&it.path, it.length)).collect();
        let mut hasher = DefaultHasher::new();
        names.hash(&mut hasher);
        let hash = *self
            .listings
            .entry(folder.to_owned())
            .or_insert_with(|| hasher.finish());
        let above = folder.match_indices('/').map(|(at, _)| &folder[..=at]);
        let is_alike = |it: &&str| *it != folder && self.listings.get(*it) == Some(&hash);
        std::iter::once("").chain(above).filter(is_alike).collect()
    }

    /// Forgets all that was found in `folder`.
    fn cut_loop(&mut self, folder: &str) {
        let files = &mut self.files;
        self.pending.retain(|(path, ..)| !path.starts_with(folder));
        files.found.retain(|path, _| !path.starts_with(folder));
        files.unusable.retain(|(path, _)| !path.starts_with(folder));
        files.unusable.push((folder.to_owned(), LOOP));
        files.loops.retain(|path| !path.starts_with(folder));
        files.loops.push(folder.to_owned());
    }

    /// Takes the files on which no later page of an ordered listing has a bearing. `None` if there are none, or no later
    /// page. The files after the last end of a pack stay, so that packs do not depend on where the pages end.
    pub(crate) fn take_settled(&mut self) -> Option<SelectedFiles> {
        let files = &mut self.files;
        files.drop_folders_namesakes();
        let last = files.found.last_key_value()?.0.clone();
        let mut earlier = files.found.iter().rev().skip(1);
        let ends_pack = |entry: &Entry| PackedFile::of(entry).is_some_and(|it| it.ends_pack());
        let end = earlier
            .by_ref()
            .take(MAX_UNSETTLED)
            .find(|it| ends_pack(it.1));
        let has_packs = files.found.values().any(|it| PackedFile::of(it).is_some());
        let end = match end.or_else(|| earlier.next()) {
            Some((end, _)) => end,
            None if has_packs => return None,
            None => &last,
        };
        // A later entry may yet show that these are folders.
        let is_settled = |path: &String| path <= end && !last.starts_with(path);
        let settled: Vec<_> = files
            .found
            .keys()
            .filter(|it| is_settled(it))
            .cloned()
            .collect();
        if settled.is_empty() || self.pending.is_empty() {
            return None;
        }
        let found = settled.iter().filter_map(|it| files.found.remove_entry(it));
        Some(SelectedFiles {
            found: found.collect(),
            unusable: std::mem::take(&mut files.unusable),
            is_filtered: files.is_filtered,
            ..SelectedFiles::default()
        })
    }

    /// Returns the files, once there is no next page.
    pub(crate) fn finish(self) -> SelectedFiles {
        let mut files = self.files;
        for path in self.strays {
            if self.entered.contains_key(&format!("{path}/")) {
                files.found.remove(&path);
            } else if files.found.contains_key(&path)
                && (is_page(&path) || extension(&path).is_none())
            {
                files.unusable.push((path, NOT_FOLLOWED));
            }
        }
        files.drop_folders_namesakes();
        files
    }
}

/// The path below the top of an `entry` of the folder at `parent`.
pub(crate) fn path_of(mut parent: &str, entry: &Entry) -> String {
    let mut path = &*entry.path;
    while entry.is_outside()
        && let Some((folder, rest)) = parent.strip_suffix('/').zip(path.strip_prefix("../"))
    {
        (parent, path) = (folder.trim_end_matches(|it| it != '/'), rest);
    }
    format!("{parent}{path}")
}

/// Whether two entries with one path are one file. A store's names may differ only in bytes that its listing has lost.
fn is_same_file(one: &Entry, other: &Entry) -> bool {
    let (a, b) = (&one.url, &other.url);
    let is_view = a.query().is_none() || b.query().is_none() || a.query() == b.query();
    let is_same_url = a == b || is_web(a) && is_view && is_same_path(a, b);
    is_same_url && (one.length, &one.tag) == (other.length, &other.tag)
}

impl SelectedFiles {
    /// Leaves out the files that have the name of a folder.
    fn drop_folders_namesakes(&mut self) {
        let is_folder_too = |path: &&String| {
            let folder = format!("{path}/");
            let mut later = self.found.range(folder.clone()..);
            later
                .next()
                .is_some_and(|(other, _)| other.starts_with(&folder))
        };
        let both: Vec<_> = self.found.keys().filter(is_folder_too).cloned().collect();
        for path in both {
            // Some tools mark each folder of a store with an empty object.
            if self
                .found
                .remove(&path)
                .is_some_and(|it| it.length != Some(0))
            {
                self.unusable.push((path, "a folder has the same name"));
            }
        }
    }

    fn add(&mut self, listed: String, entry: Entry) {
        let parts: Vec<_> = listed.split('/').filter(|part| !part.is_empty()).collect();
        let path = parts.join("/");
        if parts.last() == Some(&".") && entry.url.path().ends_with('/') {
            self.unusable
                .push((listed, "it has content, but its name ends in a slash"));
        } else if path.contains(char::is_control)
            || parts.iter().any(|part| matches!(*part, "." | ".."))
        {
            self.unusable
                .push((listed, "its name is not safe to write"));
        } else if let Some(other) = self.found.get_mut(&path) {
            if !is_same_file(other, &entry) {
                self.unusable.push((listed, SAME_NAME));
            } else if entry.url.query().is_none() {
                *other = entry;
            }
        } else {
            self.found.insert(path, entry);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(paths: &[&str], next: Option<&str>) -> Page {
        let url = |path| format!("s3://b/?{}", blake3::hash(path)).parse().unwrap();
        let entries = paths
            .iter()
            .map(|path| Entry::new(path, url(path.as_bytes())));
        Page::new(entries.collect(), next.map(str::to_owned))
    }

    fn walk(selection: &Selection, pages: Vec<Page>) -> Result<SelectedFiles, String> {
        let mut walk = Walk::new(
            Url::parse("s3://b/").map_err(|error| error.to_string())?,
            selection,
        );
        pages.into_iter().try_for_each(|page| walk.add(page))?;
        assert_eq!(walk.next_page(), None);
        Ok(walk.finish())
    }

    #[test]
    fn no_name_leaves_the_folder() {
        let first = page(
            &[
                "/etc/x",
                "a//b",
                "a/b",
                "../up",
                "a/../../up",
                "c",
                "c/d",
                "e\n",
                "../",
            ],
            None,
        );
        let files = walk(&Selection::default(), vec![first, page(&["f"], None)]).unwrap();
        assert_eq!(
            files.found.keys().collect::<Vec<_>>(),
            ["a/b", "c/d", "etc/x"]
        );
        let unusable: Vec<_> = files.unusable.iter().map(|(path, _)| path).collect();
        assert_eq!(unusable, ["a/b", "../up", "a/../../up", "e\n", "../f", "c"]);
    }

    #[test]
    fn an_excluded_folder_is_not_listed() {
        let selection = Selection {
            include: vec!["*.json".parse().unwrap(), "all".parse().unwrap()],
            exclude: vec!["old".parse().unwrap(), "*/b.*".parse().unwrap()],
            ..Selection::default()
        };
        let first = page(
            &[
                "a.json",
                "a.bin",
                "old/",
                "all/a.bin",
                "all/b.json",
                "x/c.json",
            ],
            None,
        );
        let files = walk(&selection, vec![first]).unwrap();
        assert_eq!(
            files.found.keys().collect::<Vec<_>>(),
            ["a.json", "all/a.bin", "x/c.json"]
        );
    }

    #[test]
    fn a_filtered_folder_differs_from_a_missing_one() {
        let selection = Selection {
            exclude: vec!["*.tmp".parse().unwrap()],
            ..Selection::default()
        };
        let is_filtered = |paths: &[&str]| {
            walk(&selection, vec![page(paths, None)])
                .unwrap()
                .is_filtered
        };
        assert!(is_filtered(&["a.tmp"]));
        assert!(!is_filtered(&[]));
    }

    #[test]
    fn only_an_endless_repetition_is_a_loop() {
        let (all, round) = (Selection::default(), page(&["again/", "f"], None));
        let files = walk(&all, vec![round.clone(); MAX_REPEATS + 1]).unwrap();
        assert_eq!(files.found.keys().collect::<Vec<_>>(), ["f"]);
        assert_eq!(files.unusable, [("again/".to_owned(), LOOP)]);
        let files = walk(&all, vec![round.clone(), round, page(&["f"], None)]).unwrap();
        assert_eq!((files.found.len(), files.unusable.len()), (3, 0));
    }

    #[test]
    fn two_objects_never_become_one_file() {
        let mut twins = page(&["\u{fffd}"; 2], None);
        twins.entries[1].tag = Some("other".to_owned());
        let files = walk(&Selection::default(), vec![twins]).unwrap();
        assert_eq!(files.unusable, [("\u{fffd}".to_owned(), SAME_NAME)]);
    }

    #[test]
    fn an_empty_object_may_mark_a_folder() {
        let mut marked = page(&["a", "a/b"], None);
        marked.entries[0].length = Some(0);
        let files = walk(&Selection::default(), vec![marked]).unwrap();
        assert_eq!((files.found.len(), files.unusable.len()), (1, 0));
    }

    #[test]
    fn a_file_that_may_be_a_folder_waits() {
        let all = Selection::default();
        let mut walk = Walk::new("s3://b/".parse().unwrap(), &all);
        walk.add(page(&["a", "b", "b-1", "b-2"], Some("2")))
            .unwrap();
        let settled = walk.take_settled().unwrap();
        assert_eq!(settled.found.keys().collect::<Vec<_>>(), ["a", "b-1"]);
        walk.add(page(&["b/c", "d"], None)).unwrap();
        assert!(walk.take_settled().is_none());
        let rest = walk.finish();
        assert_eq!(rest.found.keys().collect::<Vec<_>>(), ["b-2", "b/c", "d"]);
        assert_eq!(rest.unusable.len(), 1);
    }

    #[test]
    fn an_endless_listing_is_an_error() {
        let all = Selection::default();
        assert!(
            walk(&all, vec![page(&[], Some("1")); 2])
                .unwrap_err()
                .contains("repeats")
        );
        assert!(
            walk(
                &all,
                (0..40).map(|it| page(&[&format!("{it}/")], None)).collect()
            )
            .unwrap_err()
            .contains("levels")
        );
    }
}

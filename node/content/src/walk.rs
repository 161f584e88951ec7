//! Walks a folder page by page, and gives each file a path that cannot leave the output.

use std::collections::BTreeMap;

use dfnode_source::{Entry, Page};
use url::Url;

use crate::Selection;

/// The limit on the entries and pages of all folders together.
const MAX_ENTRIES: usize = 1_000_000;
/// What a page counts toward that limit, beside its entries.
const PAGE_COST: usize = 10;
/// The limit on nested folders that are listed one by one. A link to a parent folder on the server nests without end.
const MAX_DEPTH: usize = 32;

/// The selected files of a folder.
#[derive(Debug, Default)]
pub(crate) struct Files {
    /// By their relative paths, which have no empty, `.` or `..` part.
    pub(crate) found: BTreeMap<String, Entry>,
    /// The paths that cannot be written, and why.
    pub(crate) unusable: Vec<(String, &'static str)>,
    /// The commit of a hub's repository.
    pub(crate) commit: Option<String>,
}

/// A listing under way. It does no I/O: ask for the [next](Self::next_page) page, and [add](Self::add) it.
#[derive(Debug)]
pub(crate) struct Walk<'a> {
    selection: &'a Selection,
    /// The path, URL and cursor of the pages to read, the next one last.
    pending: Vec<(String, Url, Option<String>)>,
    seen: usize,
    files: Files,
}

impl<'a> Walk<'a> {
    /// Starts at `folder`.
    pub(crate) fn new(folder: Url, selection: &'a Selection) -> Self {
        Self {
            selection,
            pending: vec![(String::new(), folder, None)],
            seen: 0,
            files: Files::default(),
        }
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
    pub(crate) fn add(&mut self, page: Page) -> Result<(), String> {
        let Some((parent, url, cursor)) = self.pending.pop() else {
            return Ok(());
        };
        self.seen += PAGE_COST + page.entries.len();
        if self.seen > MAX_ENTRIES || parent.matches('/').count() > MAX_DEPTH {
            return Err(format!(
                "the folder has over {MAX_ENTRIES} entries or {MAX_DEPTH} levels; download its parts, or exclude some"
            ));
        }
        if page.next.is_some() {
            if page.next == cursor {
                return Err("the source repeats one page of its listing".to_owned());
            }
            self.pending.push((parent.clone(), url, page.next));
        }
        self.files.commit = page.commit;
        for entry in page.entries {
            let listed = format!("{parent}{}", entry.path);
            if listed.ends_with('/') && self.selection.enters(&listed, &entry.url) {
                self.pending
                    .push((listed, entry.url, page.for_folders.clone()));
            } else if !listed.ends_with('/') && self.selection.takes(&listed, &entry.url) {
                self.files.add(listed, entry);
            }
        }
        Ok(())
    }

    /// Returns the files, once there is no next page.
    pub(crate) fn finish(self) -> Files {
        let mut files = self.files;
        let is_folder_too = |path: &&String| {
            let folder = format!("{path}/");
            let mut later = files.found.range(folder.clone()..);
            later
                .next()
                .is_some_and(|(other, _)| other.starts_with(&folder))
        };
        let both: Vec<_> = files.found.keys().filter(is_folder_too).cloned().collect();
        for path in both {
            files.found.remove(&path);
            files.unusable.push((path, "a folder has the same name"));
        }
        files
    }
}

impl Files {
    fn add(&mut self, listed: String, entry: Entry) {
        let parts: Vec<_> = listed.split('/').filter(|part| !part.is_empty()).collect();
        let path = parts.join("/");
        if path.contains(char::is_control) || parts.iter().any(|part| matches!(*part, "." | "..")) {
            self.unusable
                .push((listed, "its name is not safe to write"));
        } else if self
            .found
            .get(&path)
            .is_some_and(|other| other.url != entry.url)
        {
            self.unusable.push((
                listed,
                "another file has the same name, apart from repeated slashes",
            ));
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

    fn walk(selection: &Selection, pages: Vec<Page>) -> Result<Files, String> {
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
    fn an_endless_listing_is_an_error() {
        let all = Selection::default();
        assert!(
            walk(&all, vec![page(&[], Some("1")); 2])
                .unwrap_err()
                .contains("repeats")
        );
        assert!(
            walk(&all, vec![page(&["loop/"], None); 40])
                .unwrap_err()
                .contains("levels")
        );
    }
}

//! The lists of a job's files and notes. A short one is in the record, and of a long one only its [`ListId`].
//!
//! A long list is a chain of pages, each of which names the one before it. So the list can grow while the asking host
//! reads, and each page can be checked when it arrives, from whichever member.
//!
//! At the end the asking host sorts the list, so that jobs of the same files have one list, in memory and on disk. The
//! states of a growing list share their files in memory, because the allocator would keep the room of a whole copy for
//! each thread that has made one.

use std::collections::BTreeMap;
use std::sync::Arc;

use dfnode_node::internal_api::JobNote;
use dfnode_record::{MAX_VALUE_BYTES, UnsignedEntry, child_key};
use serde::{Deserialize, Serialize};

use super::files::{File, Files};

pub(crate) const FILES: &str = "files/";
pub(crate) const NOTES: &str = "notes/";
/// Up to this many files are listed in the record, where they arrive with their job.
pub(crate) const MAX_SHORT: usize = 32;
/// The limit on a page. Escaped as JSON, it fits a member's reply.
pub(crate) const MAX_PAGE_BYTES: usize = 120 * 1024;
/// A shorter page counts as this long, because it takes a file.
const MIN_PAGE_BYTES: usize = 4096;

/// The long lists, each under its job's child key [`FILES`] or [`NOTES`].
pub(crate) type Lists = BTreeMap<String, Arc<List>>;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ListId {
    /// The BLAKE3 of the last page, in hex.
    pub(crate) digest: String,
    /// The length of all pages.
    pub(crate) bytes: usize,
}

#[derive(Debug)]
pub(crate) struct List {
    pub(crate) id: ListId,
    /// The digests of its pages.
    pub(crate) pages: Vec<String>,
    pub(crate) files: Files,
    pub(crate) notes: Vec<JobNote>,
}

impl PartialEq for List {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id
    }
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Page {
    earlier: Option<ListId>,
    files: Vec<File>,
    notes: Vec<JobNote>,
}

impl Page {
    pub(crate) fn text(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    /// The id of the list that ends with this page, whose text is `text`.
    fn id(&self, text: &str) -> ListId {
        let earlier = self.earlier.as_ref().map_or(0, |it| it.bytes);
        ListId {
            digest: digest_of(text),
            bytes: earlier.saturating_add(text.len().max(MIN_PAGE_BYTES)),
        }
    }
}

pub(crate) fn digest_of(page: &str) -> String {
    blake3::hash(page.as_bytes()).to_string()
}

/// Returns the digests and pages that add `files` and `notes` to a list, and the id of the result.
pub(crate) fn pages(
    mut list: Option<ListId>,
    files: &[File],
    notes: &[JobNote],
) -> (Vec<(String, Page)>, Option<ListId>) {
    let limit = MAX_PAGE_BYTES - MIN_PAGE_BYTES;
    let of_files = divide(files, limit).map(|it| (it.to_vec(), Vec::new()));
    let of_notes = divide(notes, limit).map(|it| (Vec::new(), it.to_vec()));
    let mut pages = Vec::new();
    for (files, notes) in of_files.chain(of_notes) {
        let page = Page {
            earlier: list.take(),
            files,
            notes,
        };
        let id = list.insert(page.id(&page.text()));
        pages.push((id.digest.clone(), page));
    }
    (pages, list)
}

/// The entries that list `items` in the record, with numbers from `first`.
pub(crate) fn drafts<T: Serialize>(
    job: &str,
    kind: &str,
    first: usize,
    items: &[T],
) -> impl Iterator<Item = UnsignedEntry> {
    let lists = (first..).zip(divide(items, MAX_VALUE_BYTES));
    lists.map(move |(number, list)| UnsignedEntry {
        key: child_key(job, &format!("{kind}{number:06}")),
        value: serde_json::to_string(list).ok(),
        ..UnsignedEntry::default()
    })
}

/// The number of [`drafts`].
pub(crate) fn count_entries<T: Serialize>(items: &[T]) -> usize {
    divide(items, MAX_VALUE_BYTES).count()
}

/// Divides `items` into parts whose JSON has at most `limit` bytes.
fn divide<T: Serialize>(mut items: &[T], limit: usize) -> impl Iterator<Item = &[T]> {
    std::iter::from_fn(move || {
        let mut room = limit;
        let fitting = items.iter().take_while(|item| {
            room = room.saturating_sub(serde_json::to_string(item).map_or(0, |it| it.len()) + 2);
            room > 0
        });
        let count = fitting.count().max(1);
        items.split_off(..count)
    })
}

/// Puts a list together, from its last page back to its first, or to a list that is known.
pub(crate) struct ListAssembler {
    id: ListId,
    known: Option<Arc<List>>,
    next: Option<ListId>,
    pages: Vec<(String, Page)>,
}

impl ListAssembler {
    pub(crate) fn new(id: ListId, known: Option<Arc<List>>) -> Self {
        Self {
            next: Some(id.clone()),
            id,
            known,
            pages: Vec::new(),
        }
    }

    /// The digest of the next page, unless it has all.
    pub(crate) fn wanted(&self) -> Option<String> {
        let (next, known) = (self.next.as_ref()?, self.known.as_ref());
        known
            .is_none_or(|it| it.id != *next)
            .then(|| next.digest.clone())
    }

    /// Takes the wanted page. Returns `None` if `text` is something else.
    pub(crate) fn take(&mut self, text: &str) -> Option<()> {
        let mut page: Page = serde_json::from_str(text).ok()?;
        let is_right = |next: &mut ListId| text.len() <= MAX_PAGE_BYTES && *next == page.id(text);
        let digest = self.next.take_if(is_right)?.digest;
        self.next.clone_from(&page.earlier);
        // The sorted list has new pages, but the files of the grown one.
        if let Some(known) = &self.known {
            known.files.share_with(&mut page.files);
        }
        self.pages.push((digest, page));
        Some(())
    }

    /// Returns the list, once nothing is wanted.
    pub(crate) fn finish(self) -> Arc<List> {
        let (mut pages, earlier, mut notes) = match self.next.and(self.known) {
            Some(known) if known.id == self.id => return known,
            Some(known) => (
                known.pages.clone(),
                known.files.clone(),
                known.notes.clone(),
            ),
            None => Default::default(),
        };
        let mut later = Vec::new();
        for (digest, page) in self.pages.into_iter().rev() {
            pages.push(digest);
            later.extend(page.files);
            notes.extend(page.notes);
        }
        Arc::new(List {
            id: self.id,
            pages,
            files: earlier.with(&later),
            notes,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(numbers: std::ops::Range<u32>) -> Vec<File> {
        let text = |it| format!(r#"["{it:064}","{it:064}",1,"http://h/{it}"]"#);
        numbers
            .map(|it| serde_json::from_str(&text(it)).unwrap())
            .collect()
    }

    fn pages(
        earlier: Option<ListId>,
        files: &[File],
        notes: &[JobNote],
    ) -> (Vec<String>, Option<ListId>) {
        let (pages, id) = super::pages(earlier, files, notes);
        (pages.iter().map(|it| it.1.text()).collect(), id)
    }

    fn read(
        (mut texts, id): (Vec<String>, Option<ListId>),
        known: Option<Arc<List>>,
    ) -> Option<Arc<List>> {
        let mut reader = ListAssembler::new(id?, known);
        while reader.wanted().is_some() {
            reader.take(&texts.pop()?)?;
        }
        Some(reader.finish())
    }

    #[test]
    fn a_grown_list_needs_only_its_new_pages() {
        let first = read(pages(None, &files(0..1000), &[]), None).unwrap();
        let added = pages(Some(first.id.clone()), &files(999..1005), &[]);
        assert!(read(added.clone(), None).is_none());
        let grown = read(added, Some(first)).unwrap();
        assert_eq!((grown.pages.len(), &*grown.files), (3, &*files(0..1005)));
        let other = read(pages(None, &files(7..8), &[]), Some(grown)).unwrap();
        assert_eq!(*other.files, files(7..8));
    }

    #[test]
    fn a_list_in_another_order_shares_its_files() {
        let grown = read(pages(None, &files(0..1000), &[]), None).unwrap();
        let reversed: Vec<_> = files(0..1000).into_iter().rev().collect();
        let sorted = read(pages(None, &reversed, &[]), Some(Arc::clone(&grown))).unwrap();
        let mut pairs = sorted.files.iter().zip(grown.files.iter().rev());
        assert_eq!(*sorted.files, reversed);
        assert!(pairs.all(|(one, other)| std::ptr::eq(&raw const **one, &raw const **other)));
    }

    #[test]
    fn altered_pages_and_false_lengths_are_refused() {
        let (texts, id) = pages(None, &files(0..1000), &[]);
        let altered = vec![texts[0].replace("h/1", "h/2"), texts[1].clone()];
        assert!(read((altered, id.clone()), None).is_none());
        assert!(read((texts, id.map(|id| ListId { bytes: 9, ..id })), None).is_none());
    }

    #[test]
    fn a_page_keeps_its_bytes() {
        let zero = "0".repeat(64);
        let text = format!(
            r#"{{"earlier":null,"files":[["{zero}","{zero}",1,"http://h/0"]],"notes":[]}}"#
        );
        assert_eq!(pages(None, &files(0..1), &[]).0, [text]);
    }
}

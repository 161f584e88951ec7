//! The listing of a folder.

use dfnode_tracker::{SourceFailure, VersionId};
use serde::{Deserialize, Serialize};
use url::Url;

use crate::backends::url_parts::is_web;
use crate::response::failure::final_;

/// The limit on the memory for its entries. Each has a whole URL, so they may be far longer than the page.
const MAX_ENTRIES_BYTES: usize = 128 * 1024 * 1024;

/// The cursor of a web server's folder that is listed by its index page. The folder's depth may follow.
pub(crate) const BY_INDEX: &str = "index";

/// A part of a folder's listing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// Files at any depth, and folders whose content is not listed here.
    pub entries: Vec<Entry>,
    /// The cursor of the next page.
    pub next: Option<String>,
    /// The cursor of the first page of each folder among the entries.
    pub for_folders: Option<String>,
    /// The commit of a hub's repository. The entries' URLs name it, so their content is exactly what is listed.
    pub commit: Option<String>,
}

impl Page {
    /// The value of [`Self::for_folders`] that marks a page which the source gave before it went down.
    #[doc(hidden)]
    pub const UNCONFIRMED: &str = "unconfirmed";

    /// Whether the source is down, and this is the last listing that the cluster knows.
    pub fn is_unconfirmed(&self) -> bool {
        self.for_folders.as_deref() == Some(Self::UNCONFIRMED)
    }

    /// The cursor for a folder among the entries, which lies `depth` levels below the top of the download. With it, an
    /// index page also gives the entries [outside](Entry::is_outside) its folder but below that top.
    #[doc(hidden)]
    pub fn for_folder_at(&self, depth: usize) -> Option<String> {
        match self.for_folders.as_deref()? {
            BY_INDEX => Some(format!("{BY_INDEX}{depth}")),
            other => Some(other.to_owned()),
        }
    }

    /// Creates a page. An empty cursor is none.
    pub fn new(entries: Vec<Entry>, next: Option<String>) -> Self {
        Self {
            entries,
            next: next.filter(|next| !next.is_empty()),
            ..Self::default()
        }
    }
}

/// A file or folder in a listing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The path below the listed folder, as the source has it: it may be unsafe. That of a folder ends in `/`.
    pub path: String,
    /// Its URL.
    pub url: Url,
    /// The file's length.
    pub length: Option<u64>,
    /// The file's entity tag without quotes, or its digest at a hub.
    pub tag: Option<String>,
}

impl Entry {
    /// Creates an entry of which nothing else is known.
    pub fn new(path: &str, url: Url) -> Self {
        Self {
            path: path.to_owned(),
            url,
            length: None,
            tag: None,
        }
    }

    /// Whether an index page links to it in a folder above its own. Its path then begins with `../`.
    #[doc(hidden)]
    pub fn is_outside(&self) -> bool {
        is_web(&self.url) && self.path.starts_with("../")
    }

    /// The version that the listing names.
    pub fn version(&self) -> Option<VersionId> {
        self.tag.as_deref().map(version_of_tag)
    }
}

/// Counts the memory that the entries of a page take.
#[derive(Default)]
pub(crate) struct PageMemoryBudget(usize);

impl PageMemoryBudget {
    pub(crate) fn spend(&mut self, text_bytes: usize) -> Result<(), SourceFailure> {
        self.0 += size_of::<Entry>() + text_bytes;
        if self.0 > MAX_ENTRIES_BYTES {
            return Err(final_("a page of the listing has too many entries"));
        }
        Ok(())
    }

    pub(crate) fn spend_on(&mut self, entry: &Entry) -> Result<(), SourceFailure> {
        self.spend(entry.path.len() + entry.url.as_str().len())
    }
}

/// Collects the entries of a page.
pub(crate) fn bounded(entries: impl Iterator<Item = Entry>) -> Result<Vec<Entry>, SourceFailure> {
    let mut budget = PageMemoryBudget::default();
    entries
        .map(|entry| budget.spend_on(&entry).map(|()| entry))
        .collect()
}

/// A listed `ETag` without its quotes, if it names the content.
pub(crate) fn listed_tag(etag: Option<&str>) -> Option<String> {
    let etag = etag.filter(|it| !it.starts_with("W/") && !crate::is_placeholder_tag(it))?;
    Some(etag.trim_matches('"').to_owned())
}

/// The version of a response with this entity tag, which lacks its quotes.
pub(crate) fn version_of_tag(tag: &str) -> VersionId {
    VersionId::derive("etag", format!("\"{tag}\"").as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endless_entries_are_refused() {
        let entry = Entry::new(&"x".repeat(1 << 20), "http://h/x".parse().unwrap());
        assert!(bounded(std::iter::repeat_n(entry.clone(), 3)).is_ok());
        assert!(bounded(std::iter::repeat(entry)).is_err());
    }
}

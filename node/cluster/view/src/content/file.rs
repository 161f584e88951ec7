//! The files of one host, from which its rows are made.

use std::sync::Arc;

use super::name_totals::Kind;
use super::version::Version;
use crate::sanitized_text::Text;

/// A file in one host's cache, or a layer that an image lacks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct File {
    /// The name of its image, model, share or folder.
    pub group: Text,
    /// Other names of the group, such as the one with its digest or commit.
    pub aliases: Vec<Text>,
    /// The version of a group that is named by a tag or branch.
    pub version: Option<Arc<Version>>,
    /// The kind of the group.
    pub kind: Kind,
    /// Its own name.
    pub name: Text,
    /// Tells apart the files whose names hide a query. No page has it.
    pub variant: Option<[u8; 8]>,
    /// Its length.
    pub bytes: u64,
    /// How many files it stands for. That is one, except for a shared folder's part, or a pack whose files are not
    /// listed one by one.
    pub count: u32,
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

/// A file whose name the asker may not see. A page only counts it, or lists it by its [alias](super::Item::alias).
#[derive(Debug, Clone, Copy)]
pub struct HiddenFile<'a>(pub(super) &'a File);

impl<'a> HiddenFile<'a> {
    /// Withholds the names of `file`.
    pub const fn of(file: &'a File) -> Self {
        Self(file)
    }
}

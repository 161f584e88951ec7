//! Chooses the files that a page lists.

use serde::{Deserialize, Serialize};

use super::file::File;
use super::item::Kind;
use crate::text::Text;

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
    pub(super) fn takes(&self, file: &File) -> bool {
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

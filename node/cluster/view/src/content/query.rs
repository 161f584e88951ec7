//! Chooses the files that a page lists.

use serde::{Deserialize, Serialize};

use super::file::File;
use super::name_totals::Kind;
use super::page::MAX_ROWS;
use super::row::FEW_FILES;
use crate::sanitized_text::Text;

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
    /// Adds to `found` what the page needs in place of an entry that stands for a whole `pack`. Only if the entry will not
    /// do, it asks for the names and lengths of the `files`. `found` gains at most a few entries for each pack, or a page.
    pub fn look_into(
        &self,
        pack: &File,
        files: impl FnOnce() -> Vec<(String, u64)>,
        found: &mut Vec<File>,
    ) {
        if !self.takes_group(pack) {
            return;
        }
        let mut file = File {
            name: pack.group.clone(),
            count: 1,
            ..pack.clone()
        };
        if self.within.is_none() && pack.count as usize > FEW_FILES && self.takes(&file) {
            found.push(pack.clone());
            return;
        }
        let mut taken = Vec::new();
        for (name, bytes) in files() {
            (file.name, file.bytes) = (name.into(), bytes);
            if self.takes(&file) && (self.within.is_none() || file.name > self.after) {
                taken.push(file.clone());
            }
        }
        if self.within.is_none() && taken.len() > FEW_FILES {
            // The row of so many files names none of them.
            taken[0].bytes = taken.iter().map(|it| it.bytes).sum();
            taken[0].count = taken.len().try_into().unwrap_or(u32::MAX);
            taken.truncate(1);
        }
        found.extend(taken);
        if self.within.is_some() {
            found.sort_by(|a, b| (&a.name, a.is_private).cmp(&(&b.name, b.is_private)));
            found.dedup_by(|a, b| (&a.name, a.is_private) == (&b.name, b.is_private));
            // As many as a page looks at, to see whether more follow.
            found.truncate(MAX_ROWS + 2);
        }
    }

    fn takes_group(&self, file: &File) -> bool {
        let is_plain = |kind| matches!(kind, Kind::File | Kind::Folder);
        let is_kind = |kind| kind == file.kind || is_plain(kind) && is_plain(file.kind);
        let is_row = |name: &Text| {
            let mut rests =
                groups(file).filter_map(|it| it.strip_prefix(name.trim_end_matches('/')));
            rests.any(|rest| matches!(rest, "" | "/" | ":latest"))
        };
        self.kind.is_none_or(is_kind) && self.within.as_ref().is_none_or(is_row)
    }

    pub(super) fn takes(&self, file: &File) -> bool {
        let is_found = |group: &Text| {
            let paths = self
                .search
                .strip_prefix(&**group)
                .zip(file.name.strip_prefix(&*file.group));
            group.matches(&self.search)
                || paths.is_some_and(|(wanted, own)| own.starts_with(wanted))
        };
        self.takes_group(file) && (file.name.matches(&self.search) || groups(file).any(is_found))
    }
}

fn groups(file: &File) -> impl Iterator<Item = &Text> {
    [&file.group].into_iter().chain(&file.aliases)
}

#[cfg(test)]
mod tests {
    use super::super::page::Page;
    use super::*;

    const FOLDER: &str = "s3://b/set/";

    /// The names and counts that a host lists, which has these numbers of files in packs, and keeps no name in memory.
    fn list(counts: &[u32], mut query: Query) -> Vec<(String, u64)> {
        let mut rows = Vec::new();
        query.limit = MAX_ROWS;
        loop {
            let mut found = Vec::new();
            for (pack, &count) in counts.iter().enumerate().rev() {
                let entry = File {
                    group: FOLDER.into(),
                    aliases: Vec::new(),
                    version: None,
                    kind: Kind::Folder,
                    name: format!("{FOLDER}{pack}.dfnode-pack").into(),
                    variant: None,
                    bytes: u64::from(count) * 10,
                    count,
                    is_complete: true,
                    is_group_whole: Some(true),
                    is_pinned: false,
                    last_used_unix_ms: 1,
                    is_private: false,
                };
                let files = (0..count).map(|it| (format!("{FOLDER}{pack}-{it:03}"), 10));
                query.look_into(&entry, || files.collect(), &mut found);
            }
            assert!(found.len() <= MAX_ROWS + 2);
            let page = Page::of(&"a".into(), found.iter().map(Ok), &query, &[]);
            let (items, next, _) = page.finish();
            assert!(items.iter().all(|it| it.bytes == it.files * 10));
            rows.extend(items.iter().map(|it| (it.name.to_string(), it.files)));
            let Some(next) = next else { return rows };
            query.after = next;
        }
    }

    fn row(name: &str, files: u64) -> (String, u64) {
        (format!("{FOLDER}{name}"), files)
    }

    #[test]
    fn no_row_has_the_name_of_a_pack() {
        assert_eq!(list(&[300, 2], Query::default()), [row("", 302)]);
        let files = [row("0-000", 1), row("0-001", 1)];
        assert_eq!(list(&[2], Query::default()), files);
    }

    #[test]
    fn a_search_finds_packed_files() {
        for (search, rows) in [
            ("1-007", vec![row("1-007", 1)]),
            ("-01", vec![row("", 20)]),
            ("set", vec![row("", 600)]),
            ("pack", vec![]),
        ] {
            let query = Query {
                search: search.into(),
                ..Query::default()
            };
            assert_eq!(list(&[300, 300], query), rows, "{search}");
        }
    }

    #[test]
    fn the_pages_within_a_folder_name_every_packed_file() {
        let within = |folder: &str| Query {
            within: Some(folder.into()),
            ..Query::default()
        };
        let all = (0..600).map(|it| row(&format!("{}-{:03}", it / 300, it % 300), 1));
        assert_eq!(list(&[300, 300], within(FOLDER)), all.collect::<Vec<_>>());
        assert_eq!(list(&[300], within("s3://b/other/")), []);
    }
}

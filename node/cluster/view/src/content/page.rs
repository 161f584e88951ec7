//! Makes one host's page, merges those of several, and keeps private names out of them.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::file::{File, HiddenFile};
use super::name_totals::{Item, Kind, alias_of, merge_items};
use super::query::Query;
use super::row::{AnonymizedRow, FEW_FILES, Row, add_rows, by_name};
use super::version::{Version, bound, settle};
use crate::sanitized_text::{Text, add, merge_rows};

/// The limit on the rows of a page.
pub const MAX_ROWS: usize = 200;

/// Private files that the asker may not see.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Hidden {
    /// The copies on all hosts.
    pub files: u64,
    /// Their size.
    pub bytes: u64,
}

/// The first rows of some hosts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Page {
    rows: Vec<Row>,
    /// The last name, if more follow.
    end: Option<Text>,
    /// Private content that the asker has named by its [alias](Item::alias).
    aliased: Vec<AnonymizedRow>,
    hidden: Hidden,
}

/// Files by the name of their row, and by whether they are private. Each row has one file of each name and variant.
type Groups<'a> = BTreeMap<(&'a Text, bool), BTreeMap<(&'a Text, Option<[u8; 8]>), &'a File>>;

/// Whether some files of such a row may be public and others not, as the README and the weights of a gated model are.
const fn may_be_mixed(kind: Kind) -> bool {
    matches!(kind, Kind::Model | Kind::Folder)
}

/// Moves the public files of a model or folder to its private ones, if the asker gets a row of those.
fn join_mixed<'a>(seen: &mut Groups<'a>, unseen: &mut Groups<'a>, known: &[Text]) {
    let public = seen
        .iter()
        .filter(|(key, files)| !key.1 && files.values().all(|it| may_be_mixed(it.kind)));
    let names: Vec<_> = public.map(|(key, _)| key.0).collect();
    for name in names {
        let private = (name, true);
        let is_seen = seen.contains_key(&private);
        if is_seen || unseen.contains_key(&private) && known.contains(&alias_of(name)) {
            let public = seen.remove(&(name, false)).unwrap_or_default();
            let groups = if is_seen { &mut *seen } else { &mut *unseen };
            groups.entry(private).or_default().extend(public);
        }
    }
}

impl Page {
    /// The page of one host. Unnamed files are counted, unless their aliases are `known`.
    pub fn of<'a>(
        host: &Text,
        files: impl Iterator<Item = Result<&'a File, HiddenFile<'a>>>,
        query: &Query,
        known: &[Text],
    ) -> Self {
        let (mut seen, mut unseen, mut page) = (Groups::new(), Groups::new(), Self::default());
        for file in files {
            let is_named = file.is_ok();
            let (Ok(file) | Err(HiddenFile(file))) = file;
            // A search would tell whether a guess is a part of a hidden name, so the count ignores it.
            let groups = if is_named { &mut seen } else { &mut unseen };
            let name = if query.within.is_some() {
                &file.name
            } else {
                &file.group
            };
            if !is_named || query.takes(file) && *name > query.after {
                let row = groups.entry((name, file.is_private)).or_default();
                let kept = row.entry((&file.name, file.variant)).or_insert(file);
                if (file.is_complete, file.last_used_unix_ms)
                    > (kept.is_complete, kept.last_used_unix_ms)
                {
                    *kept = file;
                }
            }
        }
        if query.within.is_none() {
            join_mixed(&mut seen, &mut unseen, known);
        }
        let row_of = |name, files: &[&File]| {
            let kind = files.first().filter(|_| query.within.is_none());
            Row::of(host, name, kind.map_or(Kind::File, |it| it.kind), files)
        };
        let limit = query.limit.clamp(1, MAX_ROWS);
        for ((name, _), files) in seen.into_iter().take(limit + 2) {
            let mut row = row_of(name, &files.into_values().collect::<Vec<_>>());
            // The public files of a gated model are only a part of it.
            if row.item.kind == Kind::Model
                && !row.item.is_private
                && unseen.contains_key(&(name, true))
            {
                row.item
                    .partial
                    .merge(std::mem::take(&mut row.item.holders));
            }
            page.rows.push(row);
        }
        // A file may be in several folders, one inside the other.
        let mut shown = BTreeSet::new();
        for files in page.rows.iter_mut().filter_map(|row| row.files.as_mut()) {
            files.retain(|it| shown.insert((it.name.clone(), it.is_private)));
        }
        let mut counted = BTreeSet::new();
        for ((name, _), files) in unseen {
            let mut files: Vec<_> = files.into_values().collect();
            let whole = row_of(name, &files);
            files.retain(|&it| counted.insert((&it.name, it.variant)));
            page.hide(host, whole, &files, known);
        }
        page.cut(limit);
        page
    }

    fn hide(&mut self, host: &Text, whole: Row, files: &[&File], known: &[Text]) {
        let mut reveal = |item: Item, is_listed, mut version: Option<Version>| {
            if let Some(version) = &mut version {
                version.name = None;
            }
            let name = (!known.is_empty()).then(|| item.alias());
            let name = name.filter(|name| known.contains(name));
            name.map(|name| {
                self.aliased.push(AnonymizedRow {
                    item: Item { name, ..item },
                    is_listed,
                    version,
                });
            })
            .is_some()
        };
        let is_folder = whole.item.kind == Kind::Folder;
        if reveal(whole.item, whole.is_listed, whole.version) {
            return;
        }
        for alike in
            by_name(files).filter(|it| !(is_folder && reveal(Row::of_file(host, it), false, None)))
        {
            for file in alike.iter().filter(|it| it.is_complete) {
                add(&mut self.hidden.files, file.count.into());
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
        add_rows(&mut self.rows, other.rows);
        bound(&mut self.rows);
        let order = |a: &AnonymizedRow, b: &AnonymizedRow| a.key().cmp(&b.key());
        merge_rows(
            &mut self.aliased,
            other.aliased,
            order,
            AnonymizedRow::merge,
        );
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
    pub fn finish(mut self) -> (Vec<Item>, Option<Text>, Hidden) {
        let mut named = Vec::new();
        for Row { item, files, .. } in &self.rows {
            if item.is_private && files.is_none() {
                let alias = item.alias();
                let others = self.aliased.extract_if(.., |it| it.item.name == alias);
                named.extend(others.map(|it| it.named(item.name.clone())));
            }
        }
        add_rows(&mut self.rows, named);
        for item in settle(&mut self.rows) {
            let copies = item.holders.count;
            add(&mut self.hidden.files, item.files.saturating_mul(copies));
            add(&mut self.hidden.bytes, item.bytes.saturating_mul(copies));
        }
        let mut items: Vec<_> = self.rows.iter().flat_map(Row::items).cloned().collect();
        // Hosts may have one file in different folders.
        merge_items(&mut items, Vec::new());
        for item in items.iter_mut().filter(|item| item.is_private) {
            let alias = item.alias();
            if let Some(other) = self.aliased.iter().find(|it| it.item.name == alias) {
                let name = item.name.clone();
                item.merge(Item {
                    name,
                    ..other.item.clone()
                });
            }
        }
        // Some hosts may have only the public files of a model or folder.
        items.dedup_by(|private, public| {
            let is_same = may_be_mixed(private.kind) && private.name == public.name;
            if is_same {
                public.merge(private.clone());
                public.is_private = true;
            }
            is_same
        });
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
            variant: None,
            bytes: 10,
            aliases: Vec::new(),
            version: None,
            is_group_whole: None,
            count: 1,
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
                Err(HiddenFile::of(it))
            }
        });
        Page::of(&host.into(), files, query, known)
    }

    #[test]
    fn a_moved_tag_names_only_the_holders_of_its_newest_version() {
        let query = Query {
            limit: 9,
            ..Query::default()
        };
        for (kind, is_private) in [
            (Kind::Image, false),
            (Kind::Image, true),
            (Kind::Model, false),
        ] {
            let copy = |group: &str, version: Option<u64>, bytes| File {
                group: group.into(),
                version: version.map(|it| Version::new(format!("app@{it}").into(), it).into()),
                kind,
                bytes,
                is_group_whole: Some(true),
                ..file("data", 0, is_private)
            };
            let own = [
                copy("app:a", Some(2), 5),
                copy("app:b", Some(2), 5),
                copy("app@1", None, 7),
            ];
            let mut merged = page("me", &own, &query, &[]);
            let known = merged.aliases();
            for (host, version) in [("behind", Some(1)), ("old", None)] {
                let files = ["app:a", "app:b"].map(|tag| copy(tag, version, 7));
                let sent = serde_json::to_string(&page(host, &files, &query, &known)).unwrap();
                assert_eq!(sent.contains("app"), !is_private);
                merged.merge(serde_json::from_str(&sent).unwrap());
            }
            let rows = merged.finish().0.into_iter().map(|it| {
                let unknown = it.unknown_version.unwrap_or_default().list(3);
                format!(
                    "{} {} {} ({unknown})",
                    it.name,
                    it.bytes,
                    it.holders.list(3)
                )
            });
            assert_eq!(
                rows.collect::<Vec<_>>(),
                [
                    "app:a 5 me (old)",
                    "app:b 5 me (old)",
                    "app@1 7 behind, me ()"
                ]
            );
        }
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
    fn a_folder_of_public_and_private_files_is_one_row() {
        let files: Vec<_> = (0..9).map(|it| file("data", it, it > 0)).collect();
        let rows = |host| {
            let (items, _, hidden) = page(host, &files, &Query::default(), &[]).finish();
            let rows = items.iter().map(|it| (it.files, it.is_private));
            (rows.collect::<Vec<_>>(), hidden.files)
        };
        assert_eq!(rows("me"), (vec![(9, true)], 0));
        assert_eq!(rows("other"), (vec![(1, false)], 8));
    }

    #[test]
    fn a_smaller_private_folder_is_whole_too() {
        let listed = |name| File {
            is_group_whole: Some(true),
            ..file("data", name, true)
        };
        let (files, query) = ((0..9).map(listed).collect::<Vec<_>>(), Query::default());
        let mut own = page("me", &files, &query, &[]);
        own.merge(page("other", &files[1..], &query, &own.aliases()));
        assert_eq!(own.finish().0[0].holders.list(2), "me, other");
    }

    #[test]
    fn an_old_hosts_smaller_count_proves_nothing() {
        let files = [1, 2].map(|query| File {
            variant: Some([query; 8]),
            ..file("data", 0, false)
        });
        let query = Query::default();
        let mut merged = page("whole", &files, &query, &[]);
        for host in ["new", "old"] {
            merged.merge(page(host, &files[..1], &query, &[]));
        }
        let mut item = merged.finish().0.remove(0);
        item.doubt(&["old".into()].into());
        let lists = [item.holders, item.partial, item.uncounted.unwrap()];
        assert_eq!(lists.map(|it| it.list(3)), ["whole", "new", "old"]);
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

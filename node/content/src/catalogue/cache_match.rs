//! Compares the entries of a folder, a model or one of their files with the cache.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use dfnode_node::ops::Principal;
use dfnode_node::store::{LocatedVersion, Store};
use dfnode_source::hubs::is_hash;
use dfnode_tracker::TaskId;

use super::entry::{Entry, EntryKind, Item, Provenance, below};
use super::entry_store::EntryStore;
use crate::Target;
use crate::target::{key_of_place, key_of_url};

/// The limit on the folders above a name in which it is looked for.
const MAX_ANCESTORS: usize = 64;

/// How much of a target this host has.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Presence {
    /// All files of the version that was resolved last.
    Whole,
    /// Less, or the asker may not know.
    Lacking,
    /// Only the source can say which files the target has.
    #[default]
    Unknown,
}

impl Presence {
    pub(super) const fn of(is_whole: bool) -> Self {
        if is_whole { Self::Whole } else { Self::Lacking }
    }
}

/// Decides which entries say what a name means to somebody.
pub(super) struct EntryVisibility {
    pub(super) who: Principal,
    pub(super) user: u32,
    /// The endpoint that its download would use.
    pub(super) source: String,
    /// Whether it has chosen that endpoint.
    pub(super) names_source: bool,
    /// The time before which no branch or listing counts.
    pub(super) since: u64,
}

impl EntryVisibility {
    /// Another user's entry counts only for the same source, because any user can run a server of its own.
    pub(super) fn believes(&self, witness: &Provenance) -> bool {
        let is_trusted = witness
            .user
            .is_none_or(|user| user == self.user || user == 0);
        let is_meant = match &witness.source {
            Some(source) => *source == self.source || is_trusted && !self.names_source,
            None => witness.user == Some(self.user),
        };
        is_meant && witness.audience().includes(self.who)
    }

    /// The entries of `key` and of the folders above it, the newest first.
    fn around(&self, disk: &EntryStore, key: &str, is_commit: bool) -> Vec<Entry> {
        let slashes = key.match_indices('/').skip(2).take(MAX_ANCESTORS);
        let names = slashes.flat_map(|(at, _)| [&key[..at], &key[..=at]]);
        let mut entries: Vec<_> = names.flat_map(|name| disk.named(name)).collect();
        entries.retain(|it| it.version().is_none() && self.believes(&it.head.witness));
        entries.retain(|it| is_commit || it.unix_ms > self.since);
        entries.sort_by_key(|it| std::cmp::Reverse(it.unix_ms));
        entries
    }

    /// Also returns the tasks that hold the files.
    pub(super) fn look(
        &self,
        disk: &EntryStore,
        store: &Store,
        target: &Target,
    ) -> (Presence, Vec<TaskId>) {
        // The store checks many tasks much faster together. A second pass looks for other holders of those that it lacks.
        let mut lacking = Vec::new();
        for _ in 0..2 {
            let (presence, mut tasks) = self.pass(disk, store, target, &lacking);
            if presence == Presence::Lacking {
                break;
            }
            lacking = store.lacking(&mut tasks);
            if lacking.is_empty() {
                return (presence, tasks);
            }
            lacking.sort_unstable();
        }
        (Presence::Lacking, Vec::new())
    }

    fn pass(
        &self,
        disk: &EntryStore,
        store: &Store,
        target: &Target,
        lacking: &[TaskId],
    ) -> (Presence, Vec<TaskId>) {
        let (mut key, mut is_commit) = (target.url().map_or_default(key_of_url), false);
        if let Some(place) = target.place() {
            let branches = disk.named(&key_of_place(&place.at(&place.revision, "")));
            let commit = branches
                .iter()
                .filter(|it| it.unix_ms >= self.since && self.believes(&it.head.witness))
                .find_map(Entry::version);
            let place = place.at(commit.unwrap_or(&place.revision), &place.path);
            (key, is_commit) = (key_of_place(&place), is_hash(&place.revision));
        }
        let mut search = Search {
            store,
            lacking,
            is_commit,
            tasks: Vec::new(),
            folders: Vec::new(),
        };
        if !target.is_folder()
            && !key.ends_with('/')
            && let Some(has) = search.file(&self.around(disk, &key, is_commit), &key)
        {
            return (Presence::of(has), search.tasks);
        }
        let top = format!("{}/", key.trim_end_matches('/'));
        let mut presence = search.folder(&self.around(disk, &top, is_commit), &top);
        let mut seen = BTreeSet::from([top]);
        while presence == Presence::Whole
            && let Some(folder) = search.folders.pop()
        {
            if seen.insert(folder.clone()) {
                let mut entries = disk.named(&folder);
                entries.retain(|it| self.believes(&it.head.witness));
                // A folder that was never listed was left out.
                presence = Presence::of(search.folder(&entries, &folder) == Presence::Whole);
            }
        }
        if presence == Presence::Whole && search.tasks.is_empty() {
            // The file may be newer than the listing of its folder.
            presence = if target.is_folder() || is_commit {
                Presence::Lacking
            } else {
                Presence::Unknown
            };
        }
        (presence, search.tasks)
    }
}

struct Search<'a> {
    store: &'a Store,
    /// The tasks that the cache is known to lack, in order. It is assumed to have the others.
    lacking: &'a [TaskId],
    /// Whether the files never change, so that all entries agree.
    is_commit: bool,
    tasks: Vec<TaskId>,
    /// The folders that have yet to be searched.
    folders: Vec<String>,
}

impl Search<'_> {
    /// Returns `None` if no entry has the file.
    fn file(&mut self, entries: &[Entry], key: &str) -> Option<bool> {
        let mut has = None;
        for entry in entries {
            let path = below(&entry.head.name, key);
            if let Some(item) = entry.items().filter(|it| Some(&*it.path) == path).last() {
                self.tasks.extend(holder(self.store, entry, &item));
                has = Some(!self.tasks.is_empty());
                if has == Some(true) || !self.is_commit {
                    break;
                }
            }
        }
        has
    }

    /// Judges by the newest entry that has all files of the folder `key`.
    fn folder(&mut self, entries: &[Entry], key: &str) -> Presence {
        let (store, is_commit) = (self.store, self.is_commit);
        // Only a download shows the task of a file whose digest the hub has not listed.
        let elsewhere =
            LazyCell::new(|| {
                let mut held = BTreeMap::new();
                for entry in entries
                    .iter()
                    .filter(|it| is_commit || it.head.form == EntryKind::Asked)
                {
                    let items = entry.items();
                    held.extend(items.filter_map(|it| {
                        Some((entry.key_of(&it.path), holder(store, entry, &it)?))
                    }));
                }
                held
            });
        for entry in entries.iter().filter(|it| it.head.form != EntryKind::Asked) {
            let (start, mut items) = (
                below(&entry.head.name, key).unwrap_or_default(),
                entry.items(),
            );
            let mut is_listed_apart = false;
            for item in items.by_ref() {
                let is_folder = item.path.ends_with('/');
                if is_folder && start.starts_with(&item.path) {
                    is_listed_apart = true;
                } else if is_folder && item.path.starts_with(start) {
                    self.folders.push(entry.key_of(&item.path));
                } else if item.path.starts_with(start) {
                    let may_be_elsewhere = is_commit || item.tasks.is_empty();
                    let other = || {
                        may_be_elsewhere
                            .then(|| elsewhere.get(&entry.key_of(&item.path)).copied())?
                    };
                    let assumed = item.tasks.first().copied().filter(|task| {
                        item.outdated.is_none() && self.lacking.binary_search(task).is_err()
                    });
                    match assumed
                        .or_else(|| holder(store, entry, &item))
                        .or_else(other)
                    {
                        Some(task) => self.tasks.push(task),
                        None if item.is_optional => {}
                        None => return Presence::Lacking,
                    }
                }
            }
            if items.is_whole && !is_listed_apart {
                return Presence::Whole;
            }
        }
        Presence::Unknown
    }
}

/// The task or pack that has all of `item`, in a version that is not known to be outdated.
pub(super) fn holder(store: &Store, entry: &Entry, item: &Item) -> Option<TaskId> {
    let is_current = |found: &LocatedVersion| {
        let listed = dfnode_base::ambient::unix_millis().saturating_sub(entry.unix_ms);
        Some(found.version) != item.outdated
            || store.clock().age_of(found.validated_at_ms).as_millis() <= u128::from(listed)
    };
    let mut found = item.tasks.iter().filter_map(|it| store.locate(*it, None));
    found.find(is_current).map(|it| it.holder)
}

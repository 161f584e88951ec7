//! Says whether this host has all of a target, without asking its source.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use dfnode_api::policy::plain;
use dfnode_node::Handle;
use dfnode_node::get::{TaskName, TaskView};
use dfnode_node::ops::Principal;
use dfnode_node::store::Store;
use dfnode_source::hubs::is_hash;
use dfnode_source::{is_web, served_at};
use dfnode_tracker::TaskId;
use url::Url;

use super::entry::{Entry, Form, Item, Witness};
use super::listings::{below, source_of};
use super::shelf::Shelf;
use super::{Catalogue, images};
use crate::Target;
use crate::image::ImageName;
use crate::registry::tasks_at;
use crate::target::{key_of_place, key_of_url};

/// The limit on the folders above a name in which it is looked for.
const MAX_ANCESTORS: usize = 64;
/// The limit on the cached files that are searched for one that the asker may see.
const MAX_CANDIDATES: usize = 256;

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
    const fn of(is_whole: bool) -> Self {
        if is_whole { Self::Whole } else { Self::Lacking }
    }
}

/// Looks for `target` on behalf of `who`. A `user` of this host also has the names that it has resolved for itself.
pub async fn look_for(node: &Handle, who: Principal, user: u32, target: &Target) -> Presence {
    let url = match target {
        Target::Image(name) => return image(node, who, name).await,
        Target::Share(url) => return Presence::of(has_file(node, who, url).await),
        Target::File(url) if target.place().is_none() && has_file(node, who, url).await => {
            return Presence::Whole;
        }
        Target::File(url) | Target::Folder(url) | Target::Model(url) => url,
    };
    let asker = Asker {
        who,
        user,
        source: source_of(&node.hooks().normalized(url).await),
        names_source: !source_of(url).is_empty(),
    };
    let (own, is_folder) = (
        target.clone(),
        target.is_folder() || url.path().ends_with('/'),
    );
    let is_one_version = if is_web(url) {
        url.query().is_some()
    } else {
        url.query_pairs().any(|(name, _)| name == "versionId")
    };
    let catalogue = Catalogue::of(node);
    if !is_one_version {
        match catalogue
            .with_disk(move |shelf, store| asker.look(shelf, store, &own))
            .await
        {
            (Presence::Whole, tasks) => {
                return Presence::of(
                    who == Principal::Program || node.hooks().may_see(who, tasks).await,
                );
            }
            (Presence::Lacking, _) => return Presence::Lacking,
            (Presence::Unknown, _) => {}
        }
    }
    // `ls` prints a file without its endpoint and with its query hidden, and such a name leads to no task.
    let is_exact = if is_web(url) {
        url.query() != Some("%E2%80%A6")
    } else {
        is_one_version || !source_of(url).is_empty()
    };
    if is_exact && !is_folder && target.place().is_none() {
        return Presence::Lacking;
    }
    let name = target.stored_url();
    let length = name.len();
    let mut found = catalogue
        .with_disk(move |_, store| store.tasks_at(&name))
        .await;
    // A web server's URL is one page, unless `ls` prints it as the folder of some files.
    found.retain(|(_, stored)| !is_web(url) || !stored[length..].contains('/'));
    let found = found.into_iter().take(MAX_CANDIDATES).map(|(task, _)| task);
    if !visible(node, who, found.collect())
        .await
        .iter()
        .any(|it| it.complete)
    {
        Presence::Lacking
    } else if is_folder || target.place().is_some() {
        Presence::Unknown
    } else {
        Presence::Whole
    }
}

async fn visible(node: &Handle, who: Principal, tasks: Vec<TaskId>) -> Vec<TaskView> {
    let views = node.hooks().views_of(tasks).await.into_iter();
    views.filter_map(|view| view.give_to(who)).collect()
}

/// A store's object may be here under its web URL, and a registry's blob under its digest.
async fn has_file(node: &Handle, who: Principal, url: &Url) -> bool {
    let hooks = node.hooks();
    for url in BTreeSet::from([url.clone(), served_at(&hooks.normalized(url).await)]) {
        let (filter, tag) = Default::default();
        let Some(task) = hooks.task_of(TaskName::Url { url, filter, tag }).await else {
            continue;
        };
        let stored = hooks.store().and_then(|store| store.summary(task));
        if stored.is_some_and(|it| it.is_whole()) && hooks.may_see(who, vec![task]).await {
            return true;
        }
    }
    let blobs = visible(node, who, tasks_at(url).map(Vec::from).unwrap_or_default()).await;
    blobs
        .iter()
        .any(|it| it.complete && it.url.starts_with(&plain(url)))
}

async fn image(node: &Handle, who: Principal, name: &ImageName) -> Presence {
    let (catalogue, own) = (Catalogue::of(node), name.clone());
    let found = catalogue.with_disk(move |shelf, store| {
        let name = images::by_digest(shelf, &own)?;
        let manifests = images::manifests(shelf, &name.repository(), name.reference());
        let has = |item: &Item| item.tasks.iter().any(|task| store.has_all(*task));
        let is_whole = |(items, is_own): &(Vec<Item>, bool)| {
            *is_own && items.len() > 1 && items[1..].iter().all(has)
        };
        let tasks = manifests
            .first()
            .map_or_else(|| images::tasks_of(&name), |it| it.0[0].tasks.clone());
        Some((
            (!manifests.is_empty()).then(|| manifests.iter().any(is_whole)),
            tasks,
        ))
    });
    let Some((is_whole, tasks)) = found.await else {
        return Presence::Unknown;
    };
    let views = visible(node, who, tasks).await;
    let mut parts = views
        .iter()
        .filter_map(|it| Some((ImageName::of_part(&it.url.parse().ok()?)?, it.complete)));
    let Some(is_whole) = is_whole else {
        // `ls --within` names a layer like an image.
        let layer = parts.find(|((_, is_manifest), _)| !is_manifest && name.digest().is_some());
        return layer.map_or(Presence::Unknown, |(_, is_whole)| Presence::of(is_whole));
    };
    if who.may_see(Some(&[]))
        || parts.any(|((part, _), _)| part.repository() == name.repository())
        || catalogue.is_public(name).await
    {
        Presence::of(is_whole)
    } else {
        Presence::Unknown
    }
}

/// Decides which entries say what a name means to somebody.
pub(super) struct Asker {
    pub(super) who: Principal,
    pub(super) user: u32,
    /// The endpoint that its download would use.
    pub(super) source: String,
    /// Whether it has chosen that endpoint.
    pub(super) names_source: bool,
}

impl Asker {
    /// Another user's entry counts only for the same source, because any user can run a server of its own.
    pub(super) fn believes(&self, witness: &Witness) -> bool {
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
    fn around(&self, disk: &Shelf, key: &str) -> Vec<Entry> {
        let slashes = key.match_indices('/').skip(2).take(MAX_ANCESTORS);
        let names = slashes.flat_map(|(at, _)| [&key[..at], &key[..=at]]);
        let mut entries: Vec<_> = names.flat_map(|name| disk.named(name)).collect();
        entries.retain(|it| it.version().is_none() && self.believes(&it.head.witness));
        entries.sort_by_key(|it| std::cmp::Reverse(it.unix_ms));
        entries
    }

    /// Also returns the tasks that hold the files.
    fn look(&self, disk: &Shelf, store: &Store, target: &Target) -> (Presence, Vec<TaskId>) {
        let (mut key, mut is_commit) = (target.url().map(key_of_url).unwrap_or_default(), false);
        if let Some(place) = target.place() {
            let branches = disk.named(&key_of_place(&place.at(&place.revision, "")));
            let commit = branches
                .iter()
                .filter(|it| self.believes(&it.head.witness))
                .find_map(Entry::version);
            let place = place.at(commit.unwrap_or(&place.revision), &place.path);
            (key, is_commit) = (key_of_place(&place), is_hash(&place.revision));
        }
        let mut search = Search {
            store,
            is_commit,
            tasks: Vec::new(),
            folders: Vec::new(),
        };
        if !target.is_folder()
            && !key.ends_with('/')
            && let Some(has) = search.file(&self.around(disk, &key), &key)
        {
            return (Presence::of(has), search.tasks);
        }
        let top = format!("{}/", key.trim_end_matches('/'));
        let mut presence = search.folder(&self.around(disk, &top), &top);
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
                    .filter(|it| is_commit || it.head.form == Form::Asked)
                {
                    let items = entry.items();
                    held.extend(items.filter_map(|it| {
                        Some((entry.key_of(&it.path), holder(store, entry, &it)?))
                    }));
                }
                held
            });
        for entry in entries.iter().filter(|it| it.head.form != Form::Asked) {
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
                    match holder(store, entry, &item).or_else(other) {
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

/// The task that has all of `item`, in a version that is not known to be outdated.
pub(super) fn holder(store: &Store, entry: &Entry, item: &Item) -> Option<TaskId> {
    let is_current = |task, outdated| {
        let stored = store.summary(task);
        stored.is_some_and(|it| {
            it.meta.version != outdated || it.about.validated_at_ms >= entry.unix_ms
        })
    };
    let mut tasks = item.tasks.iter().copied();
    tasks.find(|task| store.has_all(*task) && item.outdated.is_none_or(|it| is_current(*task, it)))
}

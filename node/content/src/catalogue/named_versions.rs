//! Lists the images, models and folders of which this host has something, each with its files.

use std::collections::{BTreeMap, BTreeSet};

use dfnode_api::names::{Audience, Confidential};
use dfnode_node::store::Store;
use dfnode_source::hubs::{HubPath, is_hash};
use dfnode_tracker::TaskId;

use super::cache_match::holder;
use super::entry::{Entry, EntryKind, Item, Provenance, below};
use super::entry_store::EntryStore;
use super::{Catalogue, images, unwanted_names};
use crate::Target;
use crate::target::{key_of_place, split_image};

/// One version of an image, a model or a folder.
#[derive(Debug, Clone)]
pub struct NamedVersion {
    /// Its [key](Target::key), with a tag or branch if one stands for this version.
    pub name: String,
    /// Its key with the digest or commit.
    pub exact_name: String,
    /// When the source last said that the tag or branch in `name` stands for this version.
    pub confirmed_unix_ms: Option<u64>,
    /// Its [family](Target::family).
    pub family: String,
    /// What `exact_name` means.
    pub target: Target,
    /// The endpoint of its store or hub, or an empty text.
    pub source: String,
    /// The users who may see the names. The cached files may show that further users may see them too.
    pub audience: Audience,
    /// Whether this host is known to have all of it.
    pub is_whole: bool,
    /// Its files, and for an image those of each platform whose manifest is here. Of the files that are only in a
    /// pack, it has just the first of each pack, because there can be millions.
    pub members: Vec<VersionFile>,
}

/// A file of a [`NamedVersion`].
#[derive(Debug, Clone)]
pub struct VersionFile {
    /// Its key. That of a layer is `REPOSITORY@DIGEST`.
    pub name: String,
    /// Its length, or zero if the source has named none.
    pub length: u64,
    /// The tasks in which the cache has some of it.
    pub tasks: Vec<TaskId>,
    /// Whether the cache has all of it.
    pub is_whole: bool,
    /// Whether it is a manifest of an image.
    pub is_manifest: bool,
    /// The pack that has it, unless it is a task of its own.
    pub pack: Option<TaskId>,
}

impl NamedVersion {
    /// Its other names: with its digest or commit, and for a model without its owner.
    pub fn aliases(&self) -> Vec<String> {
        let short = self.target.place().and_then(|place| {
            let (_, model) = place.repository.split_once('/')?;
            Some(self.name.replacen(&place.repository, model, 1))
        });
        let exact = (self.exact_name != self.name).then(|| self.exact_name.clone());
        exact.into_iter().chain(short).collect()
    }

    /// The cached tasks of its files.
    pub fn tasks(&self) -> impl Iterator<Item = TaskId> {
        self.members.iter().flat_map(|it| it.tasks.iter().copied())
    }

    /// Its files that `key` names. A model without a revision stands for all revisions.
    fn named<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a VersionFile> {
        let spellings = [&self.name, &self.exact_name, &self.family];
        let is_model = matches!(self.target, Target::Model(_));
        let path = spellings
            .iter()
            .filter(|_| is_model)
            .find_map(|top| below(top, key));
        let is_all = spellings[..2 + usize::from(is_model)]
            .iter()
            .any(|it| *it == key);
        let key = path.map_or_else(|| key.to_owned(), |path| format!("{}/{path}", self.name));
        self.members
            .iter()
            .filter(move |it| is_all || covers(&key, &it.name))
    }
}

/// Whether `name` is `key`, perhaps with a revision or a path.
fn is_within(key: &str, name: &str) -> bool {
    name.strip_prefix(key)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with(['@', '/']))
}

/// Whether an operator's commands rely on an entry from `witness`. Any user can run a hub, so an ordinary user's entry
/// counts only if it is for the endpoint that the operator `meant`.
pub(super) fn counts_for_operators(witness: &Provenance, meant: Option<&str>) -> bool {
    let operators = [0, rustix::process::getuid().as_raw()];
    witness.user.is_none_or(|user| operators.contains(&user))
        || meant.is_some() && witness.source.as_deref() == meant
}

fn covers(key: &str, name: &str) -> bool {
    name == key || key.ends_with('/') && name.starts_with(key)
}

impl Catalogue {
    /// Reads all images and models, and `with_folders` the folders. That takes time in proportion to their files.
    #[dfnode_base::compiled_once]
    pub async fn groups(&self, with_folders: bool) -> Vec<NamedVersion> {
        self.with_disk(move |shelf, store| groups(shelf, store, with_folders))
            .await
    }

    /// The cached tasks of a target, whoever fetched them and from whichever endpoint.
    #[dfnode_base::compiled_once]
    pub async fn tasks_of(&self, target: &Target) -> BTreeSet<TaskId> {
        let (target, key) = (target.clone(), target.key());
        self.with_disk(move |shelf, store| {
            let mut tasks = BTreeSet::new();
            if let Target::Image(name) = &target {
                if let Some(name) = images::by_digest(shelf, name) {
                    let manifests = images::manifests(shelf, &name.repository(), name.reference());
                    tasks.extend(
                        manifests
                            .into_iter()
                            .flat_map(|it| it.0)
                            .flat_map(|it| it.tasks),
                    );
                    tasks.extend(images::tasks_of(&name));
                }
                tasks.retain(|task| store.has_any(*task));
                return tasks;
            }
            // No group has the name of a branch that was only asked about.
            let (branch, mut keys) = (shelf.named(&target.top()), vec![key]);
            if let Some(place) = target
                .place()
                .filter(|_| branch.iter().any(unwanted_names::is_mark))
            {
                let own = branch
                    .iter()
                    .filter(|it| counts_for_operators(&it.head.witness, Some(&place.endpoint)));
                keys.extend(
                    own.filter_map(Entry::version)
                        .map(|it| key_of_place(&place.at(it, &place.path))),
                );
            }
            for group in groups(shelf, store, true) {
                tasks.extend(
                    keys.iter()
                        .flat_map(|key| group.named(key))
                        .flat_map(|it| &it.tasks),
                );
            }
            if target
                .place()
                .is_none_or(|it| it.revision == it.hub.default_revision())
            {
                let found = store.tasks_at(&target.stored_url());
                tasks.extend(found.into_iter().map(|(task, _)| task));
            }
            tasks
        })
        .await
    }

    /// Returns those of `tasks` that another image or model needs, each with the name of that image or model. An image
    /// or model is left out if `target` names any part of it.
    #[dfnode_base::compiled_once]
    pub async fn needed_by_others(
        &self,
        target: &Target,
        tasks: &BTreeSet<TaskId>,
    ) -> BTreeMap<TaskId, Confidential<String>> {
        let (key, mut needed) = (target.key(), BTreeMap::new());
        for group in self.groups(false).await {
            // A URL of a registry may name all of an image, or one blob.
            let mut manifests = group
                .members
                .iter()
                .filter(|it| it.is_manifest)
                .flat_map(|it| &it.tasks);
            let is_below = target.url().is_some() && manifests.any(|task| tasks.contains(task));
            if !is_below && group.named(&key).next().is_none() {
                let name = Confidential::new(group.name.clone(), group.audience.clone());
                needed.extend(
                    group
                        .tasks()
                        .filter(|it| tasks.contains(it))
                        .map(|it| (it, name.clone())),
                );
            }
        }
        needed
    }

    /// Forgets an image or a model that was removed, so that it does not count as needing the files that others kept.
    #[dfnode_base::compiled_once]
    pub async fn forget(&self, target: &Target) {
        if let Target::Image(name) = target.clone() {
            self.with_disk(move |shelf, _| unwanted_names::put_removal(shelf, &name).ok())
                .await;
            return;
        }
        let (key, is_model) = (target.key(), matches!(target, Target::Model(_)));
        self.with_disk(move |shelf, _| {
            for entry in if is_model {
                shelf.all()
            } else {
                shelf.named(&key)
            } {
                if is_within(&key, &entry.head.name)
                    && !unwanted_names::is_mark(&entry)
                    && (is_model || entry.version().is_some())
                {
                    shelf.remove(&entry);
                    let _ = unwanted_names::mark(shelf, entry.head.name, EntryKind::Removed);
                }
            }
        })
        .await;
    }

    /// The digests or commits that a tag or branch stood for, the newest first. A hub that a user chose does not count.
    #[dfnode_base::compiled_once]
    pub async fn versions_of(&self, target: &Target) -> Vec<String> {
        let name = target.top();
        let mut entries = self.with_disk(move |shelf, _| shelf.named(&name)).await;
        let meant = target.place().map(|it| it.endpoint);
        entries.retain(|it| counts_for_operators(&it.head.witness, meant.as_deref()));
        entries
            .iter()
            .filter_map(Entry::version)
            .map(str::to_owned)
            .collect()
    }

    /// The paths of the files of a commit that callers have asked for.
    pub(super) async fn asked_files(&self, top: HubPath) -> BTreeSet<String> {
        self.with_disk(move |shelf, _| {
            let mut keys = BTreeSet::new();
            for entry in shelf.named(&key_of_place(&top)) {
                if entry.head.form == EntryKind::Asked
                    && entry.head.witness.source.as_ref() == Some(&top.endpoint)
                {
                    keys.extend(entry.items().map(|item| entry.key_of(&item.path)));
                }
            }
            keys.into_iter()
                .filter_map(|key| Some(key.parse::<Target>().ok()?.place()?.path))
                .collect()
        })
        .await
    }
}

fn groups(shelf: &EntryStore, store: &Store, with_folders: bool) -> Vec<NamedVersion> {
    // The entries of each version and source, the newest first, and the tags and branches of each.
    let (mut versions, mut tags) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::<_, Vec<_>>::new());
    let (mut newest, mut asked) = (BTreeMap::new(), BTreeMap::<_, Vec<_>>::new());
    let (marked, entries): (Vec<_>, Vec<_>) =
        shelf.all().into_iter().partition(unwanted_names::is_mark);
    let marked: BTreeSet<_> = marked.into_iter().map(|it| it.head.name).collect();
    for entry in entries {
        let Ok(target) = entry.head.name.parse::<Target>() else {
            continue;
        };
        let (name, source) = (entry.head.name.clone(), entry.head.witness.source.clone());
        let exact = match (target.place(), split_image(&name)) {
            (Some(place), _) => {
                key_of_place(&place.at(entry.version().unwrap_or(&place.revision), ""))
            }
            (None, Some((repository, own))) => {
                format!("{repository}@{}", entry.version().unwrap_or(own))
            }
            (None, None) if with_folders && target.url().is_some() => name.clone(),
            (None, None) => continue,
        };
        if entry.version().is_none() {
            versions.entry((exact, source)).or_default().push(entry);
        } else if marked.contains(&name) && target.place().is_some() {
            asked.entry((exact, source)).or_default().push(entry);
        } else if !marked.contains(&name)
            && *newest
                .entry((name, source.clone()))
                .or_insert_with(|| exact.clone())
                == exact
        {
            tags.entry((exact, source)).or_default().push(entry);
        }
    }
    let (mut found, mut untagged, mut whole) = (Vec::new(), Vec::new(), BTreeSet::new());
    let (mut cached, mut fetched) = (Vec::new(), BTreeSet::new());
    // A folder comes after those in it.
    for (version, entries) in versions.iter().rev() {
        if let Some(group) = group(shelf, store, &version.0, entries, &mut whole) {
            let (is_model, is_fetched) = (group.target.place().is_some(), was_fetched(entries));
            if is_model && is_fetched {
                fetched.extend(group.tasks());
            }
            cached.push((version, is_model && !is_fetched, group));
        }
    }
    for (version, is_only_listed, group) in cached {
        // A revision is not partly here just because it has files in common with another.
        let is_unwanted = !group.is_whole || !tags.contains_key(version);
        if is_only_listed && is_unwanted && group.tasks().all(|task| fetched.contains(&task)) {
            continue;
        }
        // A branch that was only asked about names files that have no other name, such as those of an older release.
        match tags
            .get(version)
            .or_else(|| asked.get(version).filter(|_| is_only_listed))
        {
            Some(tags) => found.extend(tagged(&group, tags)),
            None if marked.contains(&version.0) => {}
            None if group.target.url().is_none()
                || group.target.place().is_some_and(|it| is_hash(&it.revision)) =>
            {
                untagged.push(group);
            }
            None => found.push(group),
        }
    }
    // A version without a tag or branch is listed only if it adds a file. The manifest of one platform adds none.
    untagged.sort_by_key(|it| std::cmp::Reverse(it.members.len()));
    let mut listed = BTreeMap::<_, BTreeSet<_>>::new();
    for group in found.iter().filter(|it| it.name != it.exact_name) {
        listed
            .entry(group.family.clone())
            .or_default()
            .extend(group.tasks());
    }
    found.extend(untagged.into_iter().filter(|group| {
        let listed = listed.entry(group.family.clone()).or_default();
        group.tasks().filter(|task| listed.insert(*task)).count() > 0
    }));
    found
}

/// `group` under each of its tags or branches.
fn tagged(group: &NamedVersion, tags: &[Entry]) -> Vec<NamedVersion> {
    let names: BTreeSet<_> = tags.iter().map(|it| &it.head.name).collect();
    let rename = |name: &String| {
        let own = || tags.iter().filter(|it| it.head.name == *name);
        let mut group = NamedVersion {
            name: name.clone(),
            confirmed_unix_ms: own().map(|it| it.unix_ms).max(),
            ..group.clone()
        };
        if group.target.url().is_some() {
            group.audience = audience(own());
            for member in &mut group.members {
                member.name = member.name.replacen(&group.exact_name, name, 1);
            }
        }
        group
    };
    names.into_iter().map(rename).collect()
}

fn audience<'a>(entries: impl Iterator<Item = &'a Entry>) -> Audience {
    let witnesses: Vec<_> = entries.map(|it| &it.head.witness).collect();
    if witnesses.iter().any(|it| it.is_public) {
        return Audience::Everybody;
    }
    Audience::Users(witnesses.iter().filter_map(|it| it.user).collect())
}

/// Returns `None` if nothing of its own is cached. `whole` has the folders of which nothing is missing.
fn group(
    shelf: &EntryStore,
    store: &Store,
    name: &str,
    entries: &[Entry],
    whole: &mut BTreeSet<String>,
) -> Option<NamedVersion> {
    let target: Target = name.parse().ok()?;
    let mut group = NamedVersion {
        name: name.to_owned(),
        exact_name: name.to_owned(),
        confirmed_unix_ms: None,
        family: target.family(),
        target,
        source: entries[0].head.witness.source.clone().unwrap_or_default(),
        audience: audience(entries.iter()),
        is_whole: false,
        members: Vec::new(),
    };
    if let Some((repository, digest)) = split_image(name) {
        repository.clone_into(&mut group.family);
        for (items, _) in images::manifests(shelf, repository, digest) {
            let is_here = items[0].tasks.iter().any(|task| store.has_any(*task));
            let parts = items
                .iter()
                .enumerate()
                .filter(|(_, it)| is_here && !it.tasks.is_empty());
            group.members.extend(parts.map(|(index, item)| VersionFile {
                is_manifest: index == 0,
                ..member(
                    store,
                    &entries[0],
                    format!("{repository}@{}", item.path),
                    item,
                )
            }));
        }
        group.is_whole = group.members.iter().all(|it| it.is_whole);
        group.audience = audience(shelf.named(repository).iter());
        return Some(group).filter(|it| !it.members.is_empty());
    }
    add_files(&mut group, store, entries, whole);
    whole.extend(group.is_whole.then(|| name.to_owned()));
    // Different models can have large files in common, so a cached file may belong to another model.
    let is_own = |task| {
        let url = store.summary(task).and_then(|it| it.about.url);
        url.is_some_and(|url| below(&group.family, &url).is_some()) || store.may_be_in_pack(task)
    };
    let was_fetched = was_fetched(entries);
    let is_cached = group
        .tasks()
        .any(|task| group.is_whole && was_fetched || is_own(task));
    is_cached.then_some(group)
}

fn was_fetched(entries: &[Entry]) -> bool {
    entries
        .iter()
        .any(|it| matches!(it.head.form, EntryKind::Asked | EntryKind::Job))
}

fn add_files(group: &mut NamedVersion, store: &Store, entries: &[Entry], whole: &BTreeSet<String>) {
    let place = group.target.place();
    let is_commit = place.as_ref().is_some_and(|it| is_hash(&it.revision));
    let (mut members, mut optional) = (BTreeMap::<_, VersionFile>::new(), BTreeSet::new());
    let (mut is_listed, mut lacks_folder, mut packs) = (false, false, BTreeSet::new());
    for entry in entries {
        if is_listed && !is_commit && entry.head.form != EntryKind::Asked {
            continue;
        }
        let mut items = entry.items();
        for item in items.by_ref() {
            let key = entry.key_of(&item.path);
            if key.ends_with('/') {
                lacks_folder |=
                    !whole.contains(&key) && !entries.iter().any(|it| it.head.name == key);
                continue;
            }
            optional.extend(item.is_optional.then(|| key.clone()));
            let new = member(store, entry, key.clone(), &item);
            if new.is_whole && new.pack.is_some_and(|pack| !packs.insert(pack)) {
                continue;
            }
            let old = members.entry(key).or_insert_with(|| new.clone());
            (old.length, old.is_whole) = (old.length.max(new.length), old.is_whole || new.is_whole);
            old.tasks.retain(|task| !new.tasks.contains(task));
            old.tasks.extend(new.tasks);
        }
        is_listed |= items.is_whole && entry.head.name == group.name;
    }
    group.members = members.into_values().collect();
    let has = |it: &VersionFile| it.is_whole || optional.contains(&it.name);
    group.is_whole = is_listed && !lacks_folder && group.members.iter().all(has);
}

fn member(store: &Store, entry: &Entry, name: String, item: &Item) -> VersionFile {
    // A pin may keep a version whose place a later one has taken.
    let aside = item
        .tasks
        .iter()
        .flat_map(|task| store.versions_aside(*task));
    let mut tasks: Vec<_> = aside
        .filter(|id| store.is_held(*id) && store.has_all(*id))
        .collect();
    let is_whole = !tasks.is_empty() || holder(store, entry, item).is_some();
    tasks.extend(item.tasks.iter().filter(|task| store.has_any(**task)));
    let in_pack = |file: &TaskId| Some((*file, store.locate(*file, None)?.pack()?));
    let (file, pack) = item.tasks.first().and_then(in_pack).unzip();
    tasks.extend(file.filter(|it| !tasks.contains(it)));
    VersionFile {
        name,
        length: item.length,
        tasks,
        is_whole,
        is_manifest: false,
        pack,
    }
}

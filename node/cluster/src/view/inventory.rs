//! Lists this host's cache by name, and decides who may see each name.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dfnode_api::names::{Audience, Confidential};
use dfnode_base::blocking::spawn_blocking;
use dfnode_content::catalogue::{NamedVersion, VersionFile};
use dfnode_node::get::TaskView;
use dfnode_source::is_web;
use dfnode_tracker::TaskId;
use dfnode_view::Text;
use dfnode_view::content::{File, Kind, Version};

use super::View;
use super::names::{self, ParsedUrl, is_public_image, kind_of};
use super::packed_files::{self, HostContent};
use crate::entries::job::Job;
use crate::entries::share::Share;
use crate::jobs::pinned_ids;
use crate::jobs::shared_file_counts::{self, CachedSharedFolder};

/// The limit on the packed files that the list has one by one.
const MAX_PACKED_FILES: usize = 50_000;

/// The cached files, and the layers that cached manifests list.
#[derive(Default)]
pub(super) struct Inventory {
    pub(super) files: Vec<Confidential<File>>,
    /// The entries that stand for whole packs.
    pub(super) packs: Vec<(TaskId, Confidential<File>)>,
}

pub(super) async fn read(view: &Arc<View>) -> Arc<Inventory> {
    let own = Arc::clone(view);
    let make = async move {
        let (groups, tasks) = tokio::join!(names::groups(&own.jobs, true), own.cx.node.tasks());
        let (shares, jobs) = (names::shares(&own.jobs), own.jobs.all());
        let (readers, versions) = (
            own.jobs.readers.keys(),
            crate::jobs::share_lookup::all(&own.jobs),
        );
        let (store, all_jobs) = (own.cx.node.hooks().store(), Arc::clone(&own.jobs));
        let inventory = spawn_blocking(move || {
            let Some(store) = store else {
                return Inventory::default();
            };
            let pinned = pinned_ids(&store, &jobs);
            let content = packed_files::expand(&store, tasks, groups, MAX_PACKED_FILES);
            let folders = shared_file_counts::cached(&all_jobs, |task| store.has_all(task));
            list(content, &shares, folders, &versions, pinned, &readers)
        })
        .await
        .unwrap_or_default();
        let length = inventory.files.len() + inventory.packs.len();
        (inventory, length)
    };
    view.files.get(&view.cx, make).await
}

fn list(
    HostContent {
        tasks,
        groups,
        counts,
    }: HostContent,
    shares: &BTreeMap<TaskId, BTreeSet<String>>,
    shared_folders: BTreeMap<String, CachedSharedFolder>,
    versions: &[(Arc<Job>, Share)],
    pinned: BTreeSet<TaskId>,
    readers: &[(u32, String, String)],
) -> Inventory {
    let cached = tasks.iter().filter(|it| it.done > 0 || it.complete);
    let mut list = InventoryBuilder {
        tasks: cached.map(|it| (it.task, it)).collect(),
        pinned,
        counts,
        shared_folders,
        ..InventoryBuilder::default()
    };
    for group in &groups {
        // Private images have public layers, so only a manifest shows that a repository is public.
        if is_public_image(group) || list.own_manifests(group).any(|it| it.owners.is_none()) {
            list.public.insert(group.family.clone());
        }
    }
    for group in groups {
        if kind_of(&group.target) == Kind::Image {
            list.add_image(&group);
        } else {
            let own = readers
                .iter()
                .filter(|it| it.1 == group.family && it.2 == group.source);
            list.add_folder(&group, &own.map(|it| it.0).collect::<Vec<_>>());
        }
    }
    let (files, listed) = super::shared_images::files(versions, &list.tasks, &list.pinned);
    list.listed.extend(listed);
    for file in files {
        list.add(file, Audience::Everybody, None);
    }
    for (id, task) in std::mem::take(&mut list.tasks) {
        if !list.listed.contains(&id) {
            list.add_other(task, shares.get(&id));
        }
    }
    list.inventory
}

#[derive(Default)]
struct InventoryBuilder<'a> {
    tasks: BTreeMap<TaskId, &'a TaskView>,
    /// The tasks that pins keep.
    pinned: BTreeSet<TaskId>,
    /// The number of files of each pack that is listed in their place.
    counts: BTreeMap<TaskId, u32>,
    shared_folders: BTreeMap<String, CachedSharedFolder>,
    /// The repositories of images that need no login.
    public: BTreeSet<String>,
    /// The tasks that need no row for their own URL.
    listed: BTreeSet<TaskId>,
    inventory: Inventory,
}

impl<'a> InventoryBuilder<'a> {
    fn views(&self, member: &VersionFile) -> impl Iterator<Item = &'a TaskView> {
        member
            .tasks
            .iter()
            .filter_map(|task| self.tasks.get(task).copied())
    }

    /// The manifests that came from the image's own repository.
    fn own_manifests(&self, group: &NamedVersion) -> impl Iterator<Item = &'a TaskView> {
        let manifests = group
            .members
            .iter()
            .filter(|it| it.is_manifest)
            .flat_map(|it| self.views(it));
        manifests.filter(|it| {
            ParsedUrl::of(&it.url, Some(it.task)).is_some_and(|it| it.family() == group.family)
        })
    }

    fn add_image(&mut self, group: &NamedVersion) {
        let audience = if self.public.contains(&group.family) {
            Audience::Everybody
        } else {
            self.own_manifests(group)
                .next()
                .map_or(Audience::OPERATORS, Audience::of_task)
        };
        let manifests = group
            .members
            .iter()
            .filter(|it| it.is_manifest)
            .flat_map(|it| self.views(it));
        let used = manifests.map(|it| it.last_used_unix_ms).max().unwrap_or(0);
        self.listed.extend(group.tasks());
        let has_bytes = group.tasks().any(|task| self.tasks.contains_key(&task));
        if !has_bytes || group.members.iter().all(|it| it.is_manifest) {
            return;
        }
        let version = version_of(group);
        for part in &group.members {
            self.add(
                file_in(group, version.clone(), part, used, &self.pinned),
                audience.clone(),
                None,
            );
        }
    }

    /// The group's hub has let the `readers` read it.
    fn add_folder(&mut self, group: &NamedVersion, readers: &[u32]) {
        let is_model = kind_of(&group.target) == Kind::Model;
        let version = version_of(group);
        for member in &group.members {
            let views = self.views(member);
            let Some(task) = views.max_by_key(|it| (it.complete, self.pinned.contains(&it.task)))
            else {
                continue;
            };
            // Such names say no more than the URL of the task.
            let is_own = task.url == member.name && task.url.starts_with(&group.name);
            let mut audience = match (Audience::of_task(task), &group.audience) {
                (own, Audience::Everybody) => own,
                (own, _) if is_own => own,
                (Audience::Everybody, users) => users.clone(),
                (Audience::Users(mut own), Audience::Users(users)) => {
                    own.retain(|user| users.contains(user));
                    Audience::Users(own)
                }
            };
            if let Audience::Users(users) = &mut audience {
                users.extend(readers);
            }
            let mut file = file_in(
                group,
                version.clone(),
                member,
                task.last_used_unix_ms,
                &self.pinned,
            );
            (file.bytes, file.is_group_whole) =
                (task.length.unwrap_or(task.done), Some(group.is_whole));
            // A web server lists each folder by itself and a job lists all together, but all hosts must have the same rows.
            if group.target.url().is_some_and(is_web) {
                file.group = member.name.trim_end_matches(|it| it != '/').into();
            }
            if is_model || is_own {
                self.listed.extend(&member.tasks);
                self.add(file, audience, Some(task.task));
            }
        }
    }

    fn add_other(&mut self, task: &TaskView, shares: Option<&BTreeSet<String>>) {
        let Some(address) = ParsedUrl::of(&task.url, Some(task.task)) else {
            return;
        };
        let audience = match &address.part {
            Some((_, true)) => return,
            Some((name, _)) if self.public.contains(&name.repository()) => Audience::Everybody,
            Some(_) if task.owners.is_none() => Audience::OPERATORS,
            Some(_) | None => Audience::of_task(task),
        };
        let mut groups: Vec<_> = shares
            .into_iter()
            .flatten()
            .map(|share| (share.clone(), Kind::Share))
            .collect();
        if groups.is_empty() {
            groups.push(address.group());
        }
        for (group, kind) in groups {
            // The first part of a shared folder stands for all its files.
            let count = match self.shared_folders.get(&group) {
                Some(folder) if folder.parts.first() == Some(&task.task) => {
                    u32::try_from(folder.files).unwrap_or(u32::MAX)
                }
                Some(_) => 0,
                None => 1,
            };
            let file = File {
                group: group.into(),
                aliases: Vec::new(),
                version: None,
                kind,
                name: address.name().into(),
                variant: address.has_query.then(|| task.task.prefix()),
                bytes: task.length.unwrap_or(task.done),
                count,
                is_complete: task.complete,
                is_pinned: self.pinned.contains(&task.task),
                is_group_whole: None,
                last_used_unix_ms: task.last_used_unix_ms,
                is_private: false,
            };
            self.add(file, audience.clone(), Some(task.task));
        }
    }

    fn add(&mut self, mut file: File, audience: Audience, task: Option<TaskId>) {
        file.is_private = audience != Audience::Everybody;
        if let Some((pack, count)) = task.and_then(|it| self.counts.get_key_value(&it)) {
            file.count = *count;
            let entry = Confidential::new(file, audience);
            self.inventory.packs.push((*pack, entry));
        } else {
            self.inventory.files.push(Confidential::new(file, audience));
        }
    }
}

fn version_of(group: &NamedVersion) -> Option<Arc<Version>> {
    let confirmed = group.confirmed_unix_ms?;
    let name = group.exact_name.as_str();
    (name != group.name).then(|| Arc::new(Version::new(name.into(), confirmed)))
}

fn file_in(
    group: &NamedVersion,
    version: Option<Arc<Version>>,
    member: &VersionFile,
    last_used_unix_ms: u64,
    pinned: &BTreeSet<TaskId>,
) -> File {
    File {
        group: group.name.as_str().into(),
        aliases: group.aliases().into_iter().map(Text::from).collect(),
        version,
        kind: kind_of(&group.target),
        name: member.name.as_str().into(),
        variant: None,
        bytes: member.length,
        count: 1,
        is_complete: member.is_whole,
        is_pinned: member.tasks.iter().any(|task| pinned.contains(task)),
        is_group_whole: None,
        last_used_unix_ms,
        is_private: false,
    }
}

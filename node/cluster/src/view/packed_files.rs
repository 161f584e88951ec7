//! Puts the files of packs into a host's list of content, in bounded memory.

use std::collections::{BTreeMap, BTreeSet};

use dfnode_content::catalogue::{NamedVersion, VersionFile};
use dfnode_node::get::TaskView;
use dfnode_node::store::Store;
use dfnode_tracker::TaskId;
use dfnode_view::content::File;

/// What a host has.
pub(super) struct HostContent {
    pub(super) tasks: Vec<TaskView>,
    pub(super) groups: Vec<NamedVersion>,
    /// The number of files of each pack that is still among the `tasks`.
    pub(super) counts: BTreeMap<TaskId, u32>,
}

/// Replaces packs with the files that they stand for, up to `room` files. Each further pack stays one entry, into which
/// a query looks if it must.
pub(super) fn expand(
    store: &Store,
    tasks: Vec<TaskView>,
    mut groups: Vec<NamedVersion>,
    mut room: usize,
) -> HostContent {
    let (mut packs, mut tasks): (Vec<_>, Vec<_>) =
        tasks.into_iter().partition(|it| store.is_pack(it.task));
    // Hosts with the same packs must expand the same ones.
    packs.sort_by(|one, other| (&one.url, one.task).cmp(&(&other.url, other.task)));
    let (mut places, mut counts) = (BTreeMap::new(), BTreeMap::new());
    for pack in packs {
        let (id, start, files) = (pack.task, tasks.len(), files_of(store, &pack));
        if files.len() <= room {
            room -= files.len();
            tasks.extend(files);
        } else {
            let bytes = files.iter().map(|it| it.done).sum();
            // The URLs of two packs may differ only in their queries.
            let path = pack.url.split('?').next().unwrap_or_default();
            let folder = path.rsplit_once('/').map_or(path, |it| it.0);
            counts.insert(id, files.len().try_into().unwrap_or(u32::MAX));
            tasks.push(TaskView {
                url: format!("{folder}/{}.dfnode-pack", id.short()),
                length: Some(bytes),
                done: bytes,
                ..pack
            });
        }
        places.insert(id, start..tasks.len());
    }
    for group in &mut groups {
        let packs: BTreeSet<_> = group.members.iter().filter_map(|it| it.pack).collect();
        group.members.retain(|it| it.pack.is_none());
        let places = packs.iter().filter_map(|pack| places.get(pack));
        let files = places.flat_map(|place| &tasks[place.clone()]);
        let inside = files.filter(|it| it.url.starts_with(&group.name));
        group.members.extend(inside.map(member_of));
    }
    HostContent {
        tasks,
        groups,
        counts,
    }
}

/// The names and lengths of the files for which a pack's `entry` stands.
pub(super) fn names_in(store: &Store, pack: TaskId, entry: &File) -> Vec<(String, u64)> {
    let (bucket, table) = (bucket_of(&entry.name), store.pack_table(pack));
    let rows = table.as_ref().map_or(&[][..], |it| &it.rows[..]);
    let are_all = rows.len() == entry.count as usize;
    let own = rows
        .iter()
        .filter(|it| are_all || stands_for(store, pack, it.task));
    own.map(|row| (format!("{bucket}{}", row.path), row.length))
        .collect()
}

/// The task, the name and the length of each file in a pack, even if that has not arrived yet.
pub(super) fn rows_of(store: &Store, pack: TaskId) -> Vec<(TaskId, String, u64)> {
    let Some(table) = store.pack_table(pack) else {
        return Vec::new();
    };
    let bucket = bucket_of(&table.folder);
    let rows = table.rows.iter();
    rows.map(|row| (row.task, format!("{bucket}{}", row.path), row.length))
        .collect()
}

fn bucket_of(url: &str) -> String {
    url.splitn(4, '/').take(3).collect::<Vec<_>>().join("/")
}

fn stands_for(store: &Store, pack: TaskId, file: TaskId) -> bool {
    store.locate(file, None).and_then(|it| it.pack()) == Some(pack)
}

fn files_of(store: &Store, pack: &TaskView) -> Vec<TaskView> {
    let (bucket, table) = (bucket_of(&pack.url), store.pack_table(pack.task));
    let mut files = Vec::new();
    for row in table.iter().flat_map(|it| &it.rows) {
        if stands_for(store, pack.task, row.task) {
            files.push(TaskView {
                task: row.task,
                url: format!("{bucket}{}", row.path),
                length: Some(row.length),
                done: row.length,
                ..pack.clone()
            });
        }
    }
    files
}

fn member_of(file: &TaskView) -> VersionFile {
    VersionFile {
        name: file.url.clone(),
        length: file.done,
        tasks: vec![file.task],
        is_whole: true,
        is_manifest: false,
        pack: None,
    }
}

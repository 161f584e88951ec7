//! Chooses the downloads that a question means. A pack is never one of them, but its files may be.

use std::collections::BTreeSet;
use std::sync::Arc;

use dfnode_base::blocking::spawn_blocking;
use dfnode_tracker::TaskId;
use dfnode_view::Text;
use dfnode_view::downloads::{MAX_ROWS, Subject};

use super::Visibility;
use super::entries::NamedDownload;
use crate::entries::job::bytes_of;
use crate::view::{View, packed_files};

/// Which downloads are wanted.
#[derive(Debug, Clone, Copy)]
pub(in crate::view) enum Scope<'a> {
    /// What people have asked for.
    Top,
    /// The same, and the files of those that do not match this search.
    Named(&'a Text),
    /// The files of the download with this id.
    Within(&'a Text),
    /// The download or file with this id.
    One(&'a Text),
}

pub(super) async fn select(
    view: &View,
    sight: &Visibility,
    all: &[NamedDownload],
    scope: Scope<'_>,
) -> Vec<NamedDownload> {
    let matching: BTreeSet<_> = match scope {
        Scope::Named(search) => {
            let matches = |it: &&NamedDownload| it.subject.matches(search) || it.has_alias(search);
            // The asker has compared the names that this host must not tell it.
            let wholes = all.iter().filter(|it| it.files.is_some() && it.is_shown);
            let wholes = wholes.filter(|it| !it.has_name() || matches(it));
            wholes.map(|it| &it.subject.id).collect()
        }
        Scope::Top | Scope::Within(_) | Scope::One(_) => BTreeSet::new(),
    };
    let is_pack = |it: &NamedDownload| it.record.request.packed_files.is_some();
    let is_meant = |it: &&NamedDownload| match (scope, &it.subject.within) {
        (Scope::Top, within) => within.is_none(),
        (Scope::Named(_), within) => within.as_ref().is_none_or(|it| !matching.contains(it)),
        (Scope::Within(id), within) => within.as_ref() == Some(id),
        (Scope::One(id), _) => it.subject.id == *id || is_pack(it),
    };
    let (packs, others): (Vec<_>, Vec<_>) = all.iter().filter(is_meant).partition(|it| is_pack(it));
    let mut entries: Vec<_> = others.into_iter().cloned().collect();
    if !packs.is_empty() {
        entries.extend(
            packed_files(view, sight, &packs, scope)
                .await
                .unwrap_or_default(),
        );
        // The order of one file's downloads must hold.
        entries.sort_by_key(|it| it.record.end.as_ref().map(|it| std::cmp::Reverse(it.0)));
    }
    entries
}

/// The first files of `packs` that are in `scope`.
async fn packed_files(
    view: &View,
    sight: &Visibility,
    packs: &[&NamedDownload],
    scope: Scope<'_>,
) -> Option<Vec<NamedDownload>> {
    let (mut search, mut only) = (Text::default(), None);
    match scope {
        Scope::Named(text) => search.clone_from(text),
        Scope::One(id) => only = Some(TaskId::from_bytes(bytes_of(id)?)),
        Scope::Top | Scope::Within(_) => {}
    }
    let readable = packs
        .iter()
        .enumerate()
        .filter(|(_, it)| it.has_name() || only.is_some());
    let tasks = readable.filter_map(|(at, it)| Some((at, it.record.task?)));
    let (mut tasks, store): (Vec<_>, _) = (tasks.collect(), view.cx.node.hooks().store()?);
    // The work outlasts a question that times out, and so must its permit.
    let permit = Arc::clone(&view.pages).acquire_owned().await;
    let find = move || {
        let (_permit, mut found) = (permit, Vec::new());
        if let Some(file) = only {
            let packs = store.packs_with(file);
            tasks.retain(|(_, pack)| packs.contains(pack));
        }
        for (at, pack) in tasks {
            let rows = packed_files::rows_of(&store, pack)
                .into_iter()
                .filter(|(task, name, _)| {
                    only.is_none_or(|it| it == *task) && Text::from(&**name).matches(&search)
                });
            found.extend(rows.map(|row| (at, row)).take(MAX_ROWS + 1 - found.len()));
            if found.len() > MAX_ROWS {
                break;
            }
        }
        found
    };
    let entry = |(at, (task, name, length)): (usize, (TaskId, String, u64))| {
        let pack = packs[at];
        let subject = Subject {
            id: task.to_string().into(),
            name: name.as_str().into(),
            length: Some(length),
            ..pack.subject.clone()
        };
        NamedDownload::new(
            pack.record.of_packed_file(task, name, length),
            subject,
            sight,
        )
    };
    Some(
        spawn_blocking(find)
            .await
            .ok()?
            .into_iter()
            .map(entry)
            .collect(),
    )
}

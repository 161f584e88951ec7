//! Lists this host's cache by name.

use std::collections::BTreeSet;
use std::sync::Arc;

use dfnode_api::names::{Audience, Confidential};
use dfnode_base::text::read_bytes;
use dfnode_content::image::{Part, listed_parts};
use dfnode_node::get::TaskView;
use dfnode_node::store::Store;
use dfnode_tracker::TaskId;
use dfnode_view::content::{File, Kind};
use tokio::task::spawn_blocking;

use super::View;
use super::names::{Address, Catalog, ImagePart};

/// The limit on a manifest that is read, as registries have it.
const MAX_MANIFEST_BYTES: u64 = 4 << 20;

/// The cached files, and the layers that cached manifests list.
pub(super) async fn files(view: &Arc<View>) -> Arc<Vec<Confidential<File>>> {
    let own = Arc::clone(view);
    let make = async move {
        let (catalog, tasks) = (own.catalog().await, own.cx.node.tasks().await);
        let store = own.cx.node.hooks().store();
        let listing = spawn_blocking(move || store.map(|store| list(&tasks, &catalog, &store)));
        let files = listing.await.ok().flatten().unwrap_or_default();
        let length = files.len();
        (files, length)
    };
    view.files.get(&view.cx, make).await
}

/// Blocking.
fn list(tasks: &[TaskView], catalog: &Catalog, store: &Store) -> Vec<Confidential<File>> {
    let (mut files, mut parts) = (Vec::new(), Vec::new());
    for task in tasks
        .iter()
        .filter(|it| !it.url.is_empty() && (it.done > 0 || it.complete))
    {
        let address = Address::of(&task.url);
        if let Some((id, part)) = address.digest_task(task.task).zip(address.image_part()) {
            parts.push((id, task, part));
            continue;
        }
        let (group, kind) = address.group();
        let shares = catalog.shares.get(&task.task).into_iter().flatten();
        let mut groups: Vec<_> = shares.map(|share| (share.as_str(), Kind::Share)).collect();
        if groups.is_empty() {
            groups.push((group, kind));
        }
        files.extend(groups.into_iter().map(|(group, kind)| {
            let file = File {
                group: group.into(),
                kind,
                name: address.name().into(),
                bytes: task.length.unwrap_or(task.done),
                is_complete: task.complete,
                last_used_unix_ms: task.last_used_unix_ms,
                is_private: task.owners.is_some(),
            };
            Confidential::new(file, Audience::of_task(task))
        }));
    }
    files.extend(layers(tasks, parts, catalog, store));
    files
}

/// The layers of all images. Those that no cached manifest lists count for the image that they came with.
///
/// Each of `parts` begins with the task of its digest, which stands for all copies of it.
fn layers(
    tasks: &[TaskView],
    mut parts: Vec<(TaskId, &TaskView, ImagePart<'_>)>,
    catalog: &Catalog,
    store: &Store,
) -> Vec<Confidential<File>> {
    let copies = parts.iter().map(|(id, task, _)| (*id, *task));
    let all = tasks.iter().map(|task| (task.task, task)).chain(copies);
    let complete: BTreeSet<_> = all
        .filter_map(|(id, it)| it.complete.then_some(id))
        .collect();
    // Private images have public layers, so only a manifest shows that a repository is public.
    let open = parts
        .iter()
        .filter(|(_, task, part)| part.is_manifest && task.owners.is_none());
    let open: BTreeSet<_> = open.map(|(.., part)| part.repository.clone()).collect();
    parts.sort_by_key(|(_, task, part)| (!part.is_manifest, !task.complete));
    let (mut files, mut listed) = (Vec::new(), BTreeSet::new());
    for (id, task, part) in parts {
        let layers: Vec<(String, TaskId, u64)> = if part.is_manifest {
            let layer = |it: Part| {
                (
                    it.digest.to_string(),
                    TaskId::of_digest(&it.digest),
                    it.length,
                )
            };
            read_manifest(store, task).into_iter().map(layer).collect()
        } else if listed.contains(&id) {
            continue;
        } else {
            vec![(
                part.reference.to_owned(),
                id,
                task.length.unwrap_or(task.done),
            )]
        };
        listed.extend(layers.iter().map(|(_, task, _)| *task));
        for (repository, tag) in catalog.images_of(id, &part.repository) {
            let is_public = open.contains(&repository) || catalog.is_public(&repository);
            let audience = if is_public {
                Audience::Everybody
            } else if repository == part.repository && task.owners.is_some() {
                Audience::of_task(task)
            } else {
                Audience::OPERATORS
            };
            files.extend(layers.iter().map(|(digest, layer, bytes)| {
                let file = File {
                    group: format!("{repository}{tag}").into(),
                    kind: Kind::Image,
                    name: format!("{repository}@{digest}").into(),
                    bytes: *bytes,
                    is_complete: complete.contains(layer),
                    last_used_unix_ms: task.last_used_unix_ms,
                    is_private: !is_public,
                };
                Confidential::new(file, audience.clone())
            }));
        }
    }
    files
}

/// The configuration and the layers. An index has none.
fn read_manifest(store: &Store, task: &TaskView) -> Vec<Part> {
    let file = task
        .complete
        .then(|| store.open_file(task.task).ok())
        .flatten();
    let bytes = file.and_then(|file| read_bytes(file, MAX_MANIFEST_BYTES).ok());
    let parts = bytes.and_then(|bytes| listed_parts(&bytes, &[]).ok());
    parts.unwrap_or_default()
}

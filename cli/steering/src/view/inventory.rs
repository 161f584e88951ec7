//! Lists this host's cache by name.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dfnode_base::text::read_bytes;
use dfnode_node::get::TaskView;
use dfnode_node::store::Store;
use dfnode_proxy::image::{Part, listed_parts};
use dfnode_tracker::{TaskId, VersionId};
use dfnode_view::content::{File, Kind};
use tokio::task::spawn_blocking;

use super::names::{Address, Catalog, ImagePart};
use crate::shared::Shared;

/// The limit on a manifest that is read, as registries have it.
const MAX_MANIFEST_BYTES: u64 = 4 << 20;

/// The cached files, and the layers that cached manifests list.
pub(super) async fn files(shared: &Arc<Shared>) -> Arc<Vec<File>> {
    let own = Arc::clone(shared);
    let make = async move {
        let (catalog, tasks) = (Catalog::of(&own).await, own.node.tasks().await);
        let store = own.node.hooks().store();
        let listing = spawn_blocking(move || store.map(|store| list(&tasks, &catalog, &store)));
        let files = listing.await.ok().flatten().unwrap_or_default();
        let length = files.len();
        (files, length)
    };
    shared.view.files.get(shared, make).await
}

/// Blocking.
fn list(tasks: &[TaskView], catalog: &Catalog, store: &Store) -> Vec<File> {
    let (mut files, mut parts) = (Vec::new(), Vec::new());
    for task in tasks
        .iter()
        .filter(|it| !it.url.is_empty() && (it.done > 0 || it.complete))
    {
        let address = Address::of(&task.url);
        if let Some(part) = address
            .image_part()
            .filter(|part| part.task() == Some(task.task))
        {
            parts.push((task, part));
            continue;
        }
        let (group, kind) = address.group();
        let shares = catalog.shares.get(&task.task).into_iter().flatten();
        let mut groups: Vec<_> = shares.map(|share| (share.as_str(), Kind::Share)).collect();
        if groups.is_empty() {
            groups.push((group, kind));
        }
        let is_secret = task.owners.is_none() && has_secret_name(store, task.task, (group, kind));
        files.extend(groups.into_iter().map(|(group, kind)| File {
            group: group.into(),
            kind,
            name: address.name().into(),
            bytes: task.length.unwrap_or(task.done),
            is_complete: task.complete,
            last_used_unix_ms: task.last_used_unix_ms,
            owners: task.owners.clone().or_else(|| is_secret.then(Vec::new)),
        }));
    }
    files.extend(layers(tasks, parts, catalog, store));
    files
}

/// Whether a task that any user may know of has a name that not all may.
fn has_secret_name(store: &Store, task: TaskId, (group, kind): (&str, Kind)) -> bool {
    match kind {
        Kind::Share => store.about(task).is_none_or(|about| about.credentialed),
        // A private repository may have the same file as a public one, which has then supplied it.
        Kind::Model => store.summary(task).is_none_or(|stored| {
            let (_, name) = group.split_once("://").unwrap_or_default();
            let digest = stored
                .about
                .digest
                .filter(|it| TaskId::of_digest(it) == task);
            let (hubs, version) = (stored.about.authorities, stored.meta.version);
            let is_supplier = |hub: &String| {
                // A hash of roots or the mark of a host may follow the repository's name.
                let rest = hub.rsplit_once(&format!("/{name}")).map(|(_, rest)| rest);
                let is_named = rest.is_some_and(|it| it.is_empty() || it.starts_with(['?', '@']));
                let digest = digest.as_ref().filter(|_| is_named);
                digest.is_some_and(|digest| VersionId::of_content(digest, hub) == version)
            };
            digest.is_some() && !hubs.is_empty() && !hubs.iter().any(is_supplier)
        }),
        Kind::Image | Kind::Folder | Kind::File => false,
    }
}

/// The layers of all images. Those that no cached manifest lists count for the image that they came with.
fn layers(
    tasks: &[TaskView],
    mut parts: Vec<(&TaskView, ImagePart<'_>)>,
    catalog: &Catalog,
    store: &Store,
) -> Vec<File> {
    let by_id: BTreeMap<_, _> = tasks.iter().map(|task| (task.task, task)).collect();
    // Private images have public layers, so only a manifest shows that a repository is public.
    let open = parts
        .iter()
        .filter(|(task, part)| part.is_manifest && task.owners.is_none());
    let open: BTreeSet<_> = open.map(|(_, part)| part.repository.clone()).collect();
    parts.sort_by_key(|(_, part)| !part.is_manifest);
    let (mut files, mut listed) = (Vec::new(), BTreeSet::new());
    for (task, part) in parts {
        let layers: Vec<(String, TaskId, u64)> = if part.is_manifest {
            let layer = |it: Part| {
                (
                    it.digest.to_string(),
                    TaskId::of_digest(&it.digest),
                    it.length,
                )
            };
            read_manifest(store, task).into_iter().map(layer).collect()
        } else if listed.contains(&task.task) {
            continue;
        } else {
            vec![(
                part.reference.to_owned(),
                task.task,
                task.length.unwrap_or(task.done),
            )]
        };
        listed.extend(layers.iter().map(|(_, task, _)| *task));
        for (repository, tag) in catalog.images_of(task.task, &part.repository) {
            let is_public = open.contains(&repository) || catalog.public.contains(&repository);
            let owners = task
                .owners
                .clone()
                .filter(|_| repository == part.repository);
            files.extend(layers.iter().map(|(digest, layer, bytes)| {
                let layer = by_id.get(layer);
                File {
                    group: format!("{repository}{tag}").into(),
                    kind: Kind::Image,
                    name: format!("{repository}@{digest}").into(),
                    bytes: *bytes,
                    is_complete: layer.is_some_and(|layer| layer.complete),
                    last_used_unix_ms: task.last_used_unix_ms,
                    owners: (!is_public).then(|| owners.clone().unwrap_or_default()),
                }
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

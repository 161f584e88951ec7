//! Says whether this host has all of a target, without asking its source.

use std::collections::{BTreeMap, BTreeSet};

use dfnode_api::policy::{plain, web_urls};
use dfnode_node::Handle;
use dfnode_node::get::{TaskName, TaskView};
use dfnode_node::ops::Principal;
use dfnode_source::{is_web, normalize, served_at};
use dfnode_tracker::TaskId;
use url::{Position, Url};

use super::cache_match::{EntryVisibility, Presence};
use super::entry::Item;
use super::listings::source_of;
use super::{Catalogue, images};
use crate::Target;
use crate::image::ImageName;
use crate::registry::tasks_at;

/// The limit on the cached files that are searched for one that the asker may see.
const MAX_CANDIDATES: usize = 256;

/// Looks for `target` on behalf of `who`. A `user` of this host also has the names that it has resolved for itself.
/// A tag, branch or folder counts only if it was resolved `since` that time.
#[dfnode_base::compiled_once]
pub async fn look_for(
    node: &Handle,
    (who, user): (Principal, u32),
    target: &Target,
    since: u64,
) -> Presence {
    let url = match target {
        Target::Image(name) => return image(node, who, name, since).await,
        Target::Share(url) => return Presence::of(has_file(node, who, url).await),
        Target::File(url) | Target::Folder(url) | Target::Model(url) => url,
    };
    let is_folder = target.is_folder() || url.path().ends_with('/');
    let is_one_version = if is_web(url) {
        url.query().is_some()
    } else {
        url.query_pairs().any(|(name, _)| name == "versionId")
    };
    let catalogue = Catalogue::of(node);
    for name in [target.spellings(), in_stores(url)].concat() {
        let url = name.url().unwrap_or(url);
        if since == 0
            && !name.is_folder()
            && name.place().is_none()
            && has_file(node, who, url).await
        {
            return Presence::Whole;
        }
        if is_one_version {
            break;
        }
        let asker = EntryVisibility {
            who,
            user,
            source: source_of(&node.hooks().normalized(url).await),
            names_source: !source_of(url).is_empty(),
            since,
        };
        match catalogue
            .with_disk(move |shelf, store| asker.look(shelf, store, &name))
            .await
        {
            (Presence::Whole, tasks) => return Presence::of(may_see(node, who, tasks).await),
            (Presence::Lacking, _) => return Presence::Lacking,
            (Presence::Unknown, _) => {}
        }
    }
    if since > 0 {
        return Presence::Unknown;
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
    let mut names = vec![name];
    if is_folder && url.scheme() == "s3" {
        names.extend(
            web_urls(&node.hooks().normalized(url).await)
                .iter()
                .map(plain),
        );
    }
    let mut found: Vec<_> = catalogue
        .with_disk(move |_, store| names.iter().flat_map(|it| store.tasks_at(it)).collect())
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

/// The folders of an S3 store that a web folder may be, with the bucket in the path or in the host's name.
fn in_stores(url: &Url) -> Vec<Target> {
    if !is_web(url) || !url.path().ends_with('/') {
        return Vec::new();
    }
    let (scheme, host, path) = (
        url.scheme(),
        &url[Position::BeforeHost..Position::AfterPort],
        url.path(),
    );
    let in_host = host
        .split_once('.')
        .map(|(bucket, host)| format!("s3://{bucket}{path}?endpoint={scheme}://{host}"));
    let names = [format!("s3:/{path}?endpoint={scheme}://{host}")]
        .into_iter()
        .chain(in_host);
    names
        .filter_map(|it| normalize(&it.parse().ok()?).ok())
        .map(Target::Folder)
        .collect()
}

/// Whether `who` may see each of `tasks`, or a pack with the same bytes. An unpacked file has only the users that its
/// pack had at that time.
async fn may_see(node: &Handle, who: Principal, tasks: Vec<TaskId>) -> bool {
    let hooks = node.hooks();
    if who.may_see(Some(&[])) || hooks.may_see(who, tasks.clone()).await {
        return true;
    }
    let catalogue = Catalogue::of(node);
    let grouping = catalogue.with_disk(move |_, store| {
        let mut by_pack = BTreeMap::<_, Vec<_>>::new();
        for task in tasks {
            let stored = store.summary(task);
            let found = stored.and_then(|it| store.find_bytes_in_pack(task, it.meta.version));
            let pack = found.map(|it| it.pack);
            by_pack.entry(pack).or_default().push(task);
        }
        Some(by_pack)
    });
    let Some(by_pack) = grouping.await else {
        return false;
    };
    for (pack, tasks) in by_pack {
        if let Some(pack) = pack
            && hooks.may_see(who, vec![pack]).await
        {
            continue;
        }
        if !hooks.may_see(who, tasks).await {
            return false;
        }
    }
    true
}

async fn visible(node: &Handle, who: Principal, tasks: Vec<TaskId>) -> Vec<TaskView> {
    let views = node.hooks().views_of(tasks).await.into_iter();
    views.filter_map(|view| view.give_to(who)).collect()
}

/// An older release may have cached a store's object under its web URL. A registry's blob is under its digest.
async fn has_file(node: &Handle, who: Principal, url: &Url) -> bool {
    let hooks = node.hooks();
    for url in BTreeSet::from([url.clone(), served_at(&hooks.normalized(url).await)]) {
        let (filter, tag) = Default::default();
        let Some(task) = hooks.task_of(TaskName::Url { url, filter, tag }).await else {
            continue;
        };
        if let Some(found) = hooks.store().and_then(|store| store.locate(task, None))
            && may_see(node, who, vec![found.holder]).await
        {
            return true;
        }
    }
    let blobs = visible(node, who, tasks_at(url).map_or_default(Vec::from)).await;
    blobs
        .iter()
        .any(|it| it.complete && it.url.starts_with(&plain(url)))
}

async fn image(node: &Handle, who: Principal, name: &ImageName, since: u64) -> Presence {
    let (catalogue, own) = (Catalogue::of(node), name.clone());
    let found = catalogue.with_disk(move |shelf, store| {
        let tags = shelf.named(&own.to_string());
        if tags
            .iter()
            .any(|it| it.version().is_some() && it.unix_ms < since)
        {
            return None;
        }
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

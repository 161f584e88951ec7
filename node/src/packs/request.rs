//! Turns a caller's request for some files of a folder into the request for their pack.

use std::sync::Arc;
use std::time::Duration;

use dfnode_api::access::task_of;
use dfnode_api::get::{Fetch, GetError};
use dfnode_base::blocking::spawn_blocking;
use dfnode_source::pack::{self, Pack, PackedFile, ReusedBytes, WORTH_ONE_IN};
use dfnode_store::packs::{PackContents, PackEntry};
use tokio::sync::{Mutex, Semaphore};
use url::Url;

use super::holders;
use super::reader::{Reader, TURNS, recheck};
use crate::ops::HandlerContext;

fn unfit(why: &str) -> GetError {
    let what = format!("these files cannot come as a pack: {why}");
    GetError::Usage { what }
}

/// Whether this host has most of the files as tasks of their own, as after a pin, so that their pack would store them twice.
/// Only a caller for whom the store has just listed them learns that. `request` is as for [`prepare`].
pub(crate) async fn is_needless(
    node: &HandlerContext,
    uid: u32,
    mut request: Fetch,
    files: &[PackedFile],
) -> bool {
    if pack::cut(files) < files.len() || node.packs.listed.age(uid, &request, files).is_none() {
        return false;
    }
    node.host_local.localise(&mut request).await;
    let Some(store) = node.store.upgrade() else {
        return false;
    };
    let folder = request.url.clone();
    let lacking = files.iter().filter(|file| {
        request.url = file.url(&folder);
        let task = task_of(&request, None);
        store.find_version(task, file.version()).is_none()
    });
    let enough = files.len().div_ceil(WORTH_ONE_IN);
    lacking.take(enough).count() < enough
}

/// `request` is that for the folder, with its endpoint and credentials, but not yet marked as host-local.
#[dfnode_base::compiled_once]
pub(crate) async fn prepare(
    node: &Arc<HandlerContext>,
    uid: u32,
    mut request: Fetch,
    files: Vec<PackedFile>,
) -> Result<Fetch, GetError> {
    let is_plain = request.may_pack()
        && (&request.range, &request.digest) == (&None, &None)
        && request.descriptor().is_none();
    if !is_plain || !pack::is_in_store(&request.url) {
        return Err(unfit("the request has options for single files"));
    }
    if files.is_empty() || pack::cut(&files) < files.len() {
        return Err(unfit("they are too many"));
    }
    let age = node.packs.listed.age(uid, &request, &files);
    let age = age.ok_or_else(|| unfit("the store has not just listed them for this caller"))?;
    node.host_local.localise(&mut request).await;
    let (keys, prefixes) = {
        let settings = node.settings.borrow();
        (settings.source_keys(), settings.same_readers())
    };
    let (folder, mut one) = (request.url.clone(), request.clone());
    let mut hasher = blake3::Hasher::new_derive_key("dfnode 1 pack");
    let credential = node.answers.credential_of(&request);
    let (mut rows, mut has_same_readers) = (Vec::new(), vec![true; prefixes.len()]);
    for file in &files {
        one.url = file.url(&folder);
        node.policy.check_url(&one.url)?;
        let mut keys = keys.values();
        if keys.any(|key| key.covers(&one.url) != key.covers(&folder)) {
            return Err(unfit("the node has a key for only some of them"));
        }
        for (prefix, has_all) in prefixes.iter().zip(&mut has_same_readers) {
            *has_all &= is_below(prefix, &one.url);
        }
        let task = task_of(&one, None);
        hasher.update(task.as_bytes());
        hasher.update(file.version().as_bytes());
        hasher.update(&file.length.to_le_bytes());
        rows.push(PackEntry {
            task,
            path: file.path.clone(),
            length: file.length,
            tag: file.tag.clone(),
        });
    }
    let has_same_readers =
        has_same_readers.contains(&true) && request.max_age != Some(Duration::ZERO);
    // No listing, neighbour or earlier pack undoes a refusal.
    let is_refused = |row: &PackEntry| {
        if node.answers.is_empty() {
            return false;
        }
        let mut one = request.clone();
        one.url.set_path(&row.path);
        node.answers.refusals(&one, None).own
            || has_same_readers && node.answers.may_have_refused(row.task, credential)
    };
    let refused: Vec<_> = files
        .iter()
        .zip(&rows)
        .filter_map(|(file, row)| is_refused(row).then_some(file))
        .collect();
    Box::pin(recheck(node, &request, &refused)).await?;
    if !refused.is_empty() && rows.iter().any(is_refused) {
        return Err(unfit("the store has refused one of them"));
    }
    let tag = hasher.finalize().to_hex().to_string();
    let for_files = request.clone();
    request.url = pack::url_of(&folder, &files, &tag);
    let store = node.store.upgrade().ok_or(GetError::Cancelled)?;
    let (id, tasks) = (
        task_of(&request, None),
        rows.iter().map(|it| it.task).collect(),
    );
    let table = PackContents {
        folder: folder.to_string(),
        listed_at_ms: store.clock().before(age),
        rows,
    };
    let awaited = spawn_blocking(move || store.add_pack(id, &table)).await;
    let awaited = awaited.map_err(|_| GetError::Cancelled)?;
    let awaited = awaited.map_err(|error| unfit(&format!("cannot save its table: {error}")))?;
    holders::leave_hint(node, &folder);
    let turns = node.packs.turns.get(&uid);
    let turns = turns.unwrap_or_else(|| Arc::new(Semaphore::new(TURNS)));
    node.packs.turns.insert(uid, Arc::clone(&turns));
    let reader = Reader {
        node: Arc::downgrade(node),
        request: for_files,
        tasks,
        has_same_readers,
        turns,
        kept: Mutex::default(),
        _awaited: awaited,
    };
    Ok(request.with_pack(Pack {
        folder,
        files,
        tag,
        reused: ReusedBytes::default(),
        gathered: 0.into(),
        checked: 0.into(),
        reader: Box::new(reader),
    }))
}

/// Whether `url` has the endpoint and the bucket of `prefix`, and lies in that folder. Both are normalized.
fn is_below(prefix: &Url, url: &Url) -> bool {
    (prefix.scheme(), prefix.authority(), prefix.query())
        == (url.scheme(), url.authority(), url.query())
        && prefix.path().ends_with('/')
        && url.path().starts_with(prefix.path())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_covers_only_its_endpoint_and_folder() {
        let prefix = "s3://b/set/?endpoint=e".parse().unwrap();
        for (url, is_covered) in [
            ("s3://b/set/a/b?endpoint=e", true),
            ("s3://b/set2/a?endpoint=e", false),
            ("s3://b/set/a?endpoint=x", false),
            ("s3://c/set/a?endpoint=e", false),
            ("gs://b/set/a?endpoint=e", false),
        ] {
            assert_eq!(
                is_below(&prefix, &url.parse().unwrap()),
                is_covered,
                "{url}"
            );
        }
    }
}

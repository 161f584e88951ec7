//! Makes the node obey the record's blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use dfnode_base::blocking::spawn_blocking;
use dfnode_content::catalogue::Catalogue;
use dfnode_node::Handle;
use dfnode_node::get::{RemoveError, TaskName};
use dfnode_node::internal_api::IfFull;
use dfnode_node::ops::Principal;
use dfnode_node::store::TaskSummary;
use dfnode_record::Entry;
use dfnode_source::is_web;
use dfnode_tracker::Digest;
use tokio::time::{sleep, timeout};
use url::Url;

use super::RecordStore;
use super::blocked_files::{self, BlockedFiles};
use super::removals::Outcome;
use crate::entries::block::{MAX_ALSO, PREFIX, blocks, in_effect};

/// The pause before another attempt at files whose callers or pins have yet to let go.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// How long a report waits for them.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the number and the rule of each block, by its key.
pub(crate) fn update_policy(record: &RecordStore) -> BTreeMap<String, (u64, String)> {
    // The lock keeps an older state from overtaking a newer one.
    let locked = record.lock();
    let entries: Vec<_> = locked.starting_with(PREFIX).cloned().collect();
    let before = record.in_policy.lock().replace(entries.clone());
    if before != Some(entries)
        && record
            .cx
            .node
            .hooks()
            .policy()
            .set_blocks(in_effect(&locked))
    {
        record.blocks_changed.notify_one();
    }
    let all =
        blocks(&locked).map(|(entry, it)| (entry.body.key.clone(), (entry.body.number, it.rule)));
    all.collect()
}

/// Waits until this host has obeyed an entry that it has taken.
pub(crate) async fn outcome(record: &RecordStore, entry: &Entry) -> Outcome {
    let key = &entry.body.key;
    let Some((number, _)) = update_policy(record).remove(key) else {
        return Outcome::default();
    };
    // These waits cannot fail, because `record` has the sender.
    let mut swept = record.swept.subscribe();
    drop(
        swept
            .wait_for(|all| all.get(key).is_some_and(|it| it.0 >= number))
            .await,
    );
    let released = swept.wait_for(|all| all.get(key).is_none_or(|it| it.1.removed.in_use == 0));
    drop(timeout(RELEASE_TIMEOUT, released).await);
    swept.borrow().get(key).map_or_default(|it| it.1.clone())
}

/// Keeps the node's policy current, and removes what it blocks.
pub(super) async fn enforce(record: Arc<RecordStore>) {
    let (node, mut changes) = (&record.cx.node, record.subscribe());
    let (mut covered, at_start) = (BTreeMap::new(), update_policy(&record));
    loop {
        let (blocks, mut swept) = (update_policy(&record), record.swept.borrow().clone());
        swept.retain(|key, (number, _)| blocks.get(key).is_some_and(|it| it.0 == *number));
        if swept.len() < blocks.len() {
            node.hooks().end_blocked_downloads().await;
            let new = blocks
                .iter()
                .filter(|(key, it)| !swept.contains_key(*key) && at_start.get(*key) != Some(it));
            let servers = new.flat_map(|(_, it)| servers_of(&it.1)).collect();
            let unswept = blocks.iter().filter(|(key, _)| !swept.contains_key(*key));
            let digests: Vec<_> = unswept.filter_map(|(_, it)| it.1.parse().ok()).collect();
            let all = tokio::select! {
                all = find(&record, servers, &digests) => all,
                never = keep_policy(&record) => match never {},
            };
            for (rule, mut found) in all {
                // Keep the tasks that were found earlier: once a manifest is removed, its remaining layers cannot be
                // found again.
                found.tasks.extend(
                    covered
                        .remove(&rule)
                        .into_iter()
                        .flat_map(|it: BlockedFiles| it.tasks),
                );
                covered.insert(rule, found);
            }
        }
        let mut left = BTreeMap::new();
        for (key, (number, rule)) in blocks {
            let mut own = covered.remove(rule.as_str()).unwrap_or_default();
            let mut outcome = match swept.remove(&key) {
                Some((_, outcome)) => outcome,
                None => describe(node, &rule, &own).await,
            };
            remove(node, &mut own, &mut outcome).await;
            swept.insert(key, (number, outcome));
            left.extend((!own.tasks.is_empty()).then(|| (rule.into(), own)));
        }
        covered = left;
        tell_pins(&record, &covered);
        record.swept.send_replace(swept);
        tokio::select! {
            _ = changes.changed() => {}
            () = sleep(RETRY_PAUSE), if !covered.is_empty() => {}
        }
    }
}

/// Refuses what is blocked during a search, which may have to hash many packs.
async fn keep_policy(record: &RecordStore) -> Infallible {
    let (mut changes, mut known) = (record.subscribe(), BTreeMap::new());
    loop {
        let blocks = update_policy(record);
        if blocks != known {
            record.cx.node.hooks().end_blocked_downloads().await;
            known = blocks;
        }
        // This wait cannot fail, because `record` has the sender.
        let _ = changes.changed().await;
    }
}

/// Tells the pins which files to let go of.
fn tell_pins(record: &RecordStore, left: &BTreeMap<Arc<str>, BlockedFiles>) {
    let tasks: BTreeSet<_> = left.values().flat_map(|it| &it.tasks).copied().collect();
    let mut unremoved = record.unremoved.lock();
    if *unremoved != tasks {
        *unremoved = tasks;
        record.blocks_changed.notify_one();
    }
}

/// The endpoints of stores that a rule may be about.
fn servers_of(rule: &str) -> Vec<String> {
    let urls = if rule.contains("://") {
        vec![rule.to_owned()]
    } else {
        vec![format!("http://{rule}"), format!("https://{rule}")]
    };
    let urls = urls.iter().filter_map(|it| it.parse().ok()).filter(is_web);
    urls.map(|it| it.origin().ascii_serialization()).collect()
}

async fn find(
    record: &RecordStore,
    servers: BTreeSet<String>,
    digests: &[Digest],
) -> BTreeMap<Arc<str>, BlockedFiles> {
    let (node, store) = (record.cx.node.clone(), record.cx.node.hooks().store());
    let own = node.clone();
    let is_blocked = Arc::new(move |url: &Url| own.hooks().policy().check_url(url).is_err());
    let packs = node
        .hooks()
        .single_out(
            (Principal::Program, u64::MAX),
            is_blocked,
            IfFull::EvictFiles,
        )
        .await;
    let packed = node.hooks().blocked_in_packs(digests).await;
    let listed = spawn_blocking(move || store.map(|store| store.list())).await;
    let mut stored = listed.ok().flatten().unwrap_or_default();
    for server in &servers {
        for task in &mut stored {
            restore_endpoint(&node, task, server).await;
        }
    }
    let groups = Catalogue::of(&node).groups(true).await;
    let jobs = record.jobs();
    let find = move || {
        let policy = node.hooks().policy();
        let mut covered = blocked_files::find(policy, &stored, &groups, &jobs);
        let left = packs.into_iter().flatten();
        let left = left.filter_map(|it| Some((policy.check_url(&it.file).err()?, it.pack)));
        for (block, task) in left.chain(packed) {
            covered.entry(block.rule).or_default().tasks.insert(task);
        }
        covered
    };
    spawn_blocking(find).await.unwrap_or_default()
}

/// The cache keeps no endpoint in an object's URL, but the task's id shows whether that was `server`.
async fn restore_endpoint(node: &Handle, task: &mut TaskSummary, server: &str) -> Option<()> {
    let text = task
        .about
        .url
        .as_ref()
        .filter(|it| !it.starts_with("http"))?;
    let mut url: Url = text.parse().ok()?;
    url.query_pairs_mut()
        .clear()
        .append_pair("endpoint", server);
    node.hooks().policy().check_url(&url).err()?;
    let name = TaskName::Url {
        url: url.clone(),
        filter: Vec::new(),
        tag: String::new(),
    };
    (node.hooks().task_of(name).await? == task.task).then(|| task.about.url = Some(url.into()))
}

async fn describe(node: &Handle, rule: &str, covered: &BlockedFiles) -> Outcome {
    let mut outcome = Outcome::default();
    // A rule names no hub, so it means the usual one and this node's.
    let hub = node.sources().own_listeners().hugging_face();
    let at_hub = hub.filter(|_| rule.starts_with("hf://"));
    let at_hub = at_hub.map(|hub| format!("{rule}?endpoint={hub}"));
    for name in [rule.to_owned()].into_iter().chain(at_hub) {
        let Ok(target) = name.parse() else { continue };
        let mut found = Catalogue::of(node).versions_of(&target).await;
        found.retain(|it| !outcome.versions.contains(it));
        outcome.versions.extend(found);
        outcome.versions.truncate(MAX_ALSO);
    }
    outcome
        .versions
        .extend(covered.versions.iter().take(MAX_ALSO).cloned());
    outcome
        .sources
        .extend(covered.sources.iter().take(MAX_ALSO).cloned());
    outcome.removed.needed = covered.needed;
    outcome
}

/// Leaves the files in `covered` that are in use. Callers and pins let go of a blocked file by themselves.
async fn remove(node: &Handle, covered: &mut BlockedFiles, outcome: &mut Outcome) {
    let removed = &mut outcome.removed;
    removed.in_use = 0;
    let mut gone = BTreeSet::new();
    for task in std::mem::take(&mut covered.tasks) {
        let stored = node.hooks().store().and_then(|store| store.summary(task));
        let is_only_reserved = stored.is_some_and(|it| it.blocks == 0 && !it.complete);
        let files = node.hooks().store().map(|it| it.files_in(task));
        // The search has dissolved the packs with blocked bytes. Other packs may have a version that is not blocked.
        let freed = node.hooks().remove_alone(task).await;
        // A file may have gone with its successor or its share.
        if matches!(freed, Ok(_) | Err(RemoveError::NotFound)) {
            if !is_only_reserved {
                let new = files.into_iter().flatten().filter(|it| gone.insert(*it));
                removed.files += u32::try_from(new.count()).unwrap_or(u32::MAX);
                removed.freed_bytes += freed.unwrap_or(0);
            }
        } else {
            removed.in_use += 1;
            covered.tasks.insert(task);
        }
    }
}

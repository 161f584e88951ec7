//! Finds the host whose pack has a file that a caller wants alone, and has it unpack the file.
//!
//! No coordinator knows of a packed file. A host that asks for packs therefore leaves a *hint*: a note of the bucket,
//! which names the host and a hash of the folder. If the hinted hosts have left or lack the file, a few downloads ask
//! further members, and those that have it leave hints. A download that would fail otherwise always asks them.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dfnode_api::access::task_of;
use dfnode_api::get::{Fetch, SourcePolicy};
use dfnode_api::principal::Principal;
use dfnode_gossip::{Member, PeerId};
use dfnode_source::pack::is_in_store;
use dfnode_store::TaskSummary;
use dfnode_store::notes::{Note, Reach};
use dfnode_tracker::TaskId;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout, timeout_at};
use url::Url;

use super::holder_hints::Hints;
use super::unpack::{Durability, UnpackOptions, unpack};
use crate::driver::Command;
use crate::ops::{Call, HandlerContext, OpError, Topic};

/// The name of a bucket's note. Its text has a line for each hint, the newest first.
const NOTE: &str = "packs";
/// The limit on the hints of a bucket. They fit into one note.
const MAX_HINTS: usize = 12;
/// How long downloads wait for the hints, and then for the hinted host, while all is calm.
const HINT_TIMEOUT: Duration = Duration::from_millis(250);
const UNPACK_TIMEOUT: Duration = Duration::from_secs(1);
/// After this many requests in a row that brought nothing, the hints are ignored until they are read again.
const MAX_MISSES: u32 = 16;
/// How many files are sought among further members, until the hints are read again. A file may be too large for a pack.
const MAX_SEARCHES: u32 = 4;

/// Has a member unpack a file. It replies whether it has the file as a task, and has had it in a pack.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct UnpackFile {
    task: TaskId,
    is_anonymous: bool,
}

impl UnpackFile {
    fn of(request: &Fetch) -> Self {
        Self {
            task: task_of(request, None),
            is_anonymous: !request.has_credentials(),
        }
    }
}

pub(crate) async fn unpack_here(
    node: Arc<HandlerContext>,
    _: Principal,
    UnpackFile { task, is_anonymous }: UnpackFile,
) -> Result<bool, OpError> {
    if node.packs.upload.is_none() {
        return Ok(false);
    }
    let purpose = UnpackOptions {
        stay: Durability::IfRoom,
        is_anonymous,
    };
    if let Some(folder) = unpack(&node, task, purpose).await {
        leave_hint(&node, &folder);
    }
    let store = node.store.upgrade();
    let own = store.filter(|it| it.may_be_in_pack(task) && it.has_all(task));
    let own = own.and_then(|store| store.summary(task));
    let has_it = own.is_some_and(|it| it.meta.public || !is_anonymous);
    if has_it {
        // A coordinator ignores a holder's version while the asker still tries the source.
        let _ = node.commands.send(Command::RegisterHeld(task)).await;
    }
    Ok(has_it)
}

async fn read_hints(topic: &Topic<'_>) -> Hints {
    let found = topic.find(&[NOTE.to_owned()], Reach::Keepers).await.pop();
    let text = found.and_then(|it| it.youngest).map(|it| it.text);
    let hint = |line: &str| {
        let (folder, peer) = line.split_once(' ')?;
        Some((folder.to_owned(), peer.parse().ok()?))
    };
    let lines = text.iter().flat_map(|text| text.lines());
    Hints {
        folders: lines.filter_map(hint).take(MAX_HINTS).collect(),
        ..Hints::default()
    }
}

/// The hosts with packs of a folder around `url`.
fn hinted_hosts(hints: &Hints, url: &Url) -> Vec<PeerId> {
    if hints.folders.is_empty() || hints.misses.load(Ordering::Relaxed) >= MAX_MISSES {
        return Vec::new();
    }
    let path = url.path();
    let around = path.match_indices('/').map(|(at, _)| hash(&path[..=at]));
    let around: Vec<_> = around.collect();
    let fitting = hints.folders.iter().filter(|it| around.contains(&it.0));
    fitting.map(|it| it.1).collect()
}

fn hash(folder: &str) -> String {
    let hash = blake3::derive_key("dfnode 1 folder with packs", folder.as_bytes());
    hex::encode(&hash[..8])
}

/// The topic of the bucket that `url` is in.
pub(super) fn bucket_of(url: &Url) -> Url {
    let mut bucket = url.clone();
    bucket.set_path("/");
    bucket
}

/// Tells the keepers that this host has packs of `folder`.
pub(super) fn leave_hint(node: &Arc<HandlerContext>, folder: &Url) {
    if node.packs.upload.is_none() || node.packs.hinted.has(&folder.to_string()) {
        return;
    }
    node.packs.hinted.insert(folder.to_string(), ());
    let (node, folder) = (Arc::clone(node), folder.clone());
    let leaving = async move {
        let me = node.ask_driver(Command::ClusterView).await.ok()?.me.peer;
        let topic = Topic::of(&node, &bucket_of(&folder)).await;
        let (own, mut folders) = ((hash(folder.path()), me), read_hints(&topic).await.folders);
        // One other host of the same folder stays, in case this one leaves or does not get the packs.
        let mut others = 0;
        folders.retain(|it| {
            others += usize::from(it.0 == own.0 && it.1 != me);
            it.0 != own.0 || it.1 != me && others == 1
        });
        let all = [own].into_iter().chain(folders).take(MAX_HINTS);
        let lines: Vec<_> = all
            .map(|(folder, peer)| format!("{folder} {peer}"))
            .collect();
        let mut hints = Note::new(lines.join("\n"));
        hints.travels = true;
        topic.write(vec![(NOTE.to_owned(), hints)]).await;
        Some(())
    };
    tokio::spawn(leaving.boxed());
}

/// The hints of a bucket, unless they take too long.
async fn hints_of(node: &Arc<HandlerContext>, bucket: Url) -> Option<Arc<Hints>> {
    let name = bucket.to_string();
    let (began, search) = node.packs.hints.get(&name).unwrap_or_else(|| {
        let own = Arc::clone(node);
        // The search goes on without its callers, and so finds out which keepers are silent.
        let search = async move { read_hints(&Topic::of(&own, &bucket).await).await };
        let search = tokio::spawn(search.boxed()).map(|it| Arc::new(it.unwrap_or_default()));
        let shared = (Instant::now(), search.boxed().shared());
        node.packs.hints.insert(name, shared.clone());
        shared
    });
    let deadline = began + HINT_TIMEOUT * node.news.heartbeat.multiplier();
    timeout_at(deadline, search).await.ok()
}

/// Has the store's file of a prepared `request` unpacked, here or on a hinted host, before its download begins.
#[dfnode_base::compiled_once]
pub(crate) async fn bring_out(node: &Arc<HandlerContext>, request: &Fetch) {
    if request.source == SourcePolicy::Only {
        return;
    }
    let wanted @ UnpackFile { task, is_anonymous } = UnpackFile::of(request);
    let purpose = UnpackOptions {
        stay: Durability::of(request),
        is_anonymous,
    };
    unpack(node, task, purpose).await;
    // Another host's pack may have a later version.
    if !node.joined.is_cancelled() {
        return;
    }
    let bucket = bucket_of(&request.url);
    let Some(hints) = hints_of(node, bucket.clone()).await else {
        return;
    };
    let hosts = hinted_hosts(&hints, &request.url);
    let max_age = request.max_age;
    let max_age = max_age.unwrap_or_else(|| node.settings.borrow().max_age());
    let is_cached = || {
        let store = node.store.upgrade()?;
        let stored = store.summary(task).filter(TaskSummary::is_whole)?;
        let was_seen = request.seen.is_some_and(|it| it.0 == stored.meta.version);
        Some(was_seen || store.clock().age_of(stored.about.validated_at_ms) < max_age)
    };
    if hosts.is_empty() || is_cached() == Some(true) {
        return;
    }
    // The search goes on without its caller, for the sake of the next one.
    let asking = tokio::spawn(ask_holders(
        Arc::clone(node),
        bucket,
        Arc::clone(&hints),
        hosts,
        wanted,
    ));
    let limit = UNPACK_TIMEOUT * node.news.heartbeat.multiplier();
    match timeout(limit, asking).await {
        Ok(Ok(Some(()))) => hints.misses.store(0, Ordering::Relaxed),
        Ok(_) => drop(hints.misses.fetch_add(1, Ordering::Relaxed)),
        Err(_) => hints.misses.store(MAX_MISSES, Ordering::Relaxed),
    }
}

/// Has one of the hinted `hosts` unpack a file, or else another member.
#[dfnode_base::compiled_once]
async fn ask_holders(
    node: Arc<HandlerContext>,
    bucket: Url,
    hints: Arc<Hints>,
    hosts: Vec<PeerId>,
    wanted: UnpackFile,
) -> Option<()> {
    let mut members = node.ask_driver(Command::ClusterView).await.ok()?.members;
    members.retain(|it| hosts.contains(&it.peer));
    members.sort_by_key(|it| hosts.iter().position(|host| *host == it.peer));
    let (topic, call) = (Topic::of(&node, &bucket).await, Call::of(&wanted).ok()?);
    for member in &members {
        if topic.ask::<UnpackFile>(member, &call).await == Ok(true) {
            hints.has_hit.store(true, Ordering::Relaxed);
            return Some(());
        }
    }
    let mut search = hints.search.lock().await;
    if let Some(member) = search.found.clone() {
        drop(search);
        return (topic.ask::<UnpackFile>(&member, &call).await == Ok(true)).then_some(());
    }
    if search.count >= MAX_SEARCHES || hints.has_hit.load(Ordering::Relaxed) {
        return None;
    }
    search.count += 1;
    search.found = Some(first_to_unpack(&topic, &call).await?);
    Some(())
}

/// Sends an [`UnpackFile`] to all members that a search may ask. Returns the first that has the file.
async fn first_to_unpack(topic: &Topic<'_>, call: &Call) -> Option<Member> {
    let mut replies = FuturesUnordered::new();
    for member in topic.members() {
        replies.push(async move { (member, topic.ask::<UnpackFile>(member, call).await) }.boxed());
    }
    while let Some((member, reply)) = replies.next().await {
        if reply == Ok(true) {
            return Some(member.clone());
        }
    }
    None
}

/// Has the members unpack a file that neither the source nor a coordinator can give. Returns whether one has it.
#[dfnode_base::compiled_once]
pub(super) async fn ask_members(node: &HandlerContext, request: &Fetch) -> bool {
    let call = Call::of(&UnpackFile::of(request)).ok();
    let Some(call) = call.filter(|_| is_in_store(&request.url) && request.pack().is_none()) else {
        return false;
    };
    // Every holder must have its say, because their packs may have different versions.
    let (topic, mut asks) = (Topic::of(node, &bucket_of(&request.url)).await, Vec::new());
    for member in topic.members() {
        asks.push(topic.ask::<UnpackFile>(member, &call).boxed());
    }
    let replies = join_all(asks).await;
    replies.contains(&Ok(true))
}

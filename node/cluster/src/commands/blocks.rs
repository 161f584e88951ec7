//! Blocks: content that every node removes and refuses.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dfnode_node::get::{Caller, RemoveRequest, TaskName};
use dfnode_node::hooks::block_rule;
use dfnode_record::{Entry, Record};
use dfnode_tracker::{Digest, TaskId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::Written;
use crate::actor::Actor;
use crate::context::{Shared, draft};
use crate::error::{Error, printable};

pub(super) const PREFIX: &str = "block/";
/// The pause before another attempt at files whose callers or pins have yet to let go.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Makes every host remove and refuse something.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AddBlock {
    /// A URL, a folder's URL that ends in `/`, a digest, or `HOST[:PORT]`.
    pub rule: String,
    /// What refused callers are told.
    #[serde(default)]
    pub reason: String,
}

/// Ends a block.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveBlock {
    /// What was blocked.
    pub rule: String,
}

/// Lists the blocks.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListBlocks {}

/// A block.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct BlockView {
    /// What is blocked.
    pub rule: String,
    /// What refused callers are told.
    pub reason: String,
    /// The name of the key that signed it.
    pub by: String,
    /// When, in milliseconds since 1970.
    pub unix_ms: u64,
}

/// An entry's value. An ended block keeps its rule, for the audit log.
#[derive(Serialize, Deserialize)]
struct Block {
    rule: String,
    /// `None` once the block has ended.
    reason: Option<String>,
}

fn key_of(rule: &str) -> String {
    format!("{PREFIX}{}", &blake3::hash(rule.as_bytes()).to_hex()[..32])
}

fn blocks(record: &Record) -> impl Iterator<Item = (&Arc<Entry>, String, String)> {
    record.starting_with(PREFIX).filter_map(|entry| {
        let Block { rule, reason } = entry.value()?;
        // An entry under another key could not be ended.
        let is_regular = entry.body.key == key_of(&rule) && !rule.contains(char::is_control);
        is_regular.then_some((entry, rule, printable(&reason?)))
    })
}

/// The reason of each rule.
pub(crate) fn in_effect(record: &Record) -> BTreeMap<String, String> {
    blocks(record)
        .map(|(_, rule, reason)| (rule, reason))
        .collect()
}

pub(crate) async fn add(
    shared: Arc<Shared>,
    actor: Actor,
    request: AddBlock,
) -> Result<Written, Error> {
    let rule = block_rule(&request.rule).map_err(Error::Invalid)?;
    write(&shared, &actor, rule, Some(printable(&request.reason))).await
}

pub(crate) async fn remove(
    shared: Arc<Shared>,
    actor: Actor,
    request: RemoveBlock,
) -> Result<Written, Error> {
    let rule = block_rule(&request.rule).map_err(Error::Invalid)?;
    if !in_effect(&shared.record()).contains_key(&rule) {
        return Err(Error::NotFound(format!(
            "{rule} is not blocked; `dfnode block` lists what is"
        )));
    }
    write(&shared, &actor, rule, None).await
}

async fn write(
    shared: &Arc<Shared>,
    actor: &Actor,
    rule: String,
    reason: Option<String>,
) -> Result<Written, Error> {
    let draft = draft(key_of(&rule), Some(&Block { rule, reason }))?;
    let entries = actor.write(shared, vec![draft]).await?;
    // This host obeys before the command returns.
    update_policy(shared);
    Ok(Written::of(shared, &entries))
}

pub(crate) async fn list(
    shared: Arc<Shared>,
    _: Actor,
    _: ListBlocks,
) -> Result<Vec<BlockView>, Error> {
    let record = shared.record();
    let view = |(entry, rule, reason): (&Arc<Entry>, _, _)| BlockView {
        rule,
        reason,
        by: crate::record::audit::name_of(&record, &entry.author),
        unix_ms: entry.body.number,
    };
    let mut views: Vec<_> = blocks(&record).map(view).collect();
    views.sort_by_key(|view| view.unix_ms);
    Ok(views)
}

pub(super) fn describe(entry: &Entry) -> Option<String> {
    let Block { rule, reason } = entry.value()?;
    let verb = if reason.is_some() {
        "blocked"
    } else {
        "unblocked"
    };
    // A file's or an image's short name has the form of a host's.
    let is_host = !rule.contains('/') && rule.parse::<Digest>().is_err();
    let kind = if is_host { "the host " } else { "" };
    Some(format!("{verb} {kind}{rule}"))
}

fn update_policy(shared: &Shared) -> BTreeMap<String, String> {
    // The lock keeps an older state from overtaking a newer one.
    let record = shared.record();
    let blocks = in_effect(&record);
    if shared.node.hooks().policy().set_blocks(blocks.clone()) {
        shared.jobs.blocks_changed.notify_one();
    }
    blocks
}

/// Keeps the node's policy current, and removes what it blocks.
pub(crate) async fn enforce(shared: Arc<Shared>) {
    let (mut changes, mut swept) = (shared.changes.subscribe(), BTreeMap::new());
    loop {
        let blocks = update_policy(&shared);
        if blocks.keys().any(|rule| !swept.contains_key(rule)) {
            shared.node.hooks().end_blocked_downloads().await;
            if !remove_blocked(&shared).await {
                sleep(RETRY_PAUSE).await;
                continue;
            }
        }
        swept = blocks;
        // This cannot fail, because `shared` has the sender.
        let _ = changes.changed().await;
    }
}

/// Returns whether nothing is left to remove. Callers and pins let go of a blocked file by themselves.
async fn remove_blocked(shared: &Arc<Shared>) -> bool {
    let node = shared.node.clone();
    let find = move || -> Vec<TaskId> {
        let (policy, store) = (node.hooks().policy(), node.hooks().store());
        let mut all = store.map(|store| store.list()).unwrap_or_default();
        all.retain(|task| {
            let url = task.about.url.as_ref().and_then(|url| url.parse().ok());
            let mut digests = task.about.digest.iter().chain(&task.meta.digest);
            url.is_some_and(|url| policy.check_url(&url).is_err())
                || digests.any(|it| policy.check_digest(it).is_err())
        });
        all.into_iter().map(|task| task.task).collect()
    };
    let tasks = spawn_blocking(find).await.unwrap_or_default();
    let mut is_done = true;
    for task in tasks {
        let request = RemoveRequest {
            what: TaskName::Id(task),
            cluster: false,
        };
        let outcome = shared.node.remove(Caller { uid: 0 }, request).await;
        is_done &= outcome != Err(dfnode_node::get::RemoveError::InUse);
    }
    is_done
}

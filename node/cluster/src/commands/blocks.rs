//! Blocks: content that every node removes and refuses.

use std::sync::Arc;

use dfnode_api::policy::block_rule;
use dfnode_record::Entry;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::actor::Actor;
use crate::entries::block::{Block, blocks, in_effect, key_of};
use crate::entries::draft;
use crate::error::{Error, printable};
use crate::record::blocks::update_policy;
use crate::record::{RecordStore, Written};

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

pub(crate) async fn add(
    record: Arc<RecordStore>,
    actor: Actor,
    request: AddBlock,
) -> Result<Written, Error> {
    let rule = block_rule(&request.rule).map_err(Error::Invalid)?;
    write(&record, &actor, rule, Some(printable(&request.reason))).await
}

pub(crate) async fn remove(
    record: Arc<RecordStore>,
    actor: Actor,
    request: RemoveBlock,
) -> Result<Written, Error> {
    let rule = block_rule(&request.rule).map_err(Error::Invalid)?;
    if !in_effect(&record.lock()).contains_key(&rule) {
        return Err(Error::NotFound(format!(
            "{rule} is not blocked; `dfnode block` lists what is"
        )));
    }
    write(&record, &actor, rule, None).await
}

async fn write(
    record: &RecordStore,
    actor: &Actor,
    rule: String,
    reason: Option<String>,
) -> Result<Written, Error> {
    let draft = draft(key_of(&rule), Some(&Block { rule, reason }))?;
    let entries = actor.write(record, vec![draft]).await?;
    // This host obeys before the command returns.
    update_policy(record);
    Ok(Written::of(record, &entries))
}

pub(crate) async fn list(
    record: Arc<RecordStore>,
    _: Actor,
    _: ListBlocks,
) -> Result<Vec<BlockView>, Error> {
    let record = record.lock();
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

//! Adds and ends one owner's [entries](crate::entries::block) of blocks.

use std::sync::Arc;

use dfnode_record::{Entry, Record};

use crate::command_author::Actor;
use crate::commands::blocks::{self, AddBlock};
use crate::entries::block::{self, Block, key_of, owners_key, reason_of};
use crate::entries::{apply_marker, describe, draft};
use crate::error::{Error, printable};
use crate::record::RecordStore;

/// The common entry of a rule, if somebody else blocks it.
fn foreign<'a>(record: &'a Record, owner: &str, rule: &str) -> Option<&'a Arc<Entry>> {
    let common = record.newest(&key_of(rule))?;
    (reason_of(common).is_some() && apply_marker::of(&common.body) != Some(owner)).then_some(common)
}

/// Whether the owner blocks the rule with this reason, also on the hosts of older releases.
pub(super) fn is_made(record: &Record, owner: &str, rule: &str, reason: &str) -> bool {
    let key = match foreign(record, owner, rule) {
        Some(_) => owners_key(rule, owner),
        None => key_of(rule),
    };
    record.get(&key).and_then(reason_of) == Some(printable(reason))
}

/// Writes the owner's entry, and the common one unless that is somebody else's. Returns the lines for the user.
pub(super) async fn add(
    record: &Arc<RecordStore>,
    actor: Actor,
    owner: &str,
    request: AddBlock,
) -> Result<Vec<String>, Error> {
    let rule = blocks::new_scope(&request.rule)?.rule;
    let reason = Some(printable(&request.reason));
    let mut lines = Vec::new();
    if foreign(&record.lock(), owner, &rule).is_none() {
        let done = blocks::make(Arc::clone(record), actor.clone(), request).await?;
        lines = [vec![done.written.what], done.notes].concat();
    }
    let common: Option<Block> = record.lock().get(&key_of(&rule)).and_then(|it| it.value());
    let also = common.map_or_default(|it| it.also);
    let own = draft(
        owners_key(&rule, owner),
        Some(&Block { rule, reason, also }),
    )?;
    let written = actor.write(record, vec![own]).await?;
    if lines.is_empty() {
        lines.extend(written.iter().map(|entry| describe(entry)));
    }
    Ok(lines)
}

/// Ends the owner's entry. If the common one is the owner's too, it passes to the next owner or ends.
pub(super) async fn end(
    record: &RecordStore,
    actor: Actor,
    owner: &str,
    rule: String,
) -> Result<Vec<String>, Error> {
    let mut next = None;
    for (entry, listed) in block::entries(&record.lock()).filter(|it| it.1.rule == rule) {
        if let Some(other) = block::owner_of(entry).filter(|it| *it != owner) {
            next = Some((actor.clone().for_owner(other), listed));
        }
    }
    let has_common = record.lock().get(&key_of(&rule)).is_some_and(|common| {
        reason_of(common).is_some() && apply_marker::of(&common.body) == Some(owner)
    });
    let ended = Block::ended(rule);
    let mut line = format!("removed {} from the blocks of {owner}", ended.rule);
    if has_common && let Some((next, listed)) = &next {
        blocks::write(record, next, listed).await?;
    } else if has_common {
        line = describe(&blocks::write(record, &actor, &ended).await?.0);
    }
    let own = draft(owners_key(&ended.rule, owner), Some(&ended))?;
    actor.write(record, vec![own]).await?;
    if block::blocks(&record.lock()).any(|it| it.1.rule == ended.rule) {
        line.push_str("; somebody else still blocks it");
    }
    Ok(vec![line])
}

//! The entries that block content.
//!
//! Each rule has a *common* entry, which is all that releases up to b56eb0df obey. Each owner of a file for `dfnode apply`
//! that lists the rule has an entry of its own too, and the block ends with the last entry.
//!
//! `apply` writes the common entry too, and passes it to the next owner when its own file drops the rule. Releases up
//! to 0.3.0 also end only that entry, so its end overrules the entry of the owner who wrote it, or those of all owners
//! if a person did.

use std::collections::BTreeSet;
use std::sync::Arc;

use dfnode_api::policy::{Blocked, Policy, Rules};
use dfnode_content::Target;
use dfnode_record::{Entry, Record};
use dfnode_source::is_web;
use dfnode_tracker::Digest;
use serde::{Deserialize, Serialize};
use url::Url;

use super::apply_marker;
use crate::error::printable;

pub(crate) const PREFIX: &str = "block/";
const HASH_DIGITS: usize = 32;
/// The limit on the further rules of a block.
/// A block with more names covers only those that `dfnode block` prints.
pub(crate) const MAX_ALSO: usize = 64;
/// Entries that are further apart than this count as those of two commands.
const ONE_COMMAND_MS: u64 = 60_000;

/// An entry's value. An ended block keeps its rule, for the audit log.
#[derive(Serialize, Deserialize)]
pub(crate) struct Block {
    pub(crate) rule: String,
    /// `None` once the block has ended.
    pub(crate) reason: Option<String>,
    /// Further rules for the same content: the digests of a tag, the commit of a revision, or a store's web URLs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) also: Vec<String>,
}

impl Block {
    pub(crate) const fn ended(rule: String) -> Self {
        Self {
            rule,
            reason: None,
            also: Vec::new(),
        }
    }
}

/// The key of the common entry.
pub(crate) fn key_of(rule: &str) -> String {
    format!(
        "{PREFIX}{}",
        &blake3::hash(rule.as_bytes()).to_hex()[..HASH_DIGITS]
    )
}

/// The key of an owner's entry, which sorts after the common one.
pub(crate) fn owners_key(rule: &str, owner: &str) -> String {
    format!("{}/{owner}", key_of(rule))
}

/// Whose own entry this is, unless it is the common one.
pub(crate) fn owner_of(entry: &Entry) -> Option<&str> {
    Some(entry.body.key.strip_prefix(PREFIX)?.split_once('/')?.1)
}

/// The entries that have not ended.
pub(crate) fn entries(record: &Record) -> impl Iterator<Item = (&Arc<Entry>, Block)> {
    record.starting_with(PREFIX).filter_map(|entry| {
        let mut block: Block = entry.value()?;
        block.reason = Some(printable(&block.reason?));
        let is_regular = entry.body.key.starts_with(&key_of(&block.rule))
            && !block.rule.contains(char::is_control);
        is_regular.then_some((entry, block))
    })
}

/// The blocks in effect, each with its first entry.
pub(crate) fn blocks(record: &Record) -> impl Iterator<Item = (&Arc<Entry>, Block)> {
    let mut rules = BTreeSet::new();
    entries(record)
        .filter(|(entry, block)| !is_overruled(record, entry, &block.rule))
        .filter(move |(_, block)| rules.insert(block.rule.clone()))
}

/// Whether a person or the entry's owner has ended the common entry, which is all that older releases do to unblock.
fn is_overruled(record: &Record, entry: &Entry, rule: &str) -> bool {
    record.get(&key_of(rule)).is_some_and(|common| {
        let by = apply_marker::of(&common.body);
        reason_of(common).is_none() && (by.is_none() || by == owner_of(entry))
    })
}

/// The reason in an entry, unless that ends a block.
pub(crate) fn reason_of(entry: &Arc<Entry>) -> Option<String> {
    entry.value::<Block>()?.reason
}

/// Whether an owner's entry only repeats what the same command has written into the common one.
pub(crate) fn repeats_common(record: &Record, entry: &Entry) -> bool {
    let common = entry.body.key.get(..PREFIX.len() + HASH_DIGITS);
    common
        .and_then(|key| record.get(key))
        .is_some_and(|common| {
            common.body.key != entry.body.key
                && common.author == entry.author
                && common.body.via == entry.body.via
                && common.body.value == entry.body.value
        })
}

/// The rules of the blocks in effect.
pub(crate) fn in_effect(record: &Record) -> Rules {
    let mut rules = Rules::default();
    for (_, block) in blocks(record) {
        rules.add(&block.rule, &block.also, &block.reason.unwrap_or_default());
    }
    rules
}

/// Checks the key of a target that came from the endpoint `source`, which may be empty.
pub(crate) fn check_name(policy: &Policy, name: &str, source: &str) -> Result<(), Blocked> {
    let url = name.parse().ok().and_then(|target: Target| {
        if let Target::Image(image) = &target {
            return image.url();
        }
        let mut url = at_source(target.url()?.clone(), source);
        // A key leaves out the default revision.
        if let Some(place) = target.place() {
            url.query_pairs_mut()
                .append_pair("revision", &place.revision);
        }
        Some(url)
    });
    url.map_or(Ok(()), |url| policy.check_url(&url))
}

/// The URL of a store or hub with the endpoint `source`, unless that is empty.
pub(crate) fn at_source(mut url: Url, source: &str) -> Url {
    if !source.is_empty() && !is_web(&url) && !url.scheme().ends_with("hdfs") {
        url.query_pairs_mut()
            .clear()
            .append_pair("endpoint", source);
    }
    url
}

/// Whether `later` only adds further rules to `first`, as one command does once the hosts have named an image's digests.
pub(crate) fn completes(first: &Entry, later: &Entry) -> bool {
    let (Some(old), Some(new)) = (first.value::<Block>(), later.value::<Block>()) else {
        return false;
    };
    first.author == later.author
        && first.body.key == later.body.key
        && first.body.via == later.body.via
        && first.body.number.abs_diff(later.body.number) < ONE_COMMAND_MS
        && old.rule == new.rule
        && old.reason == new.reason
        && new.also.len() > old.also.len()
        && new.also.starts_with(&old.also)
}

pub(super) fn describe(entry: &Entry) -> Option<String> {
    let Block { rule, reason, .. } = entry.value()?;
    if let Some(owner) = owner_of(entry) {
        return Some(match reason {
            Some(_) => format!("added {rule} to the blocks of {owner}"),
            None => format!("removed {rule} from the blocks of {owner}"),
        });
    }
    let verb = if reason.is_some() {
        "blocked"
    } else {
        "unblocked"
    };
    if rule.contains("://")
        && let Ok(Target::Image(image)) = rule.parse()
    {
        return Some(format!("{verb} the image {image}"));
    }
    let rule = dfnode_source::shared_image_names::shown(&rule);
    // A file's or an image's short name has the form of a host's.
    let is_host = !rule.contains('/') && rule.parse::<Digest>().is_err();
    let kind = if is_host { "the host " } else { "" };
    Some(format!("{verb} {kind}{rule}"))
}

#[cfg(test)]
mod tests {
    use dfnode_record::{SecretKey, UnsignedEntry};

    use super::*;

    #[test]
    fn an_older_release_ends_only_what_it_may() {
        let sign = |key, by, reason: Option<&str>| {
            let value = serde_json::json!({"rule": "h", "reason": reason});
            let draft = UnsignedEntry {
                key,
                value: Some(value.to_string()),
                via: apply_marker::mark(by, "user 0"),
                ..UnsignedEntry::default()
            };
            draft.sign(&SecretKey::from_bytes([1; 32]))
        };
        for (ended_by, left) in [(None, 0), (Some("web"), 0), (Some("other"), 1)] {
            let mut record = Record::new([].into());
            let own = sign(owners_key("h", "web"), Some("web"), Some(""));
            record.apply(0, vec![own, sign(key_of("h"), ended_by, None)]);
            assert_eq!(blocks(&record).count(), left, "{ended_by:?}");
        }
    }
}

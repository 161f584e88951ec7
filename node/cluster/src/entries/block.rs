//! The entries that block content.

use std::sync::Arc;

use dfnode_api::policy::{Blocked, Policy, Rules};
use dfnode_content::Target;
use dfnode_record::{Entry, Record};
use dfnode_source::is_web;
use dfnode_tracker::Digest;
use serde::{Deserialize, Serialize};
use url::Url;

use crate::error::printable;

pub(crate) const PREFIX: &str = "block/";
/// The limit on the further rules of a block.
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

pub(crate) fn key_of(rule: &str) -> String {
    format!("{PREFIX}{}", &blake3::hash(rule.as_bytes()).to_hex()[..32])
}

/// The blocks in effect.
pub(crate) fn blocks(record: &Record) -> impl Iterator<Item = (&Arc<Entry>, Block)> {
    record.starting_with(PREFIX).filter_map(|entry| {
        let mut block: Block = entry.value()?;
        block.reason = Some(printable(&block.reason?));
        // An entry under another key could not be ended.
        let is_regular =
            entry.body.key == key_of(&block.rule) && !block.rule.contains(char::is_control);
        is_regular.then_some((entry, block))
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
    // A file's or an image's short name has the form of a host's.
    let is_host = !rule.contains('/') && rule.parse::<Digest>().is_err();
    let kind = if is_host { "the host " } else { "" };
    Some(format!("{verb} {kind}{rule}"))
}

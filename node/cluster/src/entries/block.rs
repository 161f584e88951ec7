//! The entries that block content.

use std::collections::BTreeMap;
use std::sync::Arc;

use dfnode_record::{Entry, Record};
use dfnode_tracker::Digest;
use serde::{Deserialize, Serialize};

use crate::error::printable;

pub(super) const PREFIX: &str = "block/";

/// An entry's value. An ended block keeps its rule, for the audit log.
#[derive(Serialize, Deserialize)]
pub(crate) struct Block {
    pub(crate) rule: String,
    /// `None` once the block has ended.
    pub(crate) reason: Option<String>,
}

pub(crate) fn key_of(rule: &str) -> String {
    format!("{PREFIX}{}", &blake3::hash(rule.as_bytes()).to_hex()[..32])
}

pub(crate) fn blocks(record: &Record) -> impl Iterator<Item = (&Arc<Entry>, String, String)> {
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

//! The entries that say that the file of `dfnode apply` lists a block or setting which another owner has made.

use dfnode_record::{Entry, Record};
use serde::{Deserialize, Serialize};

pub(crate) const PREFIX: &str = "listed/";

/// An entry's value. Its owner is that of the file.
#[derive(Serialize, Deserialize)]
pub(crate) struct Listing {
    /// The key of the block or setting.
    pub(crate) key: String,
    /// The block or setting, in words.
    pub(crate) what: String,
}

pub(crate) fn key_of(listed: &str, owner: &str) -> String {
    let hash = blake3::hash(format!("{owner} {listed}").as_bytes());
    format!("{PREFIX}{}", &hash.to_hex()[..32])
}

pub(crate) fn all(record: &Record) -> impl Iterator<Item = (&Entry, Listing)> {
    let entries = record.starting_with(PREFIX);
    entries.filter_map(|entry| Some((&**entry, entry.value()?)))
}

pub(super) fn describe(entry: &Entry) -> String {
    entry.value::<Listing>().map_or_else(
        || "ended a file's claim to another owner's block or setting".to_owned(),
        |it| format!("noted that a further file lists {}", it.what),
    )
}

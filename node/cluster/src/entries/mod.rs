//! What each kind of entry in the record holds and means. Nothing here has state or does I/O.

pub(crate) mod apply_marker;
pub(crate) mod block;
pub(crate) mod end_evidence;
mod files;
pub(crate) mod grant;
pub(crate) mod job;
pub(crate) mod list;
pub(crate) mod removal;
pub(crate) mod setting;
pub(crate) mod share;
mod spec;

use std::sync::Arc;
use std::time::Duration;

use dfnode_base::ambient::unix_millis;
use dfnode_record::{Entry, GRANT_PREFIX, Grant, SHARE_PREFIX, UnsignedEntry};
use serde::Serialize;

use crate::error::Error;

/// An entry whose number is further than this in the future is not adopted, because it would outrank all later writes.
const MAX_LEAD: Duration = Duration::from_hours(24);

/// The draft that gives a key this value, or deletes it.
pub(crate) fn draft(key: String, value: Option<&impl Serialize>) -> Result<UnsignedEntry, Error> {
    let value = value.map(serde_json::to_string).transpose()?;
    Ok(UnsignedEntry {
        key,
        value,
        ..UnsignedEntry::default()
    })
}

/// Says what an entry does, for the audit log.
pub(crate) fn describe(entry: &Entry) -> String {
    let key = &entry.body.key;
    let (kind, _) = key.split_at(key.find('/').map_or(0, |at| at + 1));
    let text = match kind {
        GRANT_PREFIX => grant::describe(entry),
        block::PREFIX => block::describe(entry),
        setting::PREFIX => setting::describe(entry),
        removal::PREFIX => removal::describe(entry),
        job::PREFIX => job::describe(entry),
        SHARE_PREFIX => Some(share::describe(entry)),
        _ => None,
    };
    crate::error::printable(&text.unwrap_or_else(|| format!("wrote {key}")))
}

/// Whether an entry frees room on the disks, so that it must take effect although it cannot be saved.
pub(crate) fn makes_room(entry: &Entry) -> bool {
    let is = |kind| entry.body.key.starts_with(kind);
    is(removal::PREFIX) || entry.body.value.is_none() && (is(job::PREFIX) || is(SHARE_PREFIX))
}

/// Whether an entry is a pin, block, setting or role that has not ended.
pub(crate) fn is_standing(entry: &Entry) -> bool {
    let is = |kind| entry.body.key.starts_with(kind);
    let is_valid = |grant: Grant| grant.role_at(unix_millis()).is_some();
    is(job::PREFIX) && entry.value().is_some_and(|it: job::Spec| it.is_pin)
        || is(block::PREFIX)
            && entry
                .value()
                .is_some_and(|it: block::Block| it.reason.is_some())
        || is(setting::PREFIX) && entry.body.value.is_some()
        || is(GRANT_PREFIX) && entry.value().is_some_and(is_valid)
}

/// Whether an entry should be signed again. A job's child entries need not be, because they follow the job's entry. A
/// removal must not be, because it would run again.
pub(crate) fn is_worth_adopting(entry: &Entry) -> bool {
    let latest = u128::from(unix_millis()) + MAX_LEAD.as_millis();
    entry.body.parent().is_none()
        && !entry.body.key.starts_with(removal::PREFIX)
        && u128::from(entry.body.number) < latest
}

/// Drafts with the same values as `entries`. Each number grows by only one, so that a later write on the other side of
/// a partition still wins.
pub(crate) fn resigned<'a>(entries: impl Iterator<Item = &'a Arc<Entry>>) -> Vec<UnsignedEntry> {
    let again = |entry: &Arc<Entry>| UnsignedEntry {
        number: entry.body.number + 1,
        ..entry.body.clone()
    };
    entries
        .filter(|entry| is_worth_adopting(entry))
        .map(again)
        .collect()
}

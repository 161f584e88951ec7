//! Finds the signed evidence that a pin or share has ended. It reads no clock.

use std::collections::BTreeSet;
use std::sync::Arc;

use dfnode_record::{Entry, Record, SHARE_PREFIX, UnsignedEntry};

use super::share::{KEPT_VERSIONS, Share, among, in_effect};

/// Whether the job `id`, whose entry had this key and number, has ended. A missing entry is no evidence.
pub(crate) fn has_ended(record: &Record, key: &str, number: u64, id: u32) -> bool {
    let Some(entry) = record.newest(key).filter(|it| it.body.number >= number) else {
        return false;
    };
    let share = entry
        .value::<Share>()
        .filter(|_| key.starts_with(SHARE_PREFIX));
    entry.body.value.is_none() || share.is_some_and(|it| it.id != id || is_dropped(record, &it))
}

/// The missing ends of the dropped versions that `takes` accepts. Without its end, a version would return when a later
/// one is ended, although its files are gone.
pub(crate) fn of_dropped(
    record: &Record,
    unix_ms: u64,
    takes: impl Fn(&Entry, &Share) -> bool,
) -> Vec<UnsignedEntry> {
    let kept: BTreeSet<_> = in_effect(record, unix_ms)
        .iter()
        .map(|(_, it)| it.id)
        .collect();
    let mut ends = Vec::new();
    for (entry, share) in among(record.starting_with(SHARE_PREFIX)) {
        let is_hidden = unix_ms < share.expires && !kept.contains(&share.id);
        if is_hidden && takes(entry, &share) && is_dropped(record, &share) {
            ends.push(share.end(entry));
        }
    }
    ends
}

/// Whether the share's name has so many later versions that this one is dropped. A signed end may be missing, because a
/// host cannot sign the end of another host's share.
fn is_dropped(record: &Record, share: &Share) -> bool {
    let Some(name) = share.name.as_ref().map(|name| format!("\"{name}\"")) else {
        return false;
    };
    // This spares parsing all shares for each hold.
    let mentions = |entry: &&Arc<Entry>| {
        entry
            .body
            .value
            .as_ref()
            .is_some_and(|it| it.contains(&name))
    };
    let all = among(record.starting_with(SHARE_PREFIX).filter(mentions));
    let versions = all
        .iter()
        .map(|(_, it)| it)
        .filter(|it| it.name == share.name);
    let owner = versions.clone().map(|it| &it.owner).min();
    let later = versions.filter(|it| {
        it.owner.is(&share.owner) && it.created > share.created && it.expires >= share.expires
    });
    owner.is_some_and(|it| it.is(&share.owner)) && later.count() >= KEPT_VERSIONS
}

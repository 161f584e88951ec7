//! Chooses the key of a new share, and the shares that it ends. It does no I/O and reads no clock.
//!
//! A share's key begins with a random name for the daemon's run, so a host that was restored from a backup cannot
//! overwrite a share that it has forgotten. A new version comes with the ends of those that it displaces. Once a run
//! has written 64 ends, new shares take the keys of the oldest, so frequent versions do not fill the record. An end has
//! its share's number plus one, and so cannot hit a later share.

use std::collections::BTreeSet;
use std::sync::Arc;

use dfnode_record::{Entry, Record, UnsignedEntry};

use crate::entries::share::{KEPT_VERSIONS, Share};

/// How many ends one run of a daemon leaves in the record before new shares take their keys.
const MAX_ENDS: usize = 64;
/// The numbers after an end stay free for other ends of the same share, which operators may have signed elsewhere.
const NUMBER_GAP: u64 = 16;
/// The limit on the expired names that a host reserves for one user.
/// Beyond it, the oldest is released.
const MAX_RESERVED: usize = 2048;

/// The key, the number and the `until` of a new share's entry.
///
/// `run` is the prefix of the keys of this run of the daemon. Only such keys are reused, because only for them does the
/// daemon know every share, whatever has happened to its disk. When the new entry replaces an end, `until` does not
/// shrink, so the ended share never returns.
pub(super) fn slot(record: &Record, run: &str, share: &Share, unix_ms: u64) -> UnsignedEntry {
    let own = record.starting_with(run).map(|entry| &entry.body);
    let ends: Vec<_> = own.filter(|it| it.value.is_none()).collect();
    let oldest = ends.iter().min_by_key(|it| it.number);
    let taken = oldest.filter(|_| ends.len() >= MAX_ENDS);
    UnsignedEntry {
        key: taken.map_or_else(|| format!("{run}{}", share.id), |it| it.key.clone()),
        number: taken.map_or(0, |it| it.number + NUMBER_GAP).max(unix_ms),
        until: taken.and_then(|it| it.until).max(Some(share.until())),
        ..UnsignedEntry::default()
    }
}

/// Those of `all` shares, the newest first, that end with a `new` one on the host whose keys begin with `here`.
///
/// These are the same content, the versions that are `given_up` or that the name drops, and the user's shares that had
/// expired at the time `passed` and reserve no name.
pub(super) fn displaced<'a>(
    mut all: Vec<(&'a Arc<Entry>, Share)>,
    here: &str,
    new: &Share,
    given_up: &[u32],
    passed: u64,
) -> Vec<(&'a Arc<Entry>, Share)> {
    let (mut versions, mut reserved) = (1, BTreeSet::new());
    all.retain(|(entry, old)| {
        let (is_here, has_expired) = (entry.body.key.starts_with(here), old.expires <= passed);
        if new.follows(old) && new.owner.is(&old.owner) {
            // An operator's version ends with that key, so it cannot stand in for the owner's.
            let is_renewed =
                new.repeats(old) && new.moved_by.is_none_or(|key| old.moved_by == Some(key));
            let is_spare = is_here && (is_renewed || has_expired) || given_up.contains(&old.id);
            versions += usize::from(!is_spare);
            return is_spare || is_here && versions > KEPT_VERSIONS;
        }
        let keeps_name =
            |name| passed < old.until() && reserved.len() < MAX_RESERVED && reserved.insert(name);
        is_here && old.uid == new.uid && has_expired && !old.name.clone().is_some_and(keeps_name)
    });
    all
}

#[cfg(test)]
mod tests {
    use dfnode_record::{SecretKey, Signer as _};

    use super::*;
    use crate::entries::end_evidence::has_ended;
    use crate::entries::job::Job;
    use crate::entries::share::{among, in_effect};

    const HOST: SecretKey = SecretKey::from_bytes([1; 32]);

    /// Shares the version `id` of a name at the time `id`, and returns an end of it.
    fn publish(record: &mut Record, run: &str, name: &str, id: u32) -> Arc<Entry> {
        let share = Share {
            name: name.parse().ok(),
            address: format!("dfnode://blake3/{id:064}").parse().unwrap(),
            ..*Job::example(id, true, 1, 1).shared().spec.share.unwrap()
        };
        let value = serde_json::to_string(&share).ok();
        let own = UnsignedEntry {
            value,
            ..slot(record, run, &share, id.into())
        }
        .sign(&HOST);
        let ended = displaced(among(record.stored()), "share/", &share, &[], 0);
        let ends = ended.iter().map(|(entry, it)| it.end(entry).sign(&HOST));
        let entries = ends.chain([Arc::clone(&own)]).collect();
        assert_eq!(record.apply(0, entries).refused, []);
        share.end(&own).sign(&HOST)
    }

    #[test]
    fn an_operators_renewal_leaves_the_owners_version() {
        let mut record = Record::new([].into());
        publish(&mut record, "share/a", "a/b", 1);
        let (_, old) = among(record.stored()).remove(0);
        for (moved_by, ended) in [(None, 1), (Some(HOST.public()), 0)] {
            let new = Share {
                moved_by,
                id: 2,
                created: old.created + 1,
                ..old.clone()
            };
            assert_eq!(
                displaced(among(record.stored()), "share/", &new, &[], 0).len(),
                ended
            );
        }
    }

    #[test]
    fn no_backup_or_late_end_harms_later_shares() {
        let (mut record, mut late) = (Record::new([].into()), Vec::new());
        late.extend((1..=70).map(|id| publish(&mut record, "share/a", "a/b", id)));
        let mut restored = record.clone();
        for id in 71..=140 {
            publish(&mut record, "share/a", "a/b", id);
        }
        assert_eq!(record.stored().count(), MAX_ENDS + KEPT_VERSIONS);
        publish(&mut restored, "share/b", "a/other", 1000);
        publish(&mut restored, "share/b", "a/b", 1001);
        late.extend(restored.stored().cloned());
        record.apply(0, late);
        let ids = in_effect(&record, 0).into_iter().map(|(_, it)| it.id);
        assert_eq!(ids.collect::<Vec<_>>(), [1001, 1000, 140, 139]);
        for (entry, Share { id, .. }) in among(record.stored().chain(restored.stored())) {
            assert_eq!(
                has_ended(&record, &entry.body.key, entry.body.number, id),
                id < 139
            );
        }
        assert!(!has_ended(&record, "share/unknown", 1, 1));
    }
}

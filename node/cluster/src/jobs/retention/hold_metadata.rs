//! What a hold remembers of its job, so that it can be judged without the record.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dfnode_base::ambient::unix_millis;
use dfnode_node::internal_api::{Hold, HoldKind};
use dfnode_record::{Entry, Record};
use dfnode_tracker::TaskId;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::release_rule::{EntryStatus, LocalHold};
use crate::entries::end_evidence::has_ended;
use crate::entries::job::{Job, key_of};
use crate::entries::share::Share;
use crate::jobs::Jobs;

const PREFIX: &str = "job-";
/// The limit on the values of the asking host's entries in a receipt.
const MAX_CHILD_BYTES: usize = 64 * 1024;
/// A share's remaining time is saved again when an eighth of it has passed, within these bounds.
const MIN_SAVE_PERIOD: Duration = Duration::from_secs(10);
const MAX_SAVE_PERIOD: Duration = Duration::from_hours(1);

/// The payload of a job's hold, as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct HoldMetadata {
    /// The name of the record's file, which tells clusters apart.
    record: String,
    entry: Arc<Entry>,
    children: Vec<Arc<Entry>>,
    bytes: u64,
    /// For how many more seconds the daemon must run until a share's lifetime has surely passed.
    seconds_left: Option<u64>,
}

pub(super) fn hold_id(job: u32) -> String {
    format!("{PREFIX}{job}")
}

/// The jobs' holds in the store.
pub(super) fn stored(jobs: &Jobs) -> impl Iterator<Item = (u32, HoldMetadata, LocalHold)> + use<> {
    jobs.cx
        .node
        .hooks()
        .holds()
        .into_iter()
        .filter_map(|hold| read(&hold))
}

fn read(hold: &Hold) -> Option<(u32, HoldMetadata, LocalHold)> {
    let id = hold.id.strip_prefix(PREFIX)?.parse().ok()?;
    let receipt: HoldMetadata = serde_json::from_slice(&hold.payload).ok()?;
    let left = receipt.seconds_left.map(Duration::from_secs);
    let kept = LocalHold {
        tasks: Arc::clone(&hold.tasks),
        bytes: receipt.bytes,
        share: receipt
            .entry
            .value::<Share>()
            .filter(|_| hold.kind == HoldKind::Share),
        due: left.and_then(|left| Instant::now().checked_add(left)),
    };
    Some((id, receipt, kept))
}

/// Gives the record those entries of the holds that its file has lost.
pub(in crate::jobs) fn restore_entries(jobs: &Jobs) {
    let (name, record) = (jobs.record.name.as_str(), jobs.record.lock());
    let own = stored(jobs)
        .filter(|(id, it, _)| it.record == name && it.standing(*id, &record) == EntryStatus::Open);
    let entries = own.flat_map(|(_, it, _)| [it.entry].into_iter().chain(it.children));
    let known: BTreeSet<_> = record.stored().map(|it| &it.body.key).collect();
    let lost: Vec<_> = entries.filter(|it| !known.contains(&it.body.key)).collect();
    drop(known);
    drop(record);
    jobs.record.apply(lost, "this host's holds");
}

/// Whether this host holds a task only for shares that have expired by its clock.
pub(in crate::jobs) fn has_expired(jobs: &Jobs, task: TaskId) -> bool {
    let mut holds = jobs.cx.node.hooks().holds();
    holds.retain(|it| it.tasks.binary_search(&task).is_ok());
    let expiry = |hold| Some(read(hold)?.2.share?.expires);
    !holds.is_empty()
        && holds
            .iter()
            .all(|it| expiry(it).is_some_and(|at| at <= unix_millis()))
}

impl HoldMetadata {
    pub(super) fn of(jobs: &Jobs, job: &Job) -> Self {
        let mut bytes = 0;
        let fitting = job.entries[1..].iter().take_while(|entry| {
            bytes += entry.body.value.as_ref().map_or(0, String::len);
            bytes <= MAX_CHILD_BYTES
        });
        Self {
            record: jobs.record.name.clone(),
            entry: Arc::clone(&job.entries[0]),
            children: fitting.cloned().collect(),
            bytes: job.bytes,
            seconds_left: None,
        }
    }

    /// Whether only an operator can end it soon if its job is missing: it is a pin, or a share of another cluster.
    pub(super) fn needs_operator(&self, jobs: &Jobs) -> bool {
        self.seconds_left.is_none() || self.record != jobs.record.name
    }

    /// Whether the record has its job, but knows no role for the signer.
    pub(super) fn is_dormant(&self, record: &Record) -> bool {
        let key = &self.entry.body.key;
        record.dormant().any(|it| it.body.key == *key)
    }

    /// Whether both name the same entries.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        (&self.record, &self.entry, &self.children)
            == (&other.record, &other.entry, &other.children)
    }

    /// Whether so much time has passed that a restart should not count it again.
    pub(super) fn is_stale(&self, kept: &LocalHold, now: Instant) -> bool {
        self.seconds_left.zip(kept.due).is_some_and(|(saved, due)| {
            let saved = Duration::from_secs(saved);
            saved.saturating_sub(due - now) >= (saved / 8).clamp(MIN_SAVE_PERIOD, MAX_SAVE_PERIOD)
        })
    }

    /// Notes the time that is left, and returns the hold for the store.
    pub(super) fn stamp(&mut self, id: u32, kept: &LocalHold, now: Instant) -> Hold {
        self.seconds_left = kept.due.map(|due| (due - now).as_secs() + 1);
        Hold {
            id: hold_id(id),
            kind: kept
                .share
                .as_ref()
                .map_or(HoldKind::Pin, |_| HoldKind::Share),
            owner: kept.share.as_ref().map_or(0, |share| share.uid),
            payload: serde_json::to_vec(self).unwrap_or_default(),
            tasks: Arc::clone(&kept.tasks),
        }
    }

    pub(super) fn standing(&self, id: u32, record: &Record) -> EntryStatus {
        let Entry { body, author, .. } = &*self.entry;
        if record.get(&body.key).is_none()
            && record.grant_of(author).is_some_and(|it| it.is_revoked)
        {
            EntryStatus::Revoked
        } else if has_ended(record, &body.key, body.number, id)
            || has_ended(record, &key_of(id), 0, id)
        {
            EntryStatus::Ended
        } else {
            EntryStatus::Open
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_receipt_keeps_its_meaning() {
        let entry = include_str!("../../../../../gossip/record/src/record/entry.json");
        let text = format!(
            r#"{{"record":"r","entry":{entry},"children":[],"bytes":5,"seconds_left":800}}"#
        );
        let hold = Hold {
            id: "job-7".to_owned(),
            kind: HoldKind::Share,
            owner: 0,
            payload: text.into_bytes(),
            tasks: Arc::new([]),
        };
        let (id, mut receipt, kept) = read(&hold).unwrap();
        let before = |seconds| kept.due.unwrap() - Duration::from_secs(seconds);
        assert_eq!((id, kept.bytes), (7, 5));
        assert_eq!(
            [701, 700].map(|it| receipt.is_stale(&kept, before(it))),
            [false, true]
        );
        let (_, again, _) = read(&receipt.stamp(id, &kept, before(700))).unwrap();
        assert_eq!(again.seconds_left, Some(701));
    }
}

//! The jobs' holds in the store: takes, renews and ends them, and reports their state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dfnode_node::metrics::Metric;
use dfnode_node::store::{SpaceLimits, Store, version_id};
use dfnode_node::{Warning, WarningKind};
use dfnode_record::Record;
use dfnode_tracker::TaskId;
use indicatif::BinaryBytes;
use tokio::time::Instant;
use tracing::{debug, warn};

use super::capacity::CacheWithHolds;
use super::hold_metadata::{HoldMetadata, hold_id, stored};
use super::release_rule::{EntryStatus, LocalHold, ReleaseReason};
use crate::entries::job::{self, AllJobs, Job};
use crate::jobs::Jobs;
use crate::jobs::status::progress::Problem;

const PINNED_BYTES: Metric = Metric::new(
    "pinned_bytes",
    "Bytes of the pins and shares that this host holds",
);

pub(super) struct Holds {
    jobs: Arc<Jobs>,
    pub(super) kept: BTreeMap<u32, LocalHold>,
    receipts: BTreeMap<u32, HoldMetadata>,
    /// The size of the cache and the numbers of references and jobs at the last report, unless a hold has changed since.
    reported: Option<(u64, usize, usize)>,
}

impl Holds {
    pub(super) fn read(jobs: &Arc<Jobs>) -> Self {
        let (kept, receipts) = stored(jobs)
            .map(|(id, receipt, kept)| ((id, kept), (id, receipt)))
            .unzip();
        Self {
            jobs: Arc::clone(jobs),
            kept,
            receipts,
            reported: None,
        }
    }

    /// What the record says about the holds whose jobs are not in effect.
    pub(super) fn standings(&self, all: &AllJobs) -> BTreeMap<u32, EntryStatus> {
        let record = self.jobs.record.lock();
        let missing = self.receipts.iter().filter(|(id, _)| !all.contains_key(id));
        missing
            .map(|(id, it)| (*id, it.standing(*id, &record)))
            .collect()
    }

    /// Brings a listed job's entries to the disk, and then its hold.
    pub(super) async fn take(&mut self, job: &Job) -> Result<(), Problem> {
        let (id, now, hooks) = (job.id, Instant::now(), self.jobs.cx.node.hooks());
        let (mut receipt, mut kept) = (HoldMetadata::of(&self.jobs, job), LocalHold::of(job, now));
        let versions = self
            .jobs
            .local
            .lock()
            .get(&id)
            .map(|it| it.versions.clone());
        let tasks = Arc::clone(&kept.tasks);
        if let Some(store) = hooks.store() {
            let ids = versions.unwrap_or_default().ids(&store, job);
            let twin = self.kept.values().find(|it| *it.tasks == *ids);
            kept.tasks = twin.map_or_else(|| ids.into(), |it| Arc::clone(&it.tasks));
        }
        let old = self.kept.get(&id).zip(self.receipts.get(&id));
        if old.is_some_and(|old| old.0.tasks == kept.tasks && old.1.is_like(&receipt)) {
            hooks.retire_earlier(&tasks).await;
            return Ok(());
        }
        let saved = self.jobs.record.save().await;
        saved.map_err(|_| {
            let why = "cannot save the cluster's record; its disk is full, read-only or broken";
            Problem::NoRoom(why.to_owned())
        })?;
        let written = hooks.put_hold(receipt.stamp(id, &kept, now)).await;
        written.map_err(|error| Problem::of_store(&error))?;
        hooks.retire_earlier(&tasks).await;
        self.kept.insert(id, kept);
        self.receipts.insert(id, receipt);
        self.reported = None;
        Ok(())
    }

    /// Takes holds for the cached pins and shares that only this host's clock or admin keys hide, so that the rule
    /// judges them too. Returns whether all have one.
    pub(super) async fn take_unseen(&mut self, all: &AllJobs) -> bool {
        let mut open = Record::new(BTreeSet::new());
        open.restore(0, self.jobs.record.lock().stored().cloned().collect());
        let mut unseen = job::read(&open, &self.jobs.record.lists.all(), all, 0);
        let has = |task| {
            self.jobs
                .cx
                .node
                .hooks()
                .store()
                .is_some_and(|it| it.has_all(task))
        };
        unseen.retain(|id, job| {
            job.spec.is_pin && !all.contains_key(id) && job.files.iter().any(|it| has(it.task))
        });
        for job in unseen.values() {
            if self.take(job).await.is_err() {
                return false;
            }
        }
        true
    }

    /// Takes the files that a block wants to remove out of a pin's hold. The next [`Self::take`] puts them back.
    pub(super) async fn release_blocked(&mut self, id: u32, store: &Store) {
        let Some(kept) = self.kept.get_mut(&id).filter(|it| it.share.is_none()) else {
            return;
        };
        let unremoved = self.jobs.record.unremoved.lock().clone();
        if unremoved.is_empty() {
            return;
        }
        let mut rest: BTreeSet<TaskId> = kept.tasks.iter().copied().collect();
        for task in unremoved {
            rest.remove(&task);
            if let Some(file) = store.summary(task) {
                rest.remove(&version_id(task, file.meta.version));
            }
        }
        let rest: Arc<[TaskId]> = rest.into_iter().collect();
        if rest != kept.tasks
            && store
                .narrow_hold(hold_id(id), Arc::clone(&rest))
                .await
                .is_ok()
        {
            kept.tasks = rest;
        }
    }

    /// Ends a hold, and returns whether that worked. The next plan tries again.
    pub(super) async fn end(&mut self, id: u32, reason: ReleaseReason) -> bool {
        if let Err(error) = self.jobs.cx.node.hooks().end_hold(&hold_id(id)).await {
            debug!(job = id, %error, "cannot end a hold");
            return false;
        }
        debug!(job = id, "this host gives up its hold, because {reason}");
        let ended = self.kept.remove(&id);
        // The pin that replaces this one has the tasks whose earlier versions this one has kept.
        if ended.as_ref().is_some_and(|it| it.share.is_none()) {
            for kept in ended.iter().chain(self.kept.values()) {
                self.jobs.cx.node.hooks().retire_earlier(&kept.tasks).await;
            }
        }
        self.receipts.remove(&id);
        self.reported = None;
        true
    }

    /// Saves the remaining time of one share for which that is due. After a failure its files only stay longer.
    pub(super) async fn save_time(&mut self) {
        let now = Instant::now();
        let mut all = self.receipts.iter_mut().zip(self.kept.values());
        let stale = all.find(|((_, receipt), kept)| receipt.is_stale(kept, now));
        if let Some(((id, receipt), kept)) = stale {
            let _ = self
                .jobs
                .cx
                .node
                .hooks()
                .put_hold(receipt.stamp(*id, kept, now))
                .await;
        }
    }

    /// Updates the metric and the warnings.
    pub(super) fn report(&mut self, all: &AllJobs, space: SpaceLimits) {
        let Some(store) = self.jobs.cx.node.hooks().store() else {
            return;
        };
        let cache = CacheWithHolds {
            space,
            references: &store.references(),
            holds: &self.kept,
        };
        let state = (space.cache_bytes, cache.references.len(), all.len());
        if self.reported.replace(state) == Some(state) {
            return;
        }
        let mut found = Vec::new();
        let used = cache.room(all, &[]).used();
        if space.is_fixed && used > space.cache_bytes {
            found.push((
                format!(
                    "pins and shares take {}, more than the cache-size of {}; this host keeps them all the same",
                    BinaryBytes(used),
                    BinaryBytes(space.cache_bytes)
                ),
                "raise cache-size, or end some of them".to_owned(),
            ));
        }
        for (id, standing) in self.standings(all) {
            let kind = if self.kept[&id].share.is_some() {
                "share"
            } else {
                "pin"
            };
            if standing == EntryStatus::Open && self.receipts[&id].needs_operator(&self.jobs) {
                let remedy = if self.receipts[&id].is_dormant(&self.jobs.record.lock()) {
                    "run `dfnode access adopt` with an admin's key".to_owned()
                } else {
                    format!(
                        "if this warning stays although the other hosts are reachable, run `dfnode unpin {id}` here"
                    )
                };
                found.push((
                    format!(
                        "this host keeps the files of {kind} {id}, which is not in effect here"
                    ),
                    remedy,
                ));
            }
        }
        let metrics = self.jobs.cx.node.metrics();
        metrics.set(PINNED_BYTES, &[], used.try_into().unwrap_or(i64::MAX));
        let mut shown = self.jobs.hold_warnings.lock();
        let before = std::mem::take(&mut *shown);
        for (problem, remedy) in found {
            if before.iter().all(|it| it.problem != problem) {
                warn!("{problem}; {remedy}");
            }
            shown.push(Warning {
                kind: WarningKind::Other,
                problem,
                remedy,
            });
        }
    }
}

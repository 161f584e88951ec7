//! Owns this host's copy of the record. Every change passes here, and so reaches the audit log and the disk.
//!
//! `RecordStore::commit` writes a command's entries to the disk before they take effect, so a command that cannot be
//! saved fails and changes nothing. Removals and the ends of pins and shares take effect anyway, because they make room
//! on the disk; their error says so. Members' entries are saved within a second, and before a host reports a replica as
//! ready.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Deref;
use std::sync::Arc;

use dfnode_base::ambient::unix_millis;
use dfnode_base::blocking::spawn_blocking;
use dfnode_node::identity::Identity;
use dfnode_node::internal_api::JobNote;
use dfnode_record::{Applied, BudgetCategory, Entry, PublicKey, Record, Signer, UnsignedEntry};
use dfnode_tracker::TaskId;
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tracing::warn;

use super::apply_failures::ApplyFailures;
use super::audit::Audit;
use super::expiry_watermark::GuardedClock;
use super::file_format::{RecordFile, SavedRecord};
use super::lists::{ListStore, ReferencedLists};
use super::removals::{Outcome, Removals};
use crate::context::Context;
use crate::entries::job::{self, AllJobs, Files};
use crate::entries::list::{List, ListId};
use crate::entries::share::Share;
use crate::entries::{apply_marker, describe, makes_room};
use crate::error::Error;
use crate::members::Members;

pub(crate) struct RecordStore {
    pub(crate) cx: Arc<Context>,
    pub(crate) members: Arc<Members>,
    pub(crate) identity: NodeSigner,
    pub(crate) audit: Audit,
    pub(crate) removals: Removals,
    pub(crate) unapplied: ApplyFailures,
    /// Signals that the node's policy has other blocks, or that `unremoved` has changed.
    pub(crate) blocks_changed: Notify,
    /// The blocked files that are still in the cache, because something uses or holds them.
    pub(crate) unremoved: Mutex<BTreeSet<TaskId>>,
    /// For the key of each block, the number of the entry that this host has obeyed, and what that removed.
    pub(super) swept: watch::Sender<BTreeMap<String, (u64, Outcome)>>,
    /// The entries of which the policy has the rules.
    pub(super) in_policy: Mutex<Option<Vec<Arc<Entry>>>>,
    pub(crate) lists: Arc<ListStore>,
    /// Why the last attempt to save has failed.
    pub(super) failure: Mutex<Option<String>>,
    file: Arc<tokio::sync::Mutex<RecordFile>>,
    /// The name of its file, which differs between clusters.
    pub(crate) name: String,
    was_damaged: bool,
    witness: Mutex<GuardedClock>,
    record: Mutex<Record>,
    changes: watch::Sender<()>,
}

/// Signs as this node.
pub(crate) struct NodeSigner(Identity);

impl Signer for NodeSigner {
    fn public(&self) -> PublicKey {
        self.0.peer().into()
    }

    fn sign(&self, bytes: &[u8]) -> [u8; 64] {
        self.0.sign(bytes)
    }
}

impl RecordStore {
    pub(crate) fn new(members: Arc<Members>, identity: Identity, saved: SavedRecord) -> Arc<Self> {
        Arc::new(Self {
            cx: Arc::clone(&members.cx),
            members,
            identity: NodeSigner(identity),
            audit: Audit::new(&saved.data),
            removals: Removals::default(),
            unapplied: ApplyFailures::default(),
            blocks_changed: Notify::new(),
            unremoved: Mutex::default(),
            swept: watch::Sender::default(),
            in_policy: Mutex::default(),
            lists: Arc::new(ListStore::load(&saved.data, &saved.record, saved.is_intact)),
            failure: Mutex::default(),
            file: saved.file,
            name: saved.name,
            was_damaged: !saved.is_intact,
            witness: Mutex::new(GuardedClock {
                passed: saved.passed,
                last: (Instant::now(), unix_millis()),
            }),
            record: Mutex::new(saved.record),
            changes: watch::Sender::new(()),
        })
    }

    /// Reads the record. Nothing changes it while the guard lives.
    pub(crate) fn lock(&self) -> impl Deref<Target = Record> {
        self.record.lock()
    }

    /// Reads the jobs and shares, for the parts that stand below their owner.
    pub(crate) fn jobs(&self) -> AllJobs {
        self.jobs_in(&self.lock())
    }

    fn jobs_in(&self, record: &Record) -> AllJobs {
        job::read(record, &self.lists.all(), &AllJobs::new(), unix_millis())
    }

    /// Whether the file was missing, damaged or unreadable when the daemon started.
    pub(crate) const fn was_damaged(&self) -> bool {
        self.was_damaged
    }

    /// Tells the subscribers.
    pub(super) fn tell(&self) {
        self.changes.send_replace(());
    }

    /// Signals that the record or its lists may have changed.
    pub(crate) fn subscribe(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    pub(crate) fn set_admins(&self, admins: BTreeSet<PublicKey>) {
        let policy = self.cx.node.hooks().policy();
        policy.set_removals_need_role(!admins.is_empty());
        self.record.lock().set_admins(unix_millis(), admins);
        self.tell();
    }

    /// A time that has certainly passed, even if the clock is wrong, in milliseconds since 1970.
    pub(crate) fn passed(&self) -> u64 {
        self.witness.lock().passed.min(unix_millis())
    }

    /// Sets entries aside by the clock, and forgets them when the witness agrees. Returns whether the clock has jumped.
    pub(super) fn expire(&self) -> bool {
        let (mut record, now) = (self.record.lock(), unix_millis());
        let expiring = record.stored().filter(|it| it.body.until.is_some());
        let oldest = expiring.map(|it| it.body.number).min();
        let has_jumped = self.witness.lock().advance(Instant::now(), now, oldest);
        let (has_changed, passed) = (record.expire(now), self.passed());
        record.forget(now, |entry| {
            entry.body.until.is_some_and(|until| until <= passed)
                && entry.value().is_none_or(|it: Share| it.until() <= passed)
        });
        drop(record);
        if has_changed || has_jumped {
            self.tell();
        }
        has_jumped
    }

    /// Takes entries, whether this node wrote them or `sender` sent them.
    pub(crate) fn apply(&self, entries: Vec<Arc<Entry>>, sender: &str) -> Applied {
        let (mut record, now) = (self.record.lock(), unix_millis());
        // An entry that returns with the clock is not new.
        let has_changed = record.expire(now);
        let applied = record.apply(now, entries);
        self.audit.note(&record, &applied, sender);
        // Under the lock, so that whoever finds a removal in the record also finds its outcome.
        self.removals
            .obey(&self.cx, || self.jobs_in(&record), &applied.accepted);
        drop(record);
        if has_changed || !applied.accepted.is_empty() {
            self.tell();
        }
        applied
    }

    /// Signs `drafts`. Those without a number get the next one of their key.
    pub(crate) fn sign(
        &self,
        signer: &(dyn Signer + Sync),
        via: &str,
        mut drafts: Vec<UnsignedEntry>,
    ) -> Vec<Arc<Entry>> {
        let (record, now) = (self.lock(), unix_millis());
        for draft in &mut drafts {
            // An entry that an admin signs again keeps its owner.
            draft.via = apply_marker::mark(apply_marker::of(draft), via);
            if draft.number == 0 {
                draft.number = record.next_number(now, &draft.key);
            }
        }
        drop(record);
        drafts.into_iter().map(|draft| draft.sign(signer)).collect()
    }

    /// Takes this node's own entries about a job. They reach the disk within seconds.
    pub(crate) fn write(&self, drafts: Vec<UnsignedEntry>) -> Result<(), Error> {
        let entries = self.sign(&self.identity, "", drafts);
        self.lock().check_room(&entries).map_err(no_room)?;
        all_of(self.apply(entries, "")).map(drop)
    }

    /// Saves the entries of a command, and only then takes them: all or none. Commands take turns, in which they `sign`.
    ///
    /// # Cancel safety
    /// Nothing waits after the entries have taken effect.
    pub(crate) async fn commit(
        &self,
        sign: impl FnOnce() -> Result<Vec<Arc<Entry>>, Error>,
    ) -> Result<Vec<Arc<Entry>>, Error> {
        let file = Arc::clone(&self.file).lock_owned().await;
        let (entries, mut next) = (sign()?, Record::clone(&self.lock()));
        next.check_room(&entries).map_err(no_room)?;
        let entries = all_of(next.apply(unix_millis(), entries))?;
        match RecordFile::save(file, next.stored().cloned().collect(), self.passed()).await {
            Ok(_turn) => {
                self.apply(entries.clone(), "");
                Ok(entries)
            }
            Err(error) if entries.iter().all(|entry| makes_room(entry)) => {
                self.apply(entries, "");
                Err(unsaved(
                    &error,
                    "the change is in effect, but a restart may undo it",
                ))
            }
            Err(error) => Err(unsaved(&error, "nothing has changed")),
        }
    }

    /// Makes a long list of an `earlier` one and further items. `key` is its key among the [`ListStore`]'s lists.
    pub(crate) fn make_list(
        &self,
        key: String,
        earlier: Option<ListId>,
        files: &Files,
        notes: &[JobNote],
    ) -> Result<Arc<List>, Error> {
        let wanted = ReferencedLists::of(&self.lock());
        self.lists.make(&wanted, key, earlier, files, notes)
    }

    /// Brings the record, its lists and the audit log to the disk.
    pub(crate) async fn save(&self) -> Result<(), Error> {
        let mut outcome = Ok(());
        if !self.lists.is_saved() {
            let lists = Arc::clone(&self.lists);
            let saving = spawn_blocking(move || lists.save());
            outcome = saving.await.unwrap_or_else(|error| Err(error.into()));
        }
        let file = Arc::clone(&self.file).lock_owned().await;
        let entries = self.lock().stored().cloned().collect();
        let outcome = RecordFile::save(file, entries, self.passed())
            .await
            .and(outcome);
        self.audit.flush().await;
        let failure = outcome.err().map(|error| error.to_string());
        let before = std::mem::replace(&mut *self.failure.lock(), failure.clone());
        let Some(error) = failure else {
            return Ok(());
        };
        if before.is_none() {
            warn!(error, "cannot save the cluster's record");
        }
        Err(Error::Failed(format!(
            "cannot save the cluster's record: {error}"
        )))
    }
}

fn all_of(applied: Applied) -> Result<Vec<Arc<Entry>>, Error> {
    match applied.refused.first() {
        Some((_, refusal)) => Err(Error::Failed(refusal.to_string())),
        None => Ok(applied.accepted),
    }
}

fn unsaved(error: &io::Error, outcome: &str) -> Error {
    Error::Failed(format!(
        "this host cannot save the cluster's record: {error}; {outcome}; check the disk of the node's data folder"
    ))
}

fn no_room(budget: BudgetCategory) -> Error {
    Error::Failed(format!(
        "the cluster's record has no room for more {budget}; {}",
        remedy(budget)
    ))
}

/// What makes room in a budget.
pub(super) const fn remedy(budget: BudgetCategory) -> &'static str {
    match budget {
        BudgetCategory::Jobs => {
            "end pins with `dfnode unpin`, or wait: a preheat is forgotten after a day"
        }
        BudgetCategory::Shares => "end some with `dfnode unshare`",
        BudgetCategory::Blocks => "lift some with `dfnode unblock`",
        BudgetCategory::Settings => "take some back with `dfnode config unset`",
        BudgetCategory::Grants => "use the keys that have a role",
        BudgetCategory::Other => "wait: a removal is forgotten after a day",
    }
}

/// The reply to a change. The members learn of it within seconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Written {
    /// What was written.
    pub what: String,
    /// The addresses of the members that will not obey: older releases, and nodes of a single download.
    pub too_old: Vec<String>,
}

impl Written {
    pub(crate) fn of(record: &RecordStore, entries: &[Arc<Entry>]) -> Self {
        let all: Vec<_> = entries.iter().map(|entry| describe(entry)).collect();
        Self {
            what: all.join("; "),
            too_old: record.members.roster().too_old(),
        }
    }
}

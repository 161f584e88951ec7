//! Owns this host's copy of the record. Every change passes here, and so reaches the audit log and the disk.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;

use dfnode_base::ambient::unix_millis;
use dfnode_node::identity::Identity;
use dfnode_record::{Applied, Draft, Entry, PublicKey, Record, Signer};
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};

use super::audit::Audit;
use super::removals::{Outcome, Removals};
use super::saved::{RecordFile, Saved};
use crate::context::Context;
use crate::entries::describe;
use crate::error::Error;
use crate::members::Members;

pub(crate) struct RecordStore {
    pub(crate) cx: Arc<Context>,
    pub(crate) members: Arc<Members>,
    pub(crate) identity: NodeSigner,
    pub(crate) audit: Audit,
    pub(crate) removals: Removals,
    /// Signals that the node's policy has other blocks.
    pub(crate) blocks_changed: Notify,
    /// For the key of each block, the number of the entry that this host has obeyed, and what that removed.
    pub(super) swept: watch::Sender<BTreeMap<String, (u64, Outcome)>>,
    /// The entries of which the policy has the rules.
    pub(super) in_policy: Mutex<Option<Vec<Arc<Entry>>>>,
    pub(super) file: RecordFile,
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
    pub(crate) fn new(members: Arc<Members>, identity: Identity, saved: Saved) -> Arc<Self> {
        Arc::new(Self {
            cx: Arc::clone(&members.cx),
            members,
            identity: NodeSigner(identity),
            audit: Audit::new(&saved.data),
            removals: Removals::default(),
            blocks_changed: Notify::new(),
            swept: watch::Sender::default(),
            in_policy: Mutex::default(),
            file: saved.file,
            record: Mutex::new(saved.record),
            changes: watch::Sender::new(()),
        })
    }

    /// Reads the record. Nothing changes it while the guard lives.
    pub(crate) fn lock(&self) -> impl Deref<Target = Record> {
        self.record.lock()
    }

    /// Signals that the record may have changed.
    pub(crate) fn subscribe(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    pub(crate) fn set_admins(&self, admins: BTreeSet<PublicKey>) {
        let policy = self.cx.node.hooks().policy();
        policy.set_removals_need_role(!admins.is_empty());
        self.record.lock().set_admins(unix_millis(), admins);
        self.changes.send_replace(());
    }

    /// Forgets the entries whose time has come.
    pub(super) fn expire(&self) {
        if self.record.lock().expire(unix_millis()) {
            self.changes.send_replace(());
        }
    }

    /// Takes entries, whether this node wrote them or `sender` sent them.
    pub(crate) fn apply(&self, entries: Vec<Arc<Entry>>, sender: &str) -> Applied {
        let mut record = self.record.lock();
        let applied = record.apply(unix_millis(), entries);
        self.audit.note(&record, &applied, sender);
        // Under the lock, so that whoever finds a removal in the record also finds its outcome.
        self.removals.obey(&self.cx, &record, &applied.accepted);
        drop(record);
        if !applied.accepted.is_empty() {
            self.changes.send_replace(());
        }
        applied
    }

    /// Signs and takes `drafts`. Those without a number get the next one of their key.
    pub(crate) fn write(
        &self,
        signer: &(dyn Signer + Sync),
        via: &str,
        mut drafts: Vec<Draft>,
    ) -> Result<Vec<Arc<Entry>>, Error> {
        let (record, now) = (self.lock(), unix_millis());
        for draft in &mut drafts {
            via.clone_into(&mut draft.via);
            if draft.number == 0 {
                draft.number = record.next_number(now, &draft.key);
            }
        }
        drop(record);
        let entries = drafts.into_iter().map(|draft| draft.sign(signer));
        let applied = self.apply(entries.collect(), via);
        match applied.refused.first() {
            Some((_, refusal)) => Err(Error::Failed(refusal.to_string())),
            None => Ok(applied.accepted),
        }
    }

    /// Brings the record and the audit log to the disk.
    pub(crate) async fn save(&self) {
        self.file
            .save(|| self.lock().stored().cloned().collect())
            .await;
        self.audit.flush().await;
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

//! What the commands and the background tasks of one daemon share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dfnode_base::ambient::unix_millis;
use dfnode_base::limits::ByteRate;
use dfnode_node::Handle;
use dfnode_node::identity::Identity;
use dfnode_node::outbound::HostPattern;
use dfnode_record::{Applied, Draft, Entry, PublicKey, Record, Signer};
use serde::Serialize;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::commands::removal::{self, Removals};
use crate::error::Error;
use crate::jobs::Jobs;
use crate::members::roster::Roster;
use crate::record::audit::Audit;
use crate::record::saved::RecordFile;
use crate::shares::Offers;
use crate::view::View;

/// The host's own settings for steering. All may change while it runs.
#[derive(Debug, Clone)]
pub struct Config {
    /// The keys of the admins. Without any, root on every member may do everything.
    pub admins: BTreeSet<PublicKey>,
    /// The host's name.
    pub name: String,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
    /// The sources that a request through the HTTP API may name.
    pub upstreams: Vec<HostPattern>,
    /// Whether the node has a parent, and so gives its children only exports.
    pub has_parent: bool,
    /// The limit on all that it sends to children.
    pub child_limit: Option<ByteRate>,
    /// The proxy's settings, with which images are read even if the proxy is off.
    pub proxy: dfnode_proxy::Config,
    /// Checks the key and value of a setting for the cluster, and fails with a message for the user.
    pub check_setting: fn(&str, &str) -> Result<(), String>,
}

pub(crate) struct Shared {
    pub(crate) node: Handle,
    pub(crate) identity: NodeSigner,
    pub(crate) config: watch::Sender<Config>,
    pub(crate) record: Mutex<Record>,
    /// Signals that the record may have changed.
    pub(crate) changes: watch::Sender<()>,
    pub(crate) roster: watch::Sender<Arc<Roster>>,
    pub(crate) jobs: Jobs,
    pub(crate) offers: Offers,
    /// Held while a share is written.
    pub(crate) publishing: tokio::sync::Mutex<()>,
    pub(crate) removals: Removals,
    pub(crate) audit: Audit,
    pub(crate) view: View,
    pub(crate) file: RecordFile,
    pub(crate) tasks: TaskTracker,
    pub(crate) stop: CancellationToken,
}

/// Signs as this node.
pub(crate) struct NodeSigner(pub(crate) Identity);

impl Signer for NodeSigner {
    fn public(&self) -> PublicKey {
        self.0.peer().into()
    }

    fn sign(&self, bytes: &[u8]) -> [u8; 64] {
        self.0.sign(bytes)
    }
}

impl Shared {
    pub(crate) fn record(&self) -> MutexGuard<'_, Record> {
        lock(&self.record)
    }

    pub(crate) fn roster(&self) -> Arc<Roster> {
        Arc::clone(&self.roster.borrow())
    }

    /// Takes entries, whether this node wrote them or `sender` sent them. Every change of the record passes here.
    pub(crate) fn apply(self: &Arc<Self>, entries: Vec<Arc<Entry>>, sender: &str) -> Applied {
        let mut record = self.record();
        let applied = record.apply(unix_millis(), entries);
        self.audit.note(&record, &applied, sender);
        // Under the lock, so that whoever finds a removal in the record also finds its outcome.
        removal::obey(self, &applied.accepted);
        drop(record);
        if !applied.accepted.is_empty() {
            self.changes.send_replace(());
        }
        applied
    }

    /// Signs and takes `drafts`. Those without a number get the next one of their key.
    pub(crate) fn write(
        self: &Arc<Self>,
        signer: &(dyn Signer + Sync),
        via: &str,
        mut drafts: Vec<Draft>,
    ) -> Result<Vec<Arc<Entry>>, Error> {
        let (record, now) = (self.record(), unix_millis());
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
            .save(|| self.record().stored().cloned().collect())
            .await;
        self.audit.flush().await;
    }

    /// Runs `work` until it ends or steering stops.
    pub(crate) fn spawn(
        &self,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> tokio::task::JoinHandle<()> {
        let (stop, work) = (self.stop.clone(), Box::pin(work));
        self.tasks.spawn(async move {
            stop.run_until_cancelled(work).await;
        })
    }
}

/// The draft that gives a key this value, or deletes it.
pub(crate) fn draft(key: String, value: Option<&impl Serialize>) -> Result<Draft, Error> {
    let value = value.map(serde_json::to_string).transpose()?;
    Ok(Draft {
        key,
        value,
        ..Draft::default()
    })
}

/// No critical section leaves its data half changed, so poisoning is ignored.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

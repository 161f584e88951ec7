//! Removes tasks, and restores them after a restart.

use bytes::Bytes;
use dfnode_gossip::{EventKind, Now, Subject};
use dfnode_store::{StoreEvent, StoredTask};
use dfnode_tracker::TaskId;
use tokio::sync::oneshot;
use tracing::{info, warn};
use url::Url;

use super::Driver;
use super::callers::part_of;
use super::tasks::Entry;
use crate::get::{RemoveError, RemoveOutcome, RemoveRequest};
use crate::principal::Principal;

impl Driver {
    /// Handles a request to remove a task.
    pub(super) fn handle_remove(
        &mut self,
        now: Now,
        who: Principal,
        request: &RemoveRequest,
        reply: oneshot::Sender<Result<RemoveOutcome, RemoveError>>,
    ) {
        let task = self.named(&request.what);
        let entry = self.tasks.entries.get(&task);
        let result = if who.may_see(entry.and_then(Entry::private_owners)) {
            self.remove(now, task, request.cluster)
        } else {
            Err(RemoveError::NotFound)
        };
        // The caller may have stopped waiting for the reply.
        let _ = reply.send(result);
    }

    fn remove(
        &mut self,
        now: Now,
        task: TaskId,
        cluster: bool,
    ) -> Result<RemoveOutcome, RemoveError> {
        let entry = self.tasks.entries.get(&task);
        let has_previous = self.tasks.entries.contains_key(&self.previous_of(task));
        let was_here = entry.is_some() || has_previous;
        if !was_here && !cluster {
            return Err(RemoveError::NotFound);
        }
        if entry.is_some_and(|entry| !entry.callers.is_empty()) {
            return Err(RemoveError::InUse);
        }
        info!(task = %task.short(), cluster, "removing a task");
        if cluster {
            let subject = Subject::from_bytes(*task.as_bytes());
            self.gossip
                .publish(now, subject, EventKind::FileRemove, Bytes::new())
                .map_err(|error| RemoveError::Internal {
                    what: error.to_string(),
                })?;
        }
        let freed_bytes = self.context.store.remove(task);
        let freed_bytes = freed_bytes + self.drop_previous(now, task).unwrap_or(0);
        self.forget(now, task);
        Ok(RemoveOutcome {
            task,
            was_here,
            freed_bytes,
            announced: cluster,
        })
    }

    /// Handles a cluster-wide removal.
    pub(super) fn handle_file_remove(&mut self, now: Now, subject: Subject) {
        let task = TaskId::from_bytes(*subject.as_bytes());
        self.drop_previous(now, task);
        match self.tasks.entries.get(&task) {
            Some(entry) if !entry.callers.is_empty() => {}
            Some(_) => {
                info!(task = %task.short(), "a task was removed from the cluster");
                self.context.store.remove(task);
                self.forget(now, task);
            }
            // The store may have a file of it that only a newer release can read.
            None => {
                self.context.store.remove(task);
            }
        }
    }

    /// Handles an eviction or a write failure in the store.
    pub(super) fn handle_store_event(&mut self, now: Now, event: StoreEvent) {
        match event {
            StoreEvent::Evicted { task } => {
                info!(task = %task.short(), "a task was evicted");
                self.forget(now, task);
                self.want_again(now, task);
            }
            StoreEvent::Failed { task, failure } => {
                warn!(task = %task.short(), %failure, "a task cannot be written");
                self.fail_writing(now, task, failure.into());
            }
        }
    }

    /// Registers again the callers that joined between a task's eviction and the arrival of that event.
    fn want_again(&mut self, now: Now, task: TaskId) {
        let Some(entry) = self.tasks.entries.get_mut(&task) else {
            return;
        };
        entry
            .pin
            .get_or_insert_with(|| self.context.store.pin(task));
        let callers: Vec<_> = entry
            .callers
            .iter()
            .map(|(caller, waiting)| (*caller, part_of(&waiting.request)))
            .collect();
        for (caller, part) in callers {
            self.register(now, task, caller, part);
        }
    }

    /// Restores a task that was in the store when the node started.
    pub(super) fn restore(&mut self, now: Now, stored: StoredTask) {
        let StoredTask {
            task,
            meta,
            about,
            mut have,
            batches,
            complete,
            used_at_ms,
        } = stored;
        // The node may have stopped between storing a block and signing it. It could neither verify nor offer that
        // block, and the coordinator would lease it to nobody while this node claims to hold it.
        let mut unsigned = have.clone();
        for batch in batches.iter().filter(|one| one.version == meta.version) {
            unsigned.remove_run(batch.run());
        }
        for block in unsigned.iter() {
            self.context.store.discard(task, block);
        }
        have.subtract(&unsigned);
        let url = about.url.as_deref().and_then(|url| Url::parse(url).ok());
        let mut entry = Entry::new(url, self.context.limits.task);
        entry.meta = Some(meta.clone());
        // The completion mark reaches the disk before the blocks, and a crash may have come in between.
        entry.complete = complete && meta.layout.blocks() == Some(have.len());
        // Users are not persisted, so only root sees the task until the source authorizes a caller.
        if about.credentialed {
            entry.authorizations.mark_credentialed();
        }
        entry.last_used_unix_ms = used_at_ms;
        for authority in &about.authorities {
            entry.authorizations.add_authority(authority);
        }
        self.tasks.entries.insert(task, entry);
        let version = meta.version;
        self.tracker.restore(now, task, meta, have, batches);
        self.restore_confirmation(now, task, version, about.validated_at_ms);
    }
}

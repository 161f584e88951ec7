//! Obeys each signed removal once, when this host first gets its entry.
//!
//! A removal spares what was asked for after it. While its command still waits for this host, nothing was. A host that
//! has missed the command goes by the clocks, and lets the jobs that arrive with the entry wait for the removal.

use std::collections::VecDeque;
use std::sync::Arc;

use dfnode_node::ops::{OpError, Principal, Removed};
use dfnode_record::Entry;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::target_removal::TargetRemoval;
use crate::context::Context;
use crate::entries::job::AllJobs;
use crate::entries::removal::{PREFIX, Removal};

/// The limit on removals whose outcome is remembered for the asking node.
const MAX_REMEMBERED: usize = 64;

/// What a host did for a removal or a block.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Outcome {
    pub(crate) removed: Removed,
    /// The digests or commits that a blocked name stood for there.
    pub(crate) versions: Vec<String>,
    /// The endpoints from which it had the blocked files.
    pub(crate) sources: Vec<String>,
}

type PendingRemoval = watch::Receiver<Option<Result<Removed, OpError>>>;

/// The outcomes of the latest removals, by their keys.
#[derive(Default)]
pub(crate) struct Removals {
    outcomes: Mutex<VecDeque<(String, PendingRemoval)>>,
    /// One removal runs at a time, because each lists the whole cache.
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl Removals {
    /// Starts the removals among entries that are new.
    pub(super) fn obey(&self, cx: &Context, jobs: impl Fn() -> AllJobs, accepted: &[Arc<Entry>]) {
        for entry in accepted.iter().filter(|it| it.body.key.starts_with(PREFIX)) {
            self.start(cx, &jobs, entry, entry.body.number);
        }
    }

    /// Completes a removal whose command is waiting, whatever the clocks say, and returns what it did.
    pub(crate) async fn complete(
        &self,
        cx: &Context,
        jobs: impl Fn() -> AllJobs,
        entry: &Entry,
    ) -> Result<Removed, OpError> {
        let mut removed = self.outcome(&entry.body.key).await?;
        if removed.in_use > 0 {
            self.start(cx, jobs, entry, u64::MAX);
            let rest = self.outcome(&entry.body.key).await?;
            removed.files += rest.files;
            removed.freed_bytes += rest.freed_bytes;
            removed.in_use = rest.in_use;
            removed.needed = rest.needed;
        }
        Ok(removed)
    }

    pub(crate) fn are_running(&self) -> bool {
        self.outcomes
            .lock()
            .iter()
            .any(|(_, outcome)| outcome.borrow().is_none())
    }

    /// Waits for the removals that have arrived so far.
    pub(crate) async fn finished(&self) {
        let outcomes = self.outcomes.lock().clone();
        for (_, mut outcome) in outcomes {
            drop(outcome.wait_for(Option::is_some).await);
        }
    }

    fn start(&self, cx: &Context, jobs: impl Fn() -> AllJobs, entry: &Entry, until_ms: u64) {
        let Some(Removal { name, copies }) = entry.value() else {
            return;
        };
        let target = name.parse().map(|it| TargetRemoval::new(jobs, it));
        let (outcome, awaited) = watch::channel(None);
        let mut removals = self.outcomes.lock();
        removals.push_front((entry.body.key.clone(), awaited));
        removals.truncate(MAX_REMEMBERED);
        let node = cx.node.clone();
        let turn = Arc::clone(&self.turn);
        cx.spawn(async move {
            let _turn = turn.lock().await;
            outcome.send_replace(Some(match (copies, target) {
                (Some(copies), _) => node.hooks().remove_copies(copies, until_ms).await,
                (None, Ok(target)) => target
                    .run(&node, Principal::Program, until_ms)
                    .await
                    .map(|it| it.0),
                (None, Err(_)) => Err(OpError::failed("does not know this kind of name")),
            }));
        });
    }

    /// Waits until the removal with this key has ended.
    async fn outcome(&self, key: &str) -> Result<Removed, OpError> {
        let known = self.outcomes.lock().iter().find(|it| it.0 == key).cloned();
        let (_, mut awaited) = known.ok_or_else(outdated)?;
        let outcome = awaited.wait_for(Option::is_some).await;
        let outcome = outcome.ok().and_then(|it| it.clone());
        outcome.unwrap_or_else(|| Err(OpError::failed("is stopping")))
    }
}

pub(crate) fn outdated() -> OpError {
    OpError::failed("ignores the removal as outdated; check its clock")
}

//! What commands need of this host's holds: a check before a share is written, and the waits for a hold and its end.

use std::sync::Arc;
use std::time::Duration;

use dfnode_base::ambient::{seed, unix_millis};
use dfnode_node::get::GetError;
use dfnode_node::internal_api::{AllowedContentLocation, Hold, HoldError, HoldKind};
use dfnode_node::ops::OpError;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::capacity::{CacheWithHolds, QuotaOwner};
use super::evidence_query;
use super::hold_metadata::{hold_id, stored};
use super::release_rule::majority;
use crate::entries::job::File;
use crate::entries::share::Share;
use crate::error::Error;
use crate::jobs::Jobs;

const POLL_PAUSE: Duration = Duration::from_millis(5);
/// How long a share waits for the members' clocks.
const CLOCK_TIMEOUT: Duration = Duration::from_millis(500);
/// Clocks that differ by less are not wrong.
const MAX_SKEW_MS: u64 = 60_000;
/// A share is refused if this host's clock is further ahead than this.
const MAX_LEAD_MS: u64 = 30 * 86_400_000;
const PRELIMINARY_PREFIX: &str = "offer-";
const HOLD_TIMEOUT: Duration = Duration::from_mins(10);
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// Refuses a share whose end this host's clock would get wrong.
pub(crate) async fn check_clock(jobs: &Jobs, share: &Share) -> Result<(), Error> {
    let live = jobs.members.roster().others().len();
    let (clocks, now) = (
        evidence_query::clocks(jobs, CLOCK_TIMEOUT).await,
        unix_millis(),
    );
    let late = clocks
        .iter()
        .filter(|it| **it >= share.expires.max(now + MAX_SKEW_MS));
    let early = clocks
        .iter()
        .filter(|it| now.saturating_sub(**it) > MAX_LEAD_MS);
    let what = if late.count() >= majority(live) {
        "is so far behind the other hosts' that the share would have expired for them"
    } else if early.count() >= majority(live).max(2) {
        "is over 30 days ahead of the other hosts', which would keep the share that much longer"
    } else {
        return Ok(());
    };
    Err(Error::Failed(format!(
        "this host's clock {what}; set the clock that is wrong"
    )))
}

/// Holds the files of a share that has no entry yet. Dropping it ends that hold.
pub(crate) struct TemporaryHold {
    jobs: Arc<Jobs>,
    id: String,
}

impl TemporaryHold {
    /// Brings the files to the disk, so that a failure comes before the name moves and its oldest version ends.
    pub(crate) async fn take(jobs: &Arc<Jobs>, owner: u32, files: &[File]) -> Result<Self, Error> {
        let (hooks, id) = (
            jobs.cx.node.hooks(),
            format!("{PRELIMINARY_PREFIX}{}", seed()),
        );
        let tasks: Vec<_> = files
            .iter()
            .filter(|it| it.length > 0)
            .map(|it| it.task)
            .collect();
        let hold = Hold {
            id: id.clone(),
            kind: HoldKind::Share,
            owner,
            payload: Vec::new(),
            tasks: tasks.as_slice().into(),
        };
        let failed = |error: HoldError| {
            Error::Failed(format!(
                "this host cannot save the share: {error}; nothing has changed; check the disk of the node's data folder"
            ))
        };
        // The write goes on if the command is interrupted, and the hold must end after it.
        let (own, (sender, written)) = (
            Self {
                jobs: Arc::clone(jobs),
                id,
            },
            oneshot::channel(),
        );
        jobs.cx.spawn(async move {
            let outcome = own.jobs.cx.node.hooks().put_hold(hold).await;
            let _ = sender.send(outcome.map(|()| own));
        });
        let own = written
            .await
            .map_err(|_| OpError::stopping())?
            .map_err(failed)?;
        hooks
            .secure(&tasks, AllowedContentLocation::MayRefer)
            .await
            .map_err(failed)?;
        Ok(own)
    }
}

impl Drop for TemporaryHold {
    fn drop(&mut self) {
        let (node, id) = (self.jobs.cx.node.clone(), std::mem::take(&mut self.id));
        // The next start ends those that are left.
        if tokio::runtime::Handle::try_current().is_ok() {
            self.jobs
                .cx
                .spawn(async move { drop(node.hooks().end_hold(&id).await) });
        }
    }
}

/// Ends the preliminary holds of an earlier daemon.
pub(super) async fn end_preliminary(jobs: &Jobs) {
    let hooks = jobs.cx.node.hooks();
    for hold in hooks.holds() {
        if hold.id.starts_with(PRELIMINARY_PREFIX) {
            let _ = hooks.end_hold(&hold.id).await;
        }
    }
}

/// The error of a job whose source this host cannot read. For a lack of room it has the remedy. The listings of the job's
/// files name `bytes`, if they have lengths.
pub(in crate::jobs) async fn source_error(
    jobs: &Jobs,
    mut name: String,
    bytes: u64,
    error: GetError,
) -> Error {
    if error == GetError::NoSpace
        && let Some(store) = jobs.cx.node.hooks().store()
    {
        let cache = CacheWithHolds {
            space: store.space().await,
            references: &store.references(),
            holds: &stored(jobs).map(|(id, _, kept)| (id, kept)).collect(),
        };
        let room = cache.room(&jobs.all(), &[]);
        let bytes = bytes.max(store.refused_bytes().saturating_sub(room.used()));
        if let Err(why) = room.check(QuotaOwner::Pins, &[], bytes) {
            name = format!("{name} (the host that reads it {why})");
        }
    }
    Error::Source(name, error)
}

/// Refuses a share of `bytes` that this host could not keep, of which these `files` are known. It may use the room of the
/// `ended` ones.
pub(crate) async fn check_room(
    jobs: &Jobs,
    files: &[File],
    bytes: u64,
    ended: &[u32],
) -> Result<(), Error> {
    let store = jobs.cx.node.hooks().store().ok_or_else(OpError::stopping)?;
    let cache = CacheWithHolds {
        space: store.space().await,
        references: &store.references(),
        holds: &stored(jobs).map(|(id, _, kept)| (id, kept)).collect(),
    };
    if !files.is_empty() && cache.has_holds_on(QuotaOwner::Shares, files) {
        return Ok(());
    }
    let all = jobs.all();
    let mut room = cache.room(&all, ended);
    // The shares of commands that run at the same time may not have their holds yet.
    for job in all
        .values()
        .filter(|job| job.spec.share.is_some() && job.asking_host == jobs.cx.node.peer())
    {
        if !ended.contains(&job.id) && job.files.iter().any(|it| store.has_all(it.task)) {
            room.take(QuotaOwner::Shares, &job.files, job.bytes);
        }
    }
    room.check(QuotaOwner::Shares, files, bytes).map_err(|why| {
        Error::Failed(format!(
            "this host {why}; `dfnode unshare` frees the room of a share"
        ))
    })
}

/// Waits until this host's own share is on its disk. Returns what prevents that, as the end of a sentence about the host.
pub(crate) async fn own_problem(jobs: &Jobs, id: u32) -> Option<String> {
    let judged = async {
        while jobs.get(id).is_some() {
            let local = jobs
                .local
                .lock()
                .get(&id)
                .map(|it| (it.is_secured, it.problem.clone()));
            match local {
                Some((_, Some(problem))) => return Some(problem.to_string()),
                Some((true, None)) => break,
                _ if jobs.cx.stop.is_cancelled() => return Some("is stopping".to_owned()),
                _ => sleep(POLL_PAUSE).await,
            }
        }
        None
    };
    let outcome = timeout(HOLD_TIMEOUT, judged).await;
    outcome.unwrap_or_else(|_| {
        Some("has not finished writing it to disk after ten minutes".to_owned())
    })
}

fn has_hold(jobs: &Jobs, id: u32) -> bool {
    let (holds, id) = (jobs.cx.node.hooks().holds(), hold_id(id));
    holds.iter().any(|it| it.id == id)
}

/// Whether this host holds a pin that its record lacks, or another cluster's share.
pub(in crate::jobs) fn is_orphan(jobs: &Jobs, id: u32) -> bool {
    jobs.get(id).is_none() && stored(jobs).any(|it| it.0 == id && it.1.needs_operator(jobs))
}

/// Waits for a while until the hold of an ended job is gone, so that the next command finds its room free.
pub(crate) async fn wait_for_release(jobs: &Jobs, id: u32) {
    jobs.needs_plan.notify_one();
    let released = async {
        while has_hold(jobs, id) {
            sleep(POLL_PAUSE).await;
        }
    };
    let _ = timeout(RELEASE_TIMEOUT, released).await;
}

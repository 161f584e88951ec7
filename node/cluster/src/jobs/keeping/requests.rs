//! What commands need of this host's holds: a check before a share is written, and the waits for a hold and its end.

use std::time::Duration;

use dfnode_base::ambient::unix_millis;
use dfnode_node::hooks::HoldKind;
use dfnode_node::ops::OpError;
use tokio::time::{sleep, timeout};

use super::receipt::{hold_id, stored};
use super::room::{Budget, Cache};
use super::witnesses;
use crate::entries::job::File;
use crate::entries::share::Share;
use crate::error::Error;
use crate::jobs::Jobs;

const POLL_PAUSE: Duration = Duration::from_millis(5);
/// How long a share waits for the members' clocks.
const CLOCK_TIMEOUT: Duration = Duration::from_millis(500);
/// Clocks that differ by less are not wrong.
const MAX_SKEW_MS: u64 = 60_000;
const HOLD_TIMEOUT: Duration = Duration::from_mins(10);
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// Refuses a share that this host could not keep, or that would have expired for the other members. It may use the
/// room of the `ended` ones.
pub(crate) async fn check_share(
    jobs: &Jobs,
    share: &Share,
    files: &[File],
    ended: &[u32],
) -> Result<(), Error> {
    check_room(jobs, files, ended)?;
    // Of two hosts, either may be wrong.
    if jobs.members.roster().others().len() > 1
        && let Some(time) = witnesses::time(jobs, CLOCK_TIMEOUT).await
        && time >= share.expires.max(unix_millis() + MAX_SKEW_MS)
    {
        let behind = Duration::from_secs(time.saturating_sub(unix_millis()) / 1000);
        return Err(Error::Failed(format!(
            "this host's clock is {} behind the other hosts', for which the share would have expired; set the clock",
            humantime::format_duration(behind)
        )));
    }
    Ok(())
}

fn check_room(jobs: &Jobs, files: &[File], ended: &[u32]) -> Result<(), Error> {
    let store = jobs.cx.node.hooks().store().ok_or_else(OpError::stopping)?;
    let cache = Cache {
        bytes: store.stats().cache_bytes,
        references: &store.references(),
        holds: &stored(jobs).map(|(id, _, kept)| (id, kept)).collect(),
    };
    if cache.has_holds_on(Budget::Shares, files) {
        return Ok(());
    }
    let all = jobs.all();
    let mut room = cache.room(Budget::Shares, &all, ended);
    // The shares of commands that run at the same time may not have their holds yet.
    for job in all
        .values()
        .filter(|job| job.spec.share.is_some() && job.asking_host == jobs.cx.node.peer())
    {
        if !ended.contains(&job.id) && job.files.iter().any(|it| store.has_all(it.task)) {
            room.take(&job.files, job.bytes);
        }
    }
    room.check(files, files.iter().map(|it| it.length).sum()).map_err(|why| {
        Error::Failed(format!(
            "this host {why}; end shares or earlier versions with `dfnode unshare`, or raise cache-size"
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
    outcome.unwrap_or_else(|_| Some("has not brought it to its disk in ten minutes".to_owned()))
}

fn kind_of_hold(jobs: &Jobs, id: u32) -> Option<HoldKind> {
    let (holds, id) = (jobs.cx.node.hooks().holds(), hold_id(id));
    holds.iter().find(|it| it.id == id).map(|it| it.kind)
}

/// Whether this host holds a pin that its record lacks.
pub(in crate::jobs) fn is_orphan(jobs: &Jobs, id: u32) -> bool {
    jobs.get(id).is_none() && kind_of_hold(jobs, id) == Some(HoldKind::Pin)
}

/// Waits for a while until the hold of an ended job is gone, so that the next command finds its room free.
pub(crate) async fn wait_for_release(jobs: &Jobs, id: u32) {
    jobs.needs_plan.notify_one();
    let released = async {
        while kind_of_hold(jobs, id).is_some() {
            sleep(POLL_PAUSE).await;
        }
    };
    let _ = timeout(RELEASE_TIMEOUT, released).await;
}

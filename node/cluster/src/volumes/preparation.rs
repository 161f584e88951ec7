//! Runs the preparation of each volume in the background. The kubelet gives up a call after two minutes, and calls again.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dfnode_api::policy::plain;
use dfnode_http::Allowlist;
use dfnode_node::get::GetError;
use dfnode_node::internal_api::AllowedContentLocation;
use dfnode_node::ops::{OpError, Principal};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::download::Progress;
use super::mounted_folders::Trees;
use super::request::{ListVolumes, PrepareVolume, ReleaseVolume, VolumeState};
use super::resolve_files::gather;
use crate::error::Error;
use crate::jobs::Jobs;

/// The limit on the volumes that are being prepared.
const MAX_ATTEMPTS: usize = 256;
/// A request waits for as long as its download has run, within these limits. Early replies show progress, but the kubelet
/// doubles its pause after each.
const MIN_WAIT: Duration = Duration::from_secs(10);
const MAX_WAIT: Duration = Duration::from_secs(90);
/// A preparation for which nobody has asked for this long has lost its pod.
const ABANDONED_AFTER: Duration = Duration::from_mins(10);
/// Longer files are secured before the trees are locked.
const LARGE_BYTES: u64 = 16 * 1024 * 1024;

/// The volumes of this host.
pub(crate) struct Volumes {
    jobs: Arc<Jobs>,
    /// Locked for the whole of a change, in a task that no caller can cancel.
    trees: tokio::sync::Mutex<Trees>,
    attempts: Mutex<BTreeMap<PathBuf, Arc<VolumePreparation>>>,
    /// The last allowlist. It is reused because only requests with the same allowlist share their connections.
    allowlist: Mutex<Arc<Allowlist>>,
}

/// The preparation of one pod's volume. Pods share downloads in the node, but never an attempt.
struct VolumePreparation {
    request: PrepareVolume,
    began: Instant,
    asked: Mutex<Instant>,
    progress: Progress,
    outcome: OnceLock<VolumeState>,
    finished: CancellationToken,
    forgotten: CancellationToken,
}

impl Volumes {
    /// Removes what an interrupted change has left in `data`. Volumes that may be mounted stay.
    pub(crate) fn start(jobs: &Arc<Jobs>, data: &Path) -> Arc<Self> {
        let volumes = Arc::new(Self {
            jobs: Arc::clone(jobs),
            trees: Trees::new(jobs.cx.node.clone(), data).into(),
            attempts: Mutex::default(),
            allowlist: Mutex::new(Arc::new(Allowlist::for_volumes(Vec::new()))),
        });
        let own = Arc::clone(&volumes);
        jobs.cx
            .spawn(async move { own.trees.lock().await.remove_unused().await });
        volumes
    }

    fn join_or_begin(
        self: &Arc<Self>,
        request: PrepareVolume,
    ) -> Result<Arc<VolumePreparation>, OpError> {
        let (mut attempts, now) = (self.attempts.lock(), Instant::now());
        match attempts.get(&request.mount_point) {
            Some(same) if same.request == request => {
                *same.asked.lock() = now;
                return Ok(Arc::clone(same));
            }
            // The Secret or the operator's lists have changed.
            Some(other) => other.forgotten.cancel(),
            None if attempts.len() >= MAX_ATTEMPTS => {
                return Err(OpError::failed(format!(
                    "this host is downloading {MAX_ATTEMPTS} other volumes"
                )));
            }
            None => {}
        }
        let attempt = Arc::new(VolumePreparation {
            request,
            began: now,
            asked: Mutex::new(now),
            progress: Progress::default(),
            outcome: OnceLock::new(),
            finished: CancellationToken::new(),
            forgotten: CancellationToken::new(),
        });
        attempts.insert(attempt.request.mount_point.clone(), Arc::clone(&attempt));
        let (own, running) = (Arc::clone(self), Arc::clone(&attempt));
        self.jobs.cx.spawn(async move {
            let finished = running.finished.clone().drop_guard();
            let outcome = Box::pin(own.run(&running)).await;
            let state = outcome.map_or_else(VolumeState::Failed, VolumeState::Ready);
            let _ = running.outcome.set(state);
            drop(finished);
            running.unwanted().await;
            own.forget(&running);
        });
        Ok(attempt)
    }

    /// Returns the name of the tree.
    async fn run(&self, attempt: &VolumePreparation) -> Result<String, Error> {
        let (request, progress) = (&attempt.request, &attempt.progress);
        let unwanted = || Error::Failed("the volume was released meanwhile".to_owned());
        let gathering = gather(&self.jobs, request, self.allowlist_of(request), progress);
        let layout = tokio::select! {
            layout = Box::pin(gathering) => layout?,
            () = attempt.unwanted() => return Err(unwanted()),
        };
        // Slow syncs and copies must not hold up other volumes. `add` repeats what fails here.
        let (hooks, large) = (self.jobs.cx.node.hooks(), layout.tasks_over(LARGE_BYTES));
        let _ = hooks.secure(&large, AllowedContentLocation::OwnCopy).await;
        let trees = self.trees.lock().await;
        if attempt.forgotten.is_cancelled() {
            return Err(unwanted());
        }
        Box::pin(trees.add(layout, &request.mount_point)).await
    }

    fn allowlist_of(&self, request: &PrepareVolume) -> Arc<Allowlist> {
        let wanted = Allowlist::for_volumes(request.upstreams.clone());
        let mut last = self.allowlist.lock();
        if **last != wanted {
            *last = Arc::new(wanted);
        }
        Arc::clone(&last)
    }

    /// Drops an attempt, and with it the pod's credential.
    fn forget(&self, attempt: &Arc<VolumePreparation>) {
        attempt.forgotten.cancel();
        let mut attempts = self.attempts.lock();
        attempts.retain(|_, it| !Arc::ptr_eq(it, attempt));
    }
}

impl VolumePreparation {
    /// Waits until it is forgotten or abandoned.
    async fn unwanted(&self) {
        let deadline = || *self.asked.lock() + ABANDONED_AFTER;
        let abandoned = async {
            while deadline() > Instant::now() {
                sleep_until(deadline()).await;
            }
        };
        self.forgotten.run_until_cancelled(abandoned).await;
    }
}

pub(crate) async fn prepare(
    volumes: Arc<Volumes>,
    _: Principal,
    request: PrepareVolume,
) -> Result<VolumeState, OpError> {
    let attempt = volumes.join_or_begin(request)?;
    let has_broken_off = matches!(
        attempt.outcome.get(),
        Some(VolumeState::Failed(Error::Source(
            _,
            GetError::SourceFailed { .. }
        )))
    );
    let limit = attempt.began.elapsed().clamp(MIN_WAIT, MAX_WAIT);
    if timeout(limit, attempt.finished.cancelled()).await.is_err() {
        return Ok(VolumeState::Downloading(attempt.progress.to_string()));
    }
    volumes.forget(&attempt);
    // The download may have ended minutes ago. The driver's sweep releases its tree.
    let url = &attempt.request.source.url;
    if let Some(VolumeState::Ready(_)) = attempt.outcome.get()
        && let Err(blocked) = volumes.jobs.cx.node.hooks().policy().check_url(url)
    {
        return Ok(VolumeState::Failed(Error::Source(
            plain(url),
            blocked.into(),
        )));
    }
    if has_broken_off {
        // The download continues during the kubelet's pause.
        volumes.join_or_begin(attempt.request.clone())?;
    }
    attempt.outcome.get().cloned().ok_or_else(OpError::stopping)
}

pub(crate) async fn release(
    volumes: Arc<Volumes>,
    _: Principal,
    ReleaseVolume { mount_point }: ReleaseVolume,
) -> Result<(), OpError> {
    if let Some(attempt) = volumes.attempts.lock().remove(&mount_point) {
        attempt.forgotten.cancel();
    }
    let (own, (reply, outcome)) = (Arc::clone(&volumes), oneshot::channel());
    volumes.jobs.cx.spawn(async move {
        let _ = reply.send(own.trees.lock().await.release(&mount_point).await);
    });
    let outcome = outcome.await.map_err(|_| OpError::stopping())?;
    outcome.map_err(|error| OpError::failed(format!("cannot release the volume: {error}")))
}

pub(crate) async fn list(
    volumes: Arc<Volumes>,
    _: Principal,
    _: ListVolumes,
) -> Result<Vec<PathBuf>, OpError> {
    let all = volumes.trees.lock().await.mount_points();
    let mut all = all.map_err(|error| OpError::failed(format!("cannot list volumes: {error}")))?;
    all.retain(|it| !volumes.attempts.lock().contains_key(it));
    Ok(all)
}

//! The node's API for programs in the same process and for the control socket.

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dfnode_base::ambient::Clock;
use dfnode_gossip::PeerId;
use dfnode_http::Routes;
use dfnode_store::{Returns, RoomWatch, RoomWatches};
use dfnode_tracker::TaskId;
use dfnode_transport::identity;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use crate::checkup::{Checker, Checkup, ProxyState};
use crate::control::Service;
use crate::driver::{Activity, Command, DownloadJob, Stats};
use crate::further_metrics::{FurtherMetrics, MetricRow};
use crate::get::{
    Caller, Download, GetError, GetRequest, PeerView, RemoveError, RemoveOutcome, RemoveRequest,
    Status, TaskView, check_header_count,
};
use crate::here::HostLocal;
use crate::{Warning, WarningKind};

/// A handle to a running node. It is cheap to clone, and dropping it does not stop the node.
#[derive(Debug, Clone)]
pub struct Handle {
    pub(crate) commands: mpsc::Sender<Command>,
    pub(crate) me: PeerId,
    pub(crate) activity: Arc<Activity>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) places: RoomWatches,
    pub(crate) joined: CancellationToken,
    pub(crate) has_twin: CancellationToken,
    pub(crate) further_warnings: Arc<FurtherWarnings>,
    pub(crate) leave: CancellationToken,
    pub(crate) stopping: CancellationToken,
    pub(crate) checker: Arc<Checker>,
    pub(crate) metrics: Arc<FurtherMetrics>,
    pub(crate) routes: Arc<Routes>,
    pub(crate) here: Arc<HostLocal>,
}

/// The callback of [`Handle::show_warnings`].
#[derive(Default)]
pub(crate) struct FurtherWarnings(OnceLock<Box<dyn Fn() -> Vec<Warning> + Send + Sync>>);

impl fmt::Debug for FurtherWarnings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FurtherWarnings")
    }
}

impl Handle {
    /// Starts a download, or joins a running one. Dropping the [`Download`] leaves it.
    ///
    /// # Errors
    ///
    /// Only if the node is stopping. The [`Download`] reports all other failures.
    pub async fn get(&self, caller: Caller, mut request: GetRequest) -> Result<Download, GetError> {
        let (sender, download) = Download::channel();
        if let Err(error) = check_header_count(&request.headers) {
            sender.fail(error);
            return Ok(download);
        }
        self.here.localise(&mut request).await;
        let job = DownloadJob {
            caller,
            request: Arc::new(request),
            sender,
        };
        self.commands
            .send(Command::Get(job))
            .await
            .map_err(|_| GetError::Cancelled)?;
        Ok(download)
    }

    /// Returns the node's upstream proxies, which its own proxy uses too.
    pub const fn routes(&self) -> &Arc<Routes> {
        &self.routes
    }

    /// Watches for free space on behalf of a download that bypasses the full cache. Pass its `task` if known.
    pub fn watch_place(&self, task: Option<TaskId>) -> RoomWatch {
        self.places.watch(task, Returns::default())
    }

    /// Returns the node's status, or the default value if the node is stopping.
    pub async fn status(&self) -> Status {
        self.ask(Command::Status).await.unwrap_or_default()
    }

    /// Lists the node's current problems, such as a failing join.
    pub async fn warnings(&self) -> Vec<Warning> {
        let mut warnings = self.ask(Command::Warnings).await.unwrap_or_default();
        warnings.extend(self.has_twin.is_cancelled().then(|| Warning {
            kind: WarningKind::Other,
            problem: "another host has this node's identity, so they share no files".to_owned(),
            remedy: format!(
                "delete {} in the data folder and restart the node",
                identity::KEY_FILE
            ),
        }));
        warnings.extend(
            self.further_warnings
                .0
                .get()
                .into_iter()
                .flat_map(|more| more()),
        );
        warnings
    }

    /// Adds the program's own problems to [`warnings`](Self::warnings). Only the first call has an effect.
    pub fn show_warnings(&self, warnings: impl Fn() -> Vec<Warning> + Send + Sync + 'static) {
        let _ = self.further_warnings.0.set(Box::new(warnings));
    }

    /// Waits until another running node turns out to have this node's identity, as hosts from one image do.
    ///
    /// Such nodes share no files. Call [`Identity::replace`](identity::Identity::replace) and restart the node.
    pub async fn identity_is_shared(&self) {
        self.has_twin.cancelled().await;
    }

    /// Waits until the node has had its first peer, which may be never.
    pub async fn joined(&self) {
        self.joined.cancelled().await;
    }

    /// Lists all known peers.
    pub async fn peers(&self) -> Vec<PeerView> {
        self.ask(Command::Peers).await.unwrap_or_default()
    }

    /// Lists all stored or requested tasks, of all users.
    pub async fn tasks(&self) -> Vec<TaskView> {
        self.ask(Command::Tasks).await.unwrap_or_default()
    }

    /// Lists up to `count` recently used tasks, omitting private ones.
    pub(crate) async fn newest_tasks(&self, count: usize) -> Vec<TaskView> {
        let newest = self.ask(|reply| Command::NewestTasks(count, reply)).await;
        newest.unwrap_or_default()
    }

    /// Removes a task from this node or from the whole cluster.
    ///
    /// # Errors
    ///
    /// If the task is unknown or in use, or the node is stopping. Nothing is removed.
    pub async fn remove(
        &self,
        caller: Caller,
        mut request: RemoveRequest,
    ) -> Result<RemoveOutcome, RemoveError> {
        self.here.localise_name(&mut request.what).await;
        let stopping = || RemoveError::Internal {
            what: "the node is stopping".to_owned(),
        };
        self.ask(|reply| Command::Remove(caller, request, reply))
            .await
            .ok_or_else(stopping)?
    }

    /// Makes `/readyz` report that the node is about to stop. It keeps serving until [`shutdown`](Self::shutdown).
    pub fn announce_stop(&self) {
        self.stopping.cancel();
    }

    /// Starts a graceful shutdown, which notifies peers and flushes the store. Returns immediately.
    pub fn shutdown(&self) {
        self.leave.cancel();
    }

    /// Adds counters to `/metrics`, which prefixes their names with `dfnode_`. Only the first call has an effect.
    pub fn show_metrics(&self, rows: impl Fn() -> Vec<MetricRow> + Send + Sync + 'static) {
        self.metrics.set(Box::new(rows));
    }

    /// Adds the proxy's state to checkups. Only the first call has an effect.
    pub fn show_proxy(&self, state: impl Fn() -> Option<ProxyState> + Send + Sync + 'static) {
        let _ = self.checker.proxy.set(Box::new(state));
    }

    /// How long there has been neither a download nor an upload; `None` while there is one.
    pub fn idle_for(&self) -> Option<Duration> {
        self.activity.idle_for(Clock::now())
    }

    /// The node's peer id.
    pub const fn peer(&self) -> PeerId {
        self.me
    }

    async fn ask<T>(&self, command: impl FnOnce(oneshot::Sender<T>) -> Command) -> Option<T> {
        let (reply, answer) = oneshot::channel();
        self.commands.send(command(reply)).await.ok()?;
        answer.await.ok()
    }
}

impl Service for Handle {
    async fn get(&self, caller: Caller, request: GetRequest) -> Result<Download, GetError> {
        Self::get(self, caller, request).await
    }

    async fn status(&self) -> Status {
        Self::status(self).await
    }

    async fn warnings(&self) -> Vec<Warning> {
        Self::warnings(self).await
    }

    async fn peers(&self) -> Vec<PeerView> {
        Self::peers(self).await
    }

    async fn tasks(&self) -> Vec<TaskView> {
        Self::tasks(self).await
    }

    async fn remove(
        &self,
        caller: Caller,
        request: RemoveRequest,
    ) -> Result<RemoveOutcome, RemoveError> {
        Self::remove(self, caller, request).await
    }

    async fn checkup(&self) -> Option<Checkup> {
        Box::pin(self.checker.run(self.ask(Command::ClusterView))).await
    }

    async fn shutdown(&self) {
        Self::shutdown(self);
    }
}

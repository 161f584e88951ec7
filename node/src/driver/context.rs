//! What the parts of the driver, and their background tasks, share.

use std::future::Future;
use std::net::SocketAddr;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::Arc;

use dfnode_api::access::Access;
use dfnode_api::get::Role;
use dfnode_api::policy::Policy;
use dfnode_base::limits::Limiter;
use dfnode_base::metrics::Metrics;
use dfnode_gossip::{Now, PeerId};
use dfnode_source::Source;
use dfnode_source::parent::Parents;
use dfnode_store::Store;
use dfnode_tracker::LocalTracker;
use dfnode_transport::Transport;
use dfnode_transport::compression::Compression;
use dfnode_transport::identity::Identity;
use futures::future::BoxFuture;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::AbortHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::idle_timer::Activity;
use super::memory_windows::Windows;
use super::stats::{BypassReason, Stats};
use crate::answers::Answers;
use crate::callbacks::loop_shared_state::LoopSharedState;
use crate::config::LimitsConfig;
use crate::faults::Faults;
use crate::host_local_urls::HostLocalClassifier;
use crate::removal_history::RemovalHistory;
use crate::settings::Settings;
use crate::traces::OptionalTracer;

/// Handles to the sockets, the disk and the counters.
pub(crate) struct SharedHandles {
    pub(crate) me: PeerId,
    pub(crate) identity: Identity,
    pub(crate) data: PathBuf,
    pub(crate) transport: Transport,
    pub(crate) store: Store,
    pub(crate) windows: Arc<Windows>,
    pub(crate) compression: Arc<Compression>,
    pub(crate) source: Source,
    pub(crate) parents: Option<Arc<Parents>>,
    pub(crate) here: Arc<HostLocalClassifier>,
    pub(crate) limits: Limits,
    pub(crate) policy: Arc<Policy>,
    pub(crate) removals: Arc<RemovalHistory>,
    pub(crate) answers: Arc<Answers>,
    pub(crate) news: Arc<LoopSharedState>,
    pub(crate) traces: Arc<OptionalTracer>,
    /// Keys the hashes of callers' credentials; equal in the whole cluster.
    pub(crate) credential_key: [u8; 32],
    /// The live settings. Never hold a borrow across an `await`.
    pub(crate) settings: watch::Receiver<Settings>,
    pub(crate) about: NodeInfo,
    pub(crate) stats: Arc<Stats>,
    pub(crate) metrics: Metrics,
    pub(crate) activity: Arc<Activity>,
    pub(crate) faults: Faults,
    pub(crate) tasks: TaskTracker,
    /// Fires when the node has its first peer.
    pub(crate) joined: CancellationToken,
    /// Asks the loop to leave the cluster gracefully and exit.
    pub(crate) leave: CancellationToken,
    /// Ends everything at once.
    pub(crate) stop: CancellationToken,
}

/// Properties that are fixed while the node runs.
#[derive(Debug, Clone)]
pub(crate) struct NodeInfo {
    pub(crate) role: Role,
    pub(crate) began: Now,
    pub(crate) listen: SocketAddr,
    pub(crate) status: Option<SocketAddr>,
    pub(crate) is_open: bool,
    /// Whether `--advertise` was given.
    pub(crate) has_fixed_addrs: bool,
}

/// Bandwidth limits.
#[derive(Debug, Clone)]
pub(crate) struct Limits {
    /// The host's total download rate.
    pub(crate) download: Limiter,
    /// The host's total upload rate.
    pub(crate) upload: Limiter,
    /// The download rate of one task, unless its caller sets one. Only its siblings take bytes.
    pub(crate) task: Limiter,
}

impl Limits {
    pub(crate) fn new(config: &LimitsConfig) -> Self {
        let download = Limiter::of(config.total);
        Self {
            upload: download.sibling(),
            download,
            task: Limiter::of(config.task),
        }
    }
}

impl SharedHandles {
    /// Brings the limiters and the store in line with the settings, and returns those.
    pub(crate) fn apply_settings(&self) -> Settings {
        let settings = self.settings.borrow().clone();
        self.limits.download.set(settings.total_limit());
        self.limits.task.set(settings.task_limit());
        self.store.set_limits(settings.store());
        self.store.set_share_space(settings.share_space());
        self.source.set_connection_caps(settings.connection_caps());
        settings
    }

    /// The name of a member, for the log.
    pub(crate) fn host(&self, peer: &PeerId) -> String {
        self.news.names.host(peer)
    }

    /// Whether the node writes a caller's output.
    pub(super) fn writes_output(&self) -> bool {
        self.settings.borrow().writes_outputs()
    }

    /// Counts a download that goes past the cluster.
    pub(super) fn count_bypass(&self, why: BypassReason) {
        why.count(&self.metrics, 1);
    }

    /// Runs `work` in the background until it ends or the node stops.
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
        self.spawn_boxed(Box::pin(work))
    }

    /// The box lets all futures share one copy of the runtime's task code.
    fn spawn_boxed(&self, work: BoxFuture<'static, ()>) -> AbortHandle {
        let stop = self.stop.clone();
        let work = async move {
            let _ = stop.run_until_cancelled(work).await;
        };
        self.tasks.spawn(work).abort_handle()
    }
}

/// The pure state machines that decide about tasks. The loop performs their outputs.
pub(super) struct StateMachines {
    pub(super) tracker: LocalTracker,
    pub(super) access: Access,
}

/// The shared handles, and the way back to the part of the driver whose reports are `R`. Cheap to clone.
pub(super) struct Context<R> {
    shared: Arc<SharedHandles>,
    send: Arc<dyn Fn(R) -> BoxFuture<'static, ()> + Send + Sync>,
}

impl<R: 'static> Context<R> {
    /// The reports of all parts travel in one channel, which keeps their order.
    pub(super) fn new<All: Send + 'static>(
        shared: &Arc<SharedHandles>,
        channel: &mpsc::Sender<All>,
        wrap: fn(R) -> All,
    ) -> Self {
        let channel = channel.clone();
        Self {
            shared: Arc::clone(shared),
            send: Arc::new(move |report| {
                let (channel, report) = (channel.clone(), wrap(report));
                Box::pin(async move { drop(channel.send(report).await) })
            }),
        }
    }

    /// Sends a report to the loop, waiting while the channel is full. The report is dropped if the node has stopped.
    pub(super) fn report(&self, report: R) -> BoxFuture<'static, ()> {
        (self.send)(report)
    }

    /// Sends a report and waits for the loop's reply. Returns `None` if there is none.
    pub(super) async fn request<T>(
        &self,
        report: impl FnOnce(oneshot::Sender<T>) -> R,
    ) -> Option<T> {
        let (reply, replied) = oneshot::channel();
        self.report(report(reply)).await;
        replied.await.ok()
    }
}

impl<R> Clone for Context<R> {
    fn clone(&self) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
            send: Arc::clone(&self.send),
        }
    }
}

impl<R> Deref for Context<R> {
    type Target = SharedHandles;

    fn deref(&self) -> &SharedHandles {
        &self.shared
    }
}

//! Resources shared by the driver's background tasks.

use std::future::Future;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dfnode_base::limits::{ByteRate, Limiter};
use dfnode_gossip::PeerId;
use dfnode_source::Source;
use dfnode_store::Store;
use dfnode_transport::Transport;
use dfnode_transport::compression::Compression;
use dfnode_transport::identity::Identity;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{Instrument as _, Span};

use super::{Activity, Faults, Report, Stats};
use crate::here::HostLocal;

/// Handles to the sockets, the disk and the counters. Cheap to clone.
#[derive(Clone)]
pub(crate) struct DriverContext {
    pub(crate) me: PeerId,
    pub(crate) identity: Identity,
    pub(crate) data: PathBuf,
    pub(crate) transport: Transport,
    pub(crate) store: Store,
    pub(crate) compression: Arc<Compression>,
    pub(crate) source: Source,
    pub(crate) here: Arc<HostLocal>,
    pub(crate) limits: Limits,
    /// Keys the hashes of callers' credentials; equal in the whole cluster.
    pub(crate) credential_key: [u8; 32],
    /// Maximum age of a validation, unless the caller sets one.
    pub(crate) max_age: Duration,
    pub(crate) about: Arc<super::views::NodeInfo>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) activity: Arc<Activity>,
    pub(crate) faults: Faults,
    pub(crate) reports: mpsc::Sender<Report>,
    pub(crate) tasks: TaskTracker,
    /// Fires when the node has its first peer.
    pub(crate) joined: CancellationToken,
    /// Asks the loop to leave the cluster gracefully and exit.
    pub(crate) leave: CancellationToken,
    /// Ends everything at once.
    pub(crate) stop: CancellationToken,
}

/// Bandwidth limits.
#[derive(Debug, Clone, Default)]
pub(crate) struct Limits {
    /// The host's total download rate.
    pub(crate) download: Limiter,
    /// The host's total upload rate.
    pub(crate) upload: Limiter,
    /// The download rate of one task, unless its caller sets one.
    pub(crate) task: Option<ByteRate>,
}

impl DriverContext {
    /// Runs `work` in the background until it ends or the node stops.
    pub(crate) fn spawn<F>(&self, work: F) -> AbortHandle
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.spawn_in(Span::none(), work)
    }

    /// Like [`Self::spawn`], within a tracing span.
    pub(crate) fn spawn_in<F>(&self, span: Span, work: F) -> AbortHandle
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let stop = self.stop.clone();
        let work = async move {
            let _ = stop.run_until_cancelled(work).await;
        };
        self.tasks.spawn(work.instrument(span)).abort_handle()
    }

    /// Sends a report to the loop, waiting while the channel is full. The report is dropped if the node has stopped.
    pub(crate) async fn report(&self, report: Report) {
        let _ = self.reports.send(report).await;
    }
}

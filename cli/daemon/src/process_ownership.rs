//! What a daemon does only if the process is its own: it handles signals, sends traces and reports to systemd.

use std::future::pending;

use dfnode_node::Handle;
use dfnode_node::metrics::Metric;
use tokio::signal::unix::Signal;

use crate::{signals, systemd, traces};

/// The process in which a daemon runs.
pub(crate) enum ProcessOwnership {
    /// The daemon has the process to itself, as with `dfnode run`. The program was built from `commit`.
    Own {
        hangups: Signal,
        commit: &'static str,
    },
    /// Other daemons may run in the same process.
    Shared,
}

impl ProcessOwnership {
    /// Shows the build in the metrics of a new node, and starts sending its traces.
    pub(crate) fn observe(&self, node: &Handle, host_name: &str) {
        if let Self::Own { commit, .. } = *self {
            let metric = Metric::new("build_info", "The program's version and commit");
            let labels = [("version", env!("CARGO_PKG_VERSION")), ("commit", commit)];
            node.metrics().set(metric, &labels, 1);
            traces::start(node, host_name);
        }
    }

    pub(crate) fn report_ready(&self, node: &Handle) {
        if let Self::Own { .. } = self {
            systemd::report_ready(node.clone());
        }
    }

    pub(crate) async fn hangup(&mut self) {
        match self {
            Self::Own { hangups, .. } => _ = hangups.recv().await,
            Self::Shared => pending().await,
        }
    }

    pub(crate) async fn shutdown_requested(&self) {
        match self {
            Self::Own { .. } => signals::shutdown_requested().await,
            Self::Shared => pending().await,
        }
    }
}

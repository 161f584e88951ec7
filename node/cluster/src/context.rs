//! What every part needs: the node, the host's settings, and a way to run background tasks.

use std::collections::{BTreeMap, BTreeSet};

use dfnode_base::limits::ByteRate;
use dfnode_node::Handle;
use dfnode_node::outbound::HostPattern;
use dfnode_record::PublicKey;
use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::entries::setting::AppliedSetting;
use crate::share_limit::ShareLimit;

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
    /// What one user of this host may share.
    pub share_limit: ShareLimit,
    /// The proxy's settings, with which images are read even if the proxy is off.
    pub registries: dfnode_content::upstream::ClientConfig,
    /// Checks the key and value of a setting for the cluster, and fails with a message for the user. Returns a warning
    /// for a value that would stall or empty any cluster.
    pub check_setting: fn(&str, &str) -> Result<Option<String>, String>,
    /// The cluster's settings for this host, and whether each is in effect.
    pub followed: Vec<AppliedSetting>,
}

pub(crate) struct Context {
    pub(crate) node: Handle,
    pub(crate) config: watch::Sender<Config>,
    pub(crate) tasks: TaskTracker,
    pub(crate) stop: CancellationToken,
}

impl Context {
    /// Runs `work` until it ends or steering stops.
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        self.spawn_boxed(Box::pin(work))
    }

    /// This is not generic, so that the runtime's code for a task is compiled once.
    fn spawn_boxed(&self, work: BoxFuture<'static, ()>) -> JoinHandle<()> {
        let stop = self.stop.clone();
        self.tasks.spawn(async move {
            stop.run_until_cancelled(work).await;
        })
    }
}

//! The node that `dfnode get` or `exec` runs in-process when no node is running on this host.

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use dfnode_content::catalogue::notes::Notes;
use dfnode_daemon::cloned_identity;
use dfnode_daemon::key::{self, Membership};
use dfnode_daemon::node_config::{
    apply_live, is_folder_in_use, is_folder_unusable, make_folder, node_config, parent_config,
    start_options, start_proxy_at,
};
use dfnode_daemon::node_runtime::NodeRuntime;
use dfnode_node::disk::is_full;
use dfnode_node::get::Role;
use dfnode_node::parent::{ParentConfig, is_about_a_parent};
use dfnode_node::{Handle, Node, WarningKind};
use dfnode_proxy::Proxy;
use tokio::net::TcpSocket;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::multi_host_rendezvous::{self, START_SPREAD};
use crate::args::EmbeddedArgs;
use crate::config::{SettingOrigin, Settings, fallback_folders};
use crate::exit::{Exit, ExitError};
use crate::signals;

/// How long a node with peers must be idle before it exits, by default.
const DEFAULT_LINGER: Duration = Duration::from_secs(5);

/// The interval between idle checks.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The timeout for a status request.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the end waits for the notes that are still being written.
const NOTES_TIMEOUT: Duration = Duration::from_secs(1);

/// The timeout for a graceful shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether a node of this process has replaced its identity.
static IS_RENEWED: AtomicBool = AtomicBool::new(false);

const RENEWED: &str = "another host had this node's identity, probably because both were cloned from one image; \
    this node has taken a new identity";

const ALONE_IN_POD: &str = "downloading without peers: this pod does not see its host's node; \
    mount the folder of the node's --extra-socket and name it in DFNODE_DATA, or use curl through the node's --pod-proxy";

const ALONE_IN_STEP: &str = "downloading without peers: the hosts of a Slurm step share only if they have a cluster key; \
    put `export DFNODE_CLUSTER_KEY=$(dfnode key new)` before `srun`";

/// An in-process node. It has its own runtime, because `get` is otherwise single-threaded.
#[derive(Debug)]
pub(crate) struct EmbeddedNode {
    threads: NodeRuntime,
    handle: Handle,
    /// Yields whether the node has stopped in order to start again with a new identity.
    stopped: JoinHandle<bool>,
    /// The fallback folder, if one is used. Its cache is removed on exit: it may be small or in memory, and users do
    /// not expect a cache there.
    fallback: Option<PathBuf>,
    plan: Box<EmbeddedConfig>,
    /// The tasks that write notes for an outage.
    noting: TaskTracker,
    /// When the node started, if it is the one that other hosts' commands join.
    first_since: Option<Instant>,
}

/// Why the embedded node did not start.
#[derive(Debug)]
pub(crate) enum EmbeddedError {
    /// Another process has locked the folder. Its control socket should appear shortly.
    Busy,
    /// The folder's file system is full or lacks locks, links or sockets, or a node on another host uses the folder.
    /// A folder that the user did not choose is also unusable if access to it is denied.
    Unusable(ExitError),
    /// Any other error.
    Failed(ExitError),
}

impl From<ExitError> for EmbeddedError {
    fn from(failure: ExitError) -> Self {
        Self::Failed(failure)
    }
}

/// The settings and membership of the node. They are read once, because the key may come from a pipe.
#[derive(Debug, Clone)]
pub(crate) struct EmbeddedConfig {
    pub(crate) settings: Settings,
    pub(crate) membership: Membership,
    /// Why the node runs outside the configured cluster.
    excluded: Option<String>,
    /// The parent cluster, or why the node does without it.
    parents: Result<Option<ParentConfig>, String>,
    /// Whether an earlier node of this download has replaced its identity.
    is_renewed: bool,
}

impl EmbeddedConfig {
    /// A user who may not read the host's key downloads alone, unless the command line asks for the cluster.
    pub(crate) fn new(args: &EmbeddedArgs) -> Result<Self, ExitError> {
        let mut settings = settings(args)?;
        let (membership, excluded) = match key::membership(&settings) {
            Err(failure) if is_denied(&failure) && cluster_flags(args).is_none() => {
                settings.values.join.clear();
                settings.values.join_file = None;
                let why = format!("downloading without peers: {:#}", failure.error);
                (Membership::Alone, Some(why))
            }
            Ok(Membership::Alone) if multi_host_rendezvous::first_slurm_host().is_some() => {
                (Membership::Alone, Some(ALONE_IN_STEP.to_owned()))
            }
            found => (found?, None),
        };
        let values = &mut settings.values;
        if values.join.is_empty()
            && values.join_file.is_none()
            && !matches!(membership, Membership::Alone)
        {
            values
                .join
                .extend(multi_host_rendezvous::first_slurm_host());
        }
        // The token may be readable only for the service.
        let parents = parent_config(&settings).map_err(|failure| {
            format!(
                "downloading without the parent cluster: {:#}",
                failure.error
            )
        });
        Ok(Self {
            settings,
            membership,
            excluded,
            parents,
            is_renewed: false,
        })
    }

    /// Whether this is a Kubernetes pod with no cluster of its own, whose user probably counts on the host's node.
    fn is_alone_in_pod(&self) -> bool {
        matches!(self.membership, Membership::Alone)
            && std::env::var_os("KUBERNETES_SERVICE_HOST").is_some()
    }

    /// Whether the user chose the data folder, and so should hear that it cannot be used.
    pub(crate) fn has_chosen_folder(&self) -> bool {
        matches!(
            self.settings.origin("data"),
            SettingOrigin::Flag(_) | SettingOrigin::Variable(_)
        )
    }
}

impl EmbeddedNode {
    /// Starts a node for one download, configured like `dfnode run`. It runs alone if no cluster is configured, and
    /// picks another port if its own is in use.
    pub(in crate::get) async fn start(args: &EmbeddedArgs) -> Result<Self, EmbeddedError> {
        Self::start_as(&EmbeddedConfig::new(args)?).await
    }

    async fn start_as(plan: &EmbeddedConfig) -> Result<Self, EmbeddedError> {
        let settings = &plan.settings;
        let may_move = settings.values.data.is_none() && !settings.values.join.is_empty();
        // A job's hosts go to other users afterwards, so its cache must not stay in a home folder.
        if may_move
            && multi_host_rendezvous::first_slurm_host().is_some()
            && let Some(started) = Self::start_in_fallback(plan, None, true).await
        {
            return started;
        }
        let why = if may_move && multi_host_rendezvous::is_on_network(&settings.data) {
            let folder = settings.data.display();
            anyhow::anyhow!("{folder} is on a network file system; name a local folder with --data")
                .into()
        } else {
            match Box::pin(Self::start_in(settings.data.clone(), plan)).await {
                Err(EmbeddedError::Unusable(failure)) => failure,
                outcome => return outcome,
            }
        };
        // With `--data`, a command looks for no node in another folder.
        let may_share = !matches!(settings.origin("data"), SettingOrigin::Flag(_));
        let started = Self::start_in_fallback(plan, Some(&why), may_share).await;
        started.unwrap_or(Err(EmbeddedError::Failed(why)))
    }

    /// Starts the node in a fallback folder. Returns `why` if none works.
    pub(in crate::get) async fn start_elsewhere(
        args: &EmbeddedArgs,
        why: ExitError,
    ) -> Result<Self, ExitError> {
        let started = Self::start_in_fallback(&EmbeddedConfig::new(args)?, Some(&why), false).await;
        started.and_then(Result::ok).ok_or(why)
    }

    /// Returns `None` if no folder works. With `may_share`, it stops at one in which another command runs a node.
    async fn start_in_fallback(
        plan: &EmbeddedConfig,
        why: Option<&ExitError>,
        may_share: bool,
    ) -> Option<Result<Self, EmbeddedError>> {
        for folder in fallback_folders() {
            match Box::pin(Self::start_in(folder.clone(), plan)).await {
                Ok(mut started) => {
                    started.fallback = Some(folder.clone());
                    if let Some(why) = why.map(|why| format!("{:#}", why.error)) {
                        tracing::warn!(folder = %folder.display(), why, "cannot use the data folder; using a temporary one for this download");
                    }
                    return Some(Ok(started));
                }
                Err(EmbeddedError::Busy) if may_share => return Some(Err(EmbeddedError::Busy)),
                Err(_) => {}
            }
        }
        None
    }

    /// Starts the node in exactly this folder.
    pub(crate) async fn start_in(
        data: PathBuf,
        plan: &EmbeddedConfig,
    ) -> Result<Self, EmbeddedError> {
        let mut settings = plan.settings.clone();
        settings.data = data;
        make_folder(&settings.data).map_err(|failure| {
            if has_cause(&failure, is_full) || !plan.has_chosen_folder() {
                EmbeddedError::Unusable(failure)
            } else {
                EmbeddedError::Failed(failure)
            }
        })?;
        let places = Box::pin(multi_host_rendezvous::places(&mut settings)).await;
        let own_port = multi_host_rendezvous::own_port(&places);
        let mut config = node_config(&settings, plan.membership.clone(), Role::Embedded)?;
        if let Some(port) = own_port.filter(|_| settings.values.listen.is_none()) {
            config.listen.set_port(port);
        }
        let mut options = start_options(&settings, Role::Embedded)?;
        options.parents = plan.parents.clone().unwrap_or_default();
        // Another command must not download before the node has all its settings.
        options.answers_later = true;
        if !places.is_empty() {
            options.join_patience = START_SPREAD;
        }
        let threads = NodeRuntime::of_node().map_err(ExitError::from)?;
        refuse_folder_of_service(&settings)?;
        let started = threads
            .spawn(Node::start_with(config.clone(), options))
            .await
            .map_err(ExitError::from)?;
        match started {
            Ok(node) => {
                let handle = node.handle();
                apply_live(&settings.values, &config, &handle).await;
                let noting = TaskTracker::new();
                let notes = Notes::new(handle.clone(), noting.clone(), CancellationToken::new());
                notes.attach_to_node();
                dfnode_proxy::answer_without_proxy(&handle);
                handle.hooks().start_answering();
                let is_first = own_port == Some(node.listen_addr().port());
                let stopped = threads.spawn(run(node, settings.data, notes));
                Ok(Self {
                    threads,
                    handle,
                    stopped,
                    fallback: None,
                    plan: Box::new(plan.clone()),
                    noting,
                    first_since: is_first.then(Instant::now),
                })
            }
            Err(error) if is_folder_in_use(&error) => Err(EmbeddedError::Busy),
            Err(error) if is_folder_unusable(&error) => {
                Err(EmbeddedError::Unusable(ExitError::new(Exit::Other, error)))
            }
            Err(error) => match ExitError::new(Exit::Other, error) {
                failure if is_denied(&failure) && !plan.has_chosen_folder() => {
                    Err(EmbeddedError::Unusable(failure))
                }
                failure => Err(failure.into()),
            },
        }
    }

    /// Starts a proxy on the node's threads.
    pub(crate) async fn start_proxy(&self, socket: TcpSocket) -> Result<Proxy, ExitError> {
        let (plan, node) = (self.plan.clone(), self.handle.clone());
        let start = async move { start_proxy_at(socket, &plan.settings, node) };
        self.threads.spawn(start).await?
    }

    /// Returns the node's handle.
    pub(in crate::get) const fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Explains why the node does without its cluster or its parent, or had to start again.
    pub(crate) async fn join_problems(&self) -> Vec<String> {
        let warnings = timeout(STATUS_TIMEOUT, self.handle.warnings()).await;
        let warnings = warnings.into_iter().flatten();
        warnings
            .filter(|it| it.kind == WarningKind::Join || is_about_a_parent(it))
            .map(|warning| warning.to_string())
            .chain(self.plan.excluded.clone())
            .chain(self.plan.parents.clone().err())
            .chain(self.plan.is_alone_in_pod().then(|| ALONE_IN_POD.to_owned()))
            .chain(self.plan.is_renewed.then(|| RENEWED.to_owned()))
            .collect()
    }

    /// Keeps uploading until the node has been idle for the given time. By default, only a node with peers waits,
    /// and one that other hosts may still want to join.
    pub(crate) async fn linger(&self, idle_time: Option<Duration>, note: impl FnOnce(&str)) {
        let first_since = self.first_since.filter(|_| idle_time.is_none());
        let expects_peers = || first_since.is_some_and(|since| since.elapsed() < START_SPREAD);
        let enough = match idle_time {
            Some(idle_time) => idle_time,
            None if expects_peers() || self.has_peers().await => DEFAULT_LINGER,
            None => return,
        };
        if enough.is_zero() {
            return;
        }
        let is_idle = || self.handle.idle_for().is_some_and(|idle| idle >= enough);
        note("uploading to peers until they are done; press Ctrl-C to stop");
        let left = async {
            while (expects_peers() || !is_idle()) && !self.stopped.is_finished() {
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            () = left => {}
            () = signals::shutdown_requested() => {}
        }
    }

    /// Shuts down gracefully: notifies peers and flushes verified data. A cache in a fallback folder is removed.
    pub(crate) async fn stop(self) {
        self.end().await;
    }

    /// Cleans up after a node that has stopped by itself, and starts it again if it has got a new identity.
    pub(in crate::get) async fn successor(self) -> Option<Self> {
        let mut plan = self.end().await?;
        plan.is_renewed = true;
        Self::start_as(&plan).await.ok()
    }

    /// Returns the plan if the node should start again.
    async fn end(self) -> Option<Box<EmbeddedConfig>> {
        self.noting.close();
        let _ = timeout(NOTES_TIMEOUT, self.noting.wait()).await;
        self.handle.shutdown();
        // Data that is not flushed in time only has to be downloaded again.
        let is_renewed = tokio::select! {
            stopped = timeout(STOP_TIMEOUT, self.stopped) => matches!(stopped, Ok(Ok(true))),
            () = signals::shutdown_requested() => false,
        };
        drop(self.threads);
        if let Some(folder) = self.fallback
            && let Err(error) = Node::remove_cache(&folder)
        {
            tracing::warn!(folder = %folder.display(), %error, "cannot remove the temporary cache");
        }
        is_renewed.then_some(self.plan)
    }

    async fn has_peers(&self) -> bool {
        timeout(STATUS_TIMEOUT, self.handle.status())
            .await
            .is_ok_and(|status| status.peers > 0)
    }
}

/// Runs `node` until it stops. Returns whether it did so because its folder `data` has got a new identity.
///
/// The notes answer during an outage for as long as they exist.
async fn run(node: Node, data: PathBuf, _notes: Arc<Notes>) -> bool {
    let handle = node.handle();
    let mut stopped = Box::pin(node.stopped());
    tokio::select! {
        () = &mut stopped => return false,
        () = cloned_identity::renewed(&handle, &data, &IS_RENEWED) => handle.shutdown(),
    }
    stopped.await;
    true
}

/// Names the flags that select a cluster, if any was given.
pub(in crate::get) const fn cluster_flags(args: &EmbeddedArgs) -> Option<&'static str> {
    match (args.join.is_empty(), &args.cluster_key) {
        (true, None) => None,
        (true, Some(_)) => Some("--cluster-key"),
        (false, None) => Some("--join"),
        (false, Some(_)) => Some("--join and --cluster-key"),
    }
}

fn is_denied(failure: &ExitError) -> bool {
    has_cause(failure, |kind| kind == io::ErrorKind::PermissionDenied)
}

fn has_cause(failure: &ExitError, is_meant: impl Fn(io::ErrorKind) -> bool) -> bool {
    let causes = failure.error.chain();
    let mut causes = causes.filter_map(|cause| cause.downcast_ref::<io::Error>());
    causes.any(|cause| is_meant(cause.kind()))
}

/// Resolves the settings as `dfnode run` would, from the same variables and file.
fn settings(args: &EmbeddedArgs) -> Result<Settings, ExitError> {
    let mut words: Vec<OsString> = Vec::new();
    let mut push = |flag: &str, value: OsString| words.extend([flag.into(), value]);
    if let Some(data) = &args.data {
        push("--data", data.into());
    }
    if let Some(key) = &args.cluster_key {
        push("--cluster-key", key.into());
    }
    if let Some(config) = &args.config {
        push("--config", config.into());
    }
    for member in &args.join {
        push("--join", member.to_string().into());
    }
    Settings::of_run(words)
}

/// Keeps root's node out of the service's folder, where its lock would prevent the service from starting.
fn refuse_folder_of_service(settings: &Settings) -> Result<(), EmbeddedError> {
    if dfnode_node::service_user::owner_of(&settings.data).is_none() {
        return Ok(());
    }
    let folder = settings.data.display();
    let why = anyhow::anyhow!("{folder} belongs to the service; run `systemctl start dfnode`");
    Err(EmbeddedError::Unusable(ExitError::new(Exit::Other, why)))
}

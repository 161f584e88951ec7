//! The life of a daemon: its start, its restarts, its drain and its stop.

use std::convert::Infallible;
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::anyhow;
use dfnode_cluster::SavedRecord;
use dfnode_node::ambient::Clock;
use dfnode_node::cluster_key::KeyOrigin;
use dfnode_node::control::{Client, ClientError, SOCKET_NAME};
use dfnode_node::get::Role;
use dfnode_node::store::OpenError;
use dfnode_node::transport::BindError;
use dfnode_node::trusted_path::writable_key;
use dfnode_node::{Config, Handle, Node, StartError, StartOptions};
use dfnode_proxy::Proxy;
use futures::future::BoxFuture;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::config::{Flags, SYSTEM_DATA, Settings, absolute, fallback_folders, temporary_folders};
use crate::exit::{Exit, ExitError};
use crate::key::{self, Membership};
use crate::node_config::{
    apply_live, is_folder_in_use, make_folder, name_owner, node_config, start_options,
};
use crate::node_labels::NodeLabels;
use crate::process_ownership::ProcessOwnership;
use crate::reload::{self, ActiveSettings};
use crate::services::{Services, ServicesConfig};
use crate::settings::DRAIN_TIMEOUT;
use crate::{cloned_identity, log, signals};

/// The retry interval while another node is releasing the data folder.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// How often a daemon tries to lock a folder that is in use. A download whose node was stopped starts another one within
/// milliseconds, and fails if that happens too often.
const LOCK_INTERVAL: Duration = Duration::from_millis(1);

/// The number of attempts, fifteen seconds in total.
const MAX_ATTEMPTS: u32 = 300;

/// How often a drain checks whether downloads are left.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The timeout for notifying peers and flushing the store, after the drain.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// `dfnode run`: runs a daemon that has the process to itself, until it is stopped. The metrics show `commit`.
pub fn run(
    settings: Settings,
    commit: &'static str,
) -> BoxFuture<'static, Result<Exit, ExitError>> {
    Box::pin(async move {
        let hangups = signals::hangups()?;
        let daemon = Box::pin(Daemon::start_in(
            ProcessOwnership::Own { hangups, commit },
            settings,
        ))
        .await?;
        // One listener serves all runs, so that no signal is lost between two of them.
        daemon.serve(Box::pin(signals::shutdown_requested())).await
    })
}

/// A node with its proxy and its steering. It answers commands once [`Daemon::serve`] runs.
pub struct Daemon {
    node: Node,
    services: Services,
    state: Box<StateAcrossRestarts>,
}

/// What a daemon keeps when its node restarts.
struct StateAcrossRestarts {
    process: ProcessOwnership,
    running: ActiveSettings,
    membership: Membership,
    labels: NodeLabels,
    is_renewed: AtomicBool,
    /// The proxy, between two nodes.
    paused: Option<Proxy>,
}

impl Daemon {
    /// Starts a daemon with these flags of `dfnode run`. A process can have several, because this handles no signal,
    /// starts no log, and takes no setting from a variable or from `/etc/dfnode`.
    pub fn start(flags: Vec<OsString>) -> BoxFuture<'static, Result<Self, ExitError>> {
        Box::pin(async {
            let settings = Settings::load(Flags::isolated(flags)?)?;
            Box::pin(Self::start_in(ProcessOwnership::Shared, settings)).await
        })
    }

    async fn start_in(process: ProcessOwnership, settings: Settings) -> Result<Self, ExitError> {
        // Check the key first, so that a node that cannot join leaves no folder behind.
        let membership =
            key::membership(&settings).map_err(|failure| name_owner(failure, &settings.data))?;
        make_folder(&settings.data)?;
        let membership = key::membership_of_daemon(&settings, membership)?;
        announce(&membership, &settings);
        let labels = NodeLabels::read(&settings).await;
        let state = Box::new(StateAcrossRestarts {
            process,
            running: ActiveSettings::new(settings, &membership),
            membership,
            labels,
            is_renewed: AtomicBool::new(false),
            paused: None,
        });
        start_serving(state, false).await
    }

    /// The node. A restart with a new identity or zone replaces it.
    pub const fn node(&self) -> &Node {
        &self.node
    }

    /// The proxy, unless it is off.
    pub const fn proxy(&self) -> Option<&Proxy> {
        self.services.proxy.as_ref()
    }

    /// Serves until a client stops the node, or until `stop` resolves and the downloads have drained.
    pub fn serve(
        mut self,
        mut stop: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, Result<Exit, ExitError>> {
        Box::pin(async move {
            loop {
                let run = run_until_stopped(self.node, self.services, &mut self.state, &mut stop);
                if let Some(exit) = run.await? {
                    return Ok(exit);
                }
                self = start_serving(self.state, true).await?;
            }
        })
    }
}

/// Starts the node and what runs beside it.
fn start_serving(
    state: Box<StateAcrossRestarts>,
    is_restart: bool,
) -> BoxFuture<'static, Result<Daemon, ExitError>> {
    Box::pin(start_parts(state, is_restart))
}

async fn start_parts(
    mut state: Box<StateAcrossRestarts>,
    is_restart: bool,
) -> Result<Daemon, ExitError> {
    let (running, membership) = (&mut state.running, &state.membership);
    let own = node_config(&running.settings, membership.clone(), Role::Daemon)?;
    let zone = state.labels.zone().unwrap_or(own.labels.zone);
    let saved = SavedRecord::load(
        &own.data,
        &own.keys,
        running.settings.values.admins(),
        zone.as_str(),
    );
    (running.cluster, running.roots) = (saved.settings(), own.source.cacert);
    let settings = &running.in_effect();
    let mut config = node_config(settings, membership.clone(), Role::Daemon)?;
    (config.labels.zone, config.source.cacert) = (zone, running.roots.clone());
    let of_services = ServicesConfig::of(settings, &running.roots)?;
    if running.cluster.contains_key("log-level") {
        log::set_level(settings.values.log_level.as_deref())?;
    }
    let named_key = key::KeyToSave::of(membership, settings);
    let mut options = start_options(settings, Role::Daemon)?;
    options.policy = Some(saved.policy());
    // `serve_reloads` adds the last operation, and lets the node answer.
    options.answers_later = true;
    options.awaits_card = true;
    let node = match start(config, options, settings, is_restart).await {
        Ok(node) => node,
        Err(failure) => {
            let next = next_folder(&failure, settings).ok_or(failure)?;
            warn!(folder = %next.display(), "another host uses {}; using a temporary folder, unless you name one with --data", settings.data.display());
            state.running.settings.data = next;
            return start_serving(state, is_restart).await;
        }
    };
    dfnode_proxy::answer_without_proxy(&node.handle());
    if let Some(key) = named_key {
        key.remember(node.handle());
    }
    state
        .process
        .observe(&node.handle(), &of_services.steering.name);
    let labels = state.labels.all().clone();
    let paused = state.paused.take();
    let starting = Services::start(of_services, saved, labels, settings, node.handle(), paused);
    let services = match Box::pin(starting).await {
        Ok(services) => services,
        Err(failure) => {
            // Do not keep running without a configured part.
            node.handle().shutdown();
            node.stopped().await;
            return Err(failure);
        }
    };
    let key_file = match membership {
        Membership::Keyed(_, KeyOrigin::File(file)) => Some(absolute(file)),
        Membership::Keyed(..) | Membership::Open | Membership::Alone => None,
    };
    let of_steering = services.steering.warnings();
    node.handle().hooks().show_warnings(move |who| {
        let of_key = key_file.as_deref().and_then(writable_key);
        of_key.into_iter().chain(of_steering(who)).collect()
    });
    info!(
        listen = %node.listen_addr(),
        proxy = services.proxy.as_ref().map(|proxy| format!("http://{}/", proxy.addr())),
        status = node.status_addr().map(|address| format!("http://{address}/")),
        data = %settings.data.display(),
        "serving"
    );
    Ok(Daemon {
        node,
        services,
        state,
    })
}

/// The folder to try if another host uses this user's default one, as with a home on NFS. Commands look there too.
fn next_folder(failure: &ExitError, settings: &Settings) -> Option<PathBuf> {
    let (error, taken) = (failure.error.downcast_ref::<StartError>()?, &settings.data);
    if !matches!(error, StartError::Store(OpenError::InUseElsewhere { .. }))
        || settings.values.data.is_some()
        || taken == Path::new(SYSTEM_DATA)
    {
        return None;
    }
    // Hosts may share `TMPDIR` too.
    let tried = temporary_folders().position(|it| it == *taken);
    fallback_folders().nth(tried.map_or(0, |index| index + 1))
}

/// Returns `None` if the node has stopped in order to start again with a new identity or its zone.
async fn run_until_stopped(
    node: Node,
    mut services: Services,
    state: &mut StateAcrossRestarts,
    stop: &mut BoxFuture<'static, ()>,
) -> Result<Option<Exit>, ExitError> {
    let (running, process) = (&mut state.running, &mut state.process);
    let handle = node.handle();
    let mut stopped = Box::pin(node.stopped());
    let too_slow = |_| ExitError::new(Exit::Other, anyhow!("the node did not stop in time"));
    let data = running.settings.data.clone();
    let is_restart = tokio::select! {
        biased;
        () = stop => false,
        // The node was stopped through the control socket.
        () = &mut stopped => {
            services.steering.stop().await;
            return Ok(Some(Exit::Ok));
        }
        () = cloned_identity::renewed(&handle, &data, &state.is_renewed) => true,
        () = state.labels.follow(&handle, services.steering.node_labels()) => true,
        never = serve_reloads(&handle, &mut services, running, process) => match never {},
    };
    let Services { proxy, steering } = services;
    if is_restart {
        // Nothing is waited for: `get` resumes by itself, and the proxy's responses go on from their upstreams.
        steering.stop().await;
        copy_deleted(&handle).await;
        state.paused = proxy.inspect(Proxy::pause);
        handle.shutdown();
        return timeout(STOP_TIMEOUT, stopped)
            .await
            .map(|()| None)
            .map_err(too_slow);
    }
    let drain_timeout = running.in_effect().values.drain_timeout;
    let drain_timeout = drain_timeout.map_or(DRAIN_TIMEOUT, |span| span.0);
    let stop = Box::pin(async {
        handle.announce_stop();
        info!("stopping; send the signal again to stop immediately");
        drain(&handle, proxy, drain_timeout).await;
        steering.stop().await;
        copy_deleted(&handle).await;
        handle.shutdown();
        timeout(STOP_TIMEOUT, stopped).await
    });
    tokio::select! {
        biased;
        () = process.shutdown_requested() => Ok(Some(Exit::Interrupted)),
        outcome = stop => outcome.map(|()| Some(Exit::Ok)).map_err(too_slow),
    }
}

/// Copies the shared files that were deleted into the cache, which may take long.
async fn copy_deleted(node: &Handle) {
    if let Some(store) = node.hooks().store() {
        store.copy_deleted().await;
    }
}

/// Ends the start. Then reloads the configuration on `SIGHUP` and for `dfnode reload`, and follows the cluster's settings.
async fn serve_reloads(
    node: &Handle,
    services: &mut Services,
    running: &mut ActiveSettings,
    process: &mut ProcessOwnership,
) -> Infallible {
    let mut requests = reload::requests(node);
    // A client may reload or stop the daemon as soon as it answers, so the handlers for both come first.
    node.hooks().start_answering();
    process.report_ready(node);
    loop {
        let reply = tokio::select! {
            () = process.hangup() => None,
            Some(reply) = requests.recv() => Some(reply),
            cluster = services.steering.changed_settings() => {
                running.follow(cluster, node, services).await;
                continue;
            }
        };
        let outcome = running.reload(node, services).await;
        if let Some(reply) = reply {
            // The client may have left.
            let _ = reply.send(outcome);
        }
    }
}

/// Serves until this host has no pull and no download, but at most for `limit`. Then stops the proxy.
async fn drain(node: &Handle, proxy: Option<Proxy>, limit: Duration) {
    let is_idle = || !node.hooks().journal().has_local_callers();
    let finished = async {
        if let Some(proxy) = &proxy {
            proxy.drain_with(is_idle).await;
        } else {
            while !is_idle() {
                sleep(DRAIN_POLL_INTERVAL).await;
            }
        }
    };
    if timeout(limit, finished).await.is_err() && !limit.is_zero() {
        warn!(
            "closing the pulls and downloads that did not finish within {}; --drain-timeout gives them longer",
            humantime::format_duration(limit)
        );
    }
    if let Some(proxy) = proxy {
        proxy.stop().await;
    }
}

/// Logs where the key and configuration come from, and warns if the cluster is open.
fn announce(membership: &Membership, settings: &Settings) {
    match membership {
        Membership::Open => warn!(
            "RUNNING WITHOUT A KEY (--open): whoever reaches this host on a private address joins the cluster, \
             gets what it shares and can give it wrong files"
        ),
        Membership::Keyed(_, KeyOrigin::Created(path)) => info!(
            "made a cluster key in {}; copy it to every host that should join",
            absolute(path).display()
        ),
        Membership::Keyed(_, KeyOrigin::File(path)) => info!("cluster key from {}", path.display()),
        Membership::Keyed(_, KeyOrigin::Variable) => info!("cluster key from DFNODE_CLUSTER_KEY"),
        Membership::Alone => {}
    }
    if let Some(hidden) = key::hidden_system_key(membership, settings) {
        warn!("{hidden}");
    }
    if let Some(file) = &settings.file {
        info!("configuration from {}", file.display());
    }
}

/// Starts the node, taking the folder over from an embedded node if necessary.
async fn start(
    config: Config,
    options: StartOptions,
    settings: &Settings,
    is_restart: bool,
) -> Result<Node, ExitError> {
    let mut last = None;
    for _ in 0..MAX_ATTEMPTS {
        match start_when_free(&config, &options).await {
            Ok(node) => {
                apply_live(&settings.values, &config, &node.handle()).await;
                return Ok(node);
            }
            // The last connections of the previous node may still hold its port.
            Err(error @ StartError::Bind(_)) if is_restart => {
                last = Some(error);
                sleep(RETRY_INTERVAL).await;
            }
            Err(error) if !is_folder_in_use(&error) => return Err(not_started(error, settings)),
            Err(error) => last = Some(error),
        }
        match stop_embedded_node(&settings.data).await {
            Ok(()) | Err(ClientError::Absent | ClientError::Gone) => {}
            Err(error) => {
                let error = anyhow!(error);
                let error = match last {
                    Some(in_use) => error.context(in_use),
                    None => error,
                };
                return Err(ExitError::new(Exit::Other, error));
            }
        }
    }
    Err(last.map_or_else(|| ExitError::usage("the folder is in use"), ExitError::from))
}

/// Starts the node as soon as its folder is free, and waits at most [`RETRY_INTERVAL`] for that.
async fn start_when_free(config: &Config, options: &StartOptions) -> Result<Node, StartError> {
    let began = Clock::now();
    loop {
        let may_wait = Clock::now().saturating_since(began) < RETRY_INTERVAL;
        match Node::start_with(config.clone(), options.clone()).await {
            Err(error) if may_wait && is_folder_in_use(&error) => {}
            outcome => return outcome,
        }
        sleep(LOCK_INTERVAL).await;
    }
}

/// Adds advice to a start error.
fn not_started(error: StartError, settings: &Settings) -> ExitError {
    let is_busy = matches!(
        &error,
        StartError::Bind(BindError::Listen { source, .. }) if source.kind() == io::ErrorKind::AddrInUse
    );
    let error = anyhow!(error);
    let error = if is_busy && settings.values.listen.is_none() {
        error.context("the default port is in use; choose another with --listen")
    } else {
        error
    };
    name_owner(ExitError::new(Exit::Other, error), &settings.data)
}

/// Asks an embedded node to stop. Fails if the node is a daemon.
async fn stop_embedded_node(data: &Path) -> Result<(), ClientError> {
    let mut client = Client::connect(&data.join(SOCKET_NAME)).await?;
    let status = client.status().await?;
    match status.role {
        Role::Daemon => {
            let what = format!(
                "a node runs in {} already (process {})",
                data.display(),
                status.pid
            );
            Err(ClientError::Refused(what))
        }
        Role::Embedded => {
            info!(pid = status.pid, "taking over from the node of a download");
            client.shutdown().await
        }
    }
}

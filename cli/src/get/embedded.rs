//! The node that `dfnode get` runs in-process when no node is running on this host.

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use clap::{CommandFactory, FromArgMatches};
use dfnode_node::disk::is_full;
use dfnode_node::get::Role;
use dfnode_node::{Handle, Node};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::progress::Progress;
use crate::args::{Cli, Command, EmbeddedArgs, ignore_empty_variables, leaf};
use crate::config::{Settings, fallback_folders, routes};
use crate::exit::{Exit, Failure};
use crate::key;
use crate::signals;
use crate::start::{is_folder_in_use, is_folder_unusable, make_folder, node_config};
use crate::threads::Threads;

/// How long a node with peers must be idle before it exits, by default.
const DEFAULT_LINGER: Duration = Duration::from_secs(5);

/// The interval between idle checks.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The timeout for a status request.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// The timeout for a graceful shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// An in-process node. It has its own runtime, because `get` is otherwise single-threaded.
#[derive(Debug)]
pub(super) struct Embedded {
    threads: Threads,
    handle: Handle,
    stopped: JoinHandle<()>,
    /// The fallback folder, if one is used. Its cache is removed on exit: it may be small or in memory, and users do
    /// not expect a cache there.
    fallback: Option<PathBuf>,
}

/// Why the embedded node did not start.
#[derive(Debug)]
pub(super) enum EmbeddedError {
    /// Another process has locked the folder. Its control socket should appear shortly.
    Busy,
    /// The folder's file system is full or lacks locks, links or sockets, or a node on another host uses the folder.
    Unusable(Failure),
    /// Any other error.
    Failed(Failure),
}

impl From<Failure> for EmbeddedError {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl Embedded {
    /// Starts a node for one download, configured like `dfnode run`. It runs alone if no cluster is configured, and
    /// picks another port if its own is in use.
    pub(super) async fn start(args: &EmbeddedArgs) -> Result<Self, EmbeddedError> {
        let settings = settings(args)?;
        match Self::start_in(settings.data.clone(), &settings).await {
            Err(EmbeddedError::Unusable(failure)) => {
                Ok(Self::start_in_fallback(&settings, failure).await?)
            }
            outcome => outcome,
        }
    }

    /// Starts the node in a fallback folder. Returns `why` if none works.
    pub(super) async fn start_elsewhere(
        args: &EmbeddedArgs,
        why: Failure,
    ) -> Result<Self, Failure> {
        Self::start_in_fallback(&settings(args)?, why).await
    }

    async fn start_in_fallback(settings: &Settings, why: Failure) -> Result<Self, Failure> {
        for folder in fallback_folders() {
            if let Ok(mut started) = Self::start_in(folder.clone(), settings).await {
                started.fallback = Some(folder.clone());
                let why = format!("{:#}", why.error);
                tracing::warn!(folder = %folder.display(), why, "cannot use the data folder; using a temporary one for this download");
                return Ok(started);
            }
        }
        Err(why)
    }

    async fn start_in(data: PathBuf, settings: &Settings) -> Result<Self, EmbeddedError> {
        // Look up the key in the configured folder, even if the node uses a fallback folder.
        let membership = key::membership(settings)?;
        let mut settings = settings.clone();
        settings.data = data;
        make_folder(&settings.data).map_err(|failure| {
            let mut causes = failure.error.chain();
            let is_full = causes.any(|cause| {
                let cause = cause.downcast_ref::<io::Error>();
                cause.is_some_and(|cause| is_full(cause.kind()))
            });
            if is_full {
                EmbeddedError::Unusable(failure)
            } else {
                EmbeddedError::Failed(failure)
            }
        })?;
        let config = node_config(&settings, membership, Role::Embedded)?;
        let routes = routes(&settings, Role::Embedded)?;
        let threads = Threads::of_node().map_err(Failure::from)?;
        let started = threads
            .spawn(Node::start_with_routes(config, routes))
            .await
            .map_err(Failure::from)?;
        match started {
            Ok(node) => {
                node.set_lends(settings.values.no_hard_links != Some(true));
                let handle = node.handle();
                let stopped = threads.spawn(node.stopped());
                Ok(Self {
                    threads,
                    handle,
                    stopped,
                    fallback: None,
                })
            }
            Err(error) if is_folder_in_use(&error) => Err(EmbeddedError::Busy),
            Err(error) if is_folder_unusable(&error) => {
                Err(EmbeddedError::Unusable(Failure::new(Exit::Other, error)))
            }
            Err(error) => Err(Failure::new(Exit::Other, error).into()),
        }
    }

    /// Returns the node's handle.
    pub(super) const fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Keeps uploading until the node has been idle for the given time. By default, only a node with peers waits.
    pub(super) async fn linger(&self, idle_time: Option<Duration>, progress: &Progress) {
        let enough = match idle_time {
            Some(idle_time) => idle_time,
            None if self.has_peers().await => DEFAULT_LINGER,
            None => return,
        };
        if enough.is_zero() {
            return;
        }
        let is_idle = || self.handle.idle_for().is_some_and(|idle| idle >= enough);
        progress.note("uploading to peers until they are done; press Ctrl-C to stop");
        let left = async {
            while !is_idle() && !self.stopped.is_finished() {
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            () = left => {}
            () = signals::shutdown_requested() => {}
        }
    }

    /// Shuts down gracefully: notifies peers and flushes verified data. A cache in a fallback folder is removed.
    pub(super) async fn stop(self) {
        self.handle.shutdown();
        // Data that is not flushed in time only has to be downloaded again.
        tokio::select! {
            _ = timeout(STOP_TIMEOUT, self.stopped) => {}
            () = signals::shutdown_requested() => {}
        }
        drop(self.threads);
        if let Some(folder) = self.fallback
            && let Err(error) = Node::remove_cache(&folder)
        {
            tracing::warn!(folder = %folder.display(), %error, "cannot remove the temporary cache");
        }
    }

    async fn has_peers(&self) -> bool {
        timeout(STATUS_TIMEOUT, self.handle.status())
            .await
            .is_ok_and(|status| status.peers > 0)
    }
}

/// Resolves the settings as `dfnode run` would, from the same variables and file.
fn settings(args: &EmbeddedArgs) -> Result<Settings, Failure> {
    let mut words: Vec<OsString> = vec!["dfnode".into(), "run".into()];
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
    let matches = ignore_empty_variables(Cli::command()).try_get_matches_from(words)?;
    let cli = Cli::from_arg_matches(&matches)?;
    let Command::Run(run) = cli.command else {
        return Err(Failure::usage("no node to run"));
    };
    Settings::load(&run, &cli.log, leaf(&matches))
}

//! The node that `exec` runs where there is a cluster key but no daemon.
//!
//! The tasks of one job on one host share a node, in a temporary folder that no daemon or `get` takes over. Each task
//! holds a shared lock there. Any one of them runs the node, and the last one removes the folder.

use std::convert::Infallible;
use std::env;
use std::fs::{self, File, TryLockError};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use dfnode_base::private_file;
use dfnode_daemon::key::Membership;
use dfnode_daemon::node_config::make_folder;
use dfnode_node::Node;
use dfnode_node::control::{Client, SOCKET_NAME};
use dfnode_proxy::{Proxy, ShowTools};
use tokio::net::TcpSocket;
use tokio::time::{sleep, timeout};

use crate::args::EmbeddedArgs;
use crate::config::{DEFAULT_PATH, SettingOrigin, absolute, fallback_folders};
use crate::exit::ExitError;
use crate::get::node::embedded::{EmbeddedConfig, EmbeddedError, EmbeddedNode};
use crate::{print, signals};

/// It holds the address of the proxy, which must stay when another task takes over.
const LOCK_FILE: &str = "tasks";
/// The interval between looks at the node or the lock, while a task waits for them.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How often a task checks that another one still runs the node.
const WATCH_INTERVAL: Duration = Duration::from_millis(250);
/// How long the node may take to start and to look for its cluster.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a task keeps the node for the others, if somebody may be waiting for its end.
const GRACE: Duration = Duration::from_secs(5);

/// A task's use of its job's node.
pub(super) struct SharedNodeGuard {
    plan: Box<EmbeddedConfig>,
    lock: File,
    /// The node, if this task runs it.
    running: Option<Box<(EmbeddedNode, Proxy)>>,
}

impl SharedNodeGuard {
    /// Returns when the node is ready for downloads, or with `None` if there is no cluster to join.
    pub(super) async fn start(args: &EmbeddedArgs) -> Result<Option<Self>, ExitError> {
        let mut plan = Box::new(EmbeddedConfig::new(args)?);
        if matches!(plan.membership, Membership::Alone) {
            return Ok(None);
        }
        plan.settings.data = choose_folder(&plan)?;
        let of_daemon = SettingOrigin::File(DEFAULT_PATH.into());
        let is_daemons_port = *plan.settings.origin("listen") == of_daemon;
        let values = &mut plan.settings.values;
        if let Some(listen) = values.listen.as_mut().filter(|_| is_daemons_port) {
            // The daemon could not start until the program has ended.
            listen.set_port(0);
        }
        for (hub, variable) in [
            (&mut values.hub_upstream, "HF_ENDPOINT"),
            (&mut values.modelscope_upstream, "MODELSCOPE_ENDPOINT"),
        ] {
            if hub.is_none() {
                *hub = env::var(variable).ok().and_then(|url| url.parse().ok());
            }
        }
        let entered = timeout(START_TIMEOUT, Box::pin(Self::enter(plan))).await;
        entered.context("it was not ready in time")?.map(Some)
    }

    async fn enter(plan: Box<EmbeddedConfig>) -> Result<Self, ExitError> {
        let lock = share_lock(&plan.settings.data).await?;
        let mut node = Self {
            plan,
            lock,
            running: None,
        };
        while node.is_ready().await != Some(true) {
            if let Err(failure) = node.run_if_absent(None).await {
                node.stop().await;
                return Err(failure);
            }
            sleep(POLL_INTERVAL).await;
        }
        if let Some((embedded, _)) = node.running.as_deref() {
            print::warnings(embedded.join_problems().await);
        }
        Ok(node)
    }

    pub(super) fn folder(&self) -> &Path {
        &self.plan.settings.data
    }

    /// Takes over, at the address that the program knows, if the task that runs the node ends first.
    pub(super) async fn keep_running(&mut self, proxy: SocketAddr) -> Infallible {
        // Between two nodes, another user could otherwise listen there and receive the program's tokens.
        let _reservation = bind_for_user(proxy, false);
        while self.running.is_none() {
            sleep(WATCH_INTERVAL).await;
            if let Err(failure) = self.run_if_absent(Some(proxy)).await {
                print::warnings([format!(
                    "the node has ended, and cannot start again: {:#}",
                    failure.error
                )]);
                sleep(START_TIMEOUT).await;
            }
        }
        std::future::pending().await
    }

    /// If this task runs the node, waits for the host's other tasks and for the peers.
    pub(super) async fn serve_others(&self, is_success: bool, is_quiet: bool) {
        let Some((embedded, proxy)) = self.running.as_deref() else {
            return;
        };
        let note = |what: &str| {
            if !is_quiet {
                print::note(format!("dfnode: {what}"));
            }
        };
        let serving = async {
            if !self.is_last() {
                note("keeping the node for the other tasks on this host; press Ctrl-C to stop");
            }
            // A script or a pipe may make the other commands wait for this one. Slurm's tasks are independent.
            let can_stay = is_success
                && env::var("SLURM_TASK_PID")
                    .is_ok_and(|pid| pid.parse() == Ok(std::process::id()));
            let _ = timeout(
                if can_stay { Duration::MAX } else { GRACE },
                self.until_last(),
            )
            .await;
            if is_success {
                // A late task may still use the node meanwhile.
                let _ = self.lock.unlock();
                embedded.linger(None, note).await;
                tokio::select! {
                    () = self.until_last() => {}
                    () = proxy.drain(), if !can_stay => {}
                }
            }
        };
        tokio::select! {
            () = serving => {}
            () = signals::shutdown_requested() => {}
        }
    }

    pub(super) async fn stop(mut self) {
        let has_run = self.running.is_some();
        if let Some(running) = self.running.take() {
            let (embedded, proxy) = *running;
            proxy.stop().await;
            Box::pin(embedded.stop()).await;
        }
        // A task that waits for the others holds only its node's lock, which makes `remove_cache` fail.
        if self.is_last() && (has_run || Node::remove_cache(self.folder()).is_ok()) {
            // A late task makes a new folder, which must not be removed with this one.
            let old = self.folder().with_extension("old");
            let _ = fs::rename(self.folder(), &old).and_then(|()| fs::remove_dir_all(&old));
        }
    }

    /// Gives up the shared lock, and takes the exclusive one if no other task has any.
    fn is_last(&self) -> bool {
        let _ = self.lock.unlock();
        self.lock.try_lock().is_ok()
    }

    async fn until_last(&self) {
        while !self.is_last() {
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn connect(&self) -> Option<Client> {
        Client::connect(&self.folder().join(SOCKET_NAME)).await.ok()
    }

    /// Returns `None` until the node has its proxy.
    async fn is_ready(&self) -> Option<bool> {
        self.connect()
            .await?
            .call(&ShowTools::default())
            .await
            .ok()?
            .ok()?;
        Some(self.connect().await?.status().await.ok()?.ready)
    }

    /// Listens at the address that this task's program knows, or else at that of the other tasks.
    async fn start_proxy(
        &self,
        node: &EmbeddedNode,
        known: Option<SocketAddr>,
    ) -> Result<Proxy, ExitError> {
        let file = self.folder().join(LOCK_FILE);
        let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let usual = known.or_else(|| fs::read_to_string(&file).ok()?.parse().ok());
        let socket = match bind_for_user(usual.unwrap_or(any), true) {
            // A killed job has left the file.
            Err(_) if known.is_none() => bind_for_user(any, true),
            bound => bound,
        };
        let socket = socket.context("cannot listen for the program")?;
        fs::write(&file, socket.local_addr()?.to_string())?;
        node.start_proxy(socket).await
    }

    async fn run_if_absent(&mut self, known: Option<SocketAddr>) -> Result<(), ExitError> {
        if self.running.is_some() || self.connect().await.is_some() {
            return Ok(());
        }
        let embedded =
            match Box::pin(EmbeddedNode::start_in(self.folder().to_owned(), &self.plan)).await {
                Ok(embedded) => embedded,
                Err(EmbeddedError::Busy) => return Ok(()),
                Err(EmbeddedError::Unusable(failure) | EmbeddedError::Failed(failure)) => {
                    return Err(failure);
                }
            };
        match self.start_proxy(&embedded, known).await {
            Ok(proxy) => {
                self.running = Some(Box::new((embedded, proxy)));
                Ok(())
            }
            Err(failure) => {
                Box::pin(embedded.stop()).await;
                Err(failure)
            }
        }
    }
}

/// Binds a port that only this user can bind again.
fn bind_for_user(addr: SocketAddr, is_listener: bool) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseport(true)?;
    // A listener must ignore old connections. On any other socket, this option would admit every user.
    socket.set_reuseaddr(is_listener)?;
    socket.bind(addr)?;
    Ok(socket)
}

/// Makes the folder and takes its shared lock, after an earlier node has finished removing it.
async fn share_lock(folder: &Path) -> Result<File, ExitError> {
    loop {
        make_folder(folder)?;
        let failed = || format!("cannot lock {}", folder.display());
        let lock = private_file::open(&folder.join(LOCK_FILE)).with_context(failed)?;
        match lock.try_lock_shared() {
            Ok(()) if lock.metadata()?.nlink() > 0 => return Ok(lock),
            Ok(()) | Err(TryLockError::WouldBlock) => sleep(POLL_INTERVAL).await,
            Err(TryLockError::Error(error)) => {
                return Err(anyhow::Error::new(error).context(failed()).into());
            }
        }
    }
}

/// Names the folder of this host, job and cluster, and frees the caches that killed jobs have left beside it.
fn choose_folder(plan: &EmbeddedConfig) -> Result<PathBuf, ExitError> {
    let parent = if plan.has_chosen_folder() {
        make_folder(&plan.settings.data)?;
        absolute(&plan.settings.data)
    } else {
        let found = fallback_folders().next();
        found.context("there is no temporary folder; name a folder with --data")?
    };
    let mut job = match (env::var("SLURM_JOB_ID"), env::var("SLURM_STEP_ID")) {
        (Ok(job), Ok(step)) => format!("{job}.{step}").into_bytes(),
        _ => std::os::unix::process::parent_id().to_be_bytes().to_vec(),
    };
    // Containers with networks of their own cannot reach each other's proxy.
    job.extend(
        fs::metadata("/proc/self/ns/net")
            .map_or(0, |it| it.ino())
            .to_be_bytes(),
    );
    if let Membership::Keyed(keys, _) = &plan.membership {
        job.extend(keys.current().derive("dfnode 1 exec folder"));
    }
    let host = blake3::hash(rustix::system::uname().nodename().to_bytes());
    let prefix = format!("exec-{:.12}-", host.to_hex());
    let folder = parent.join(format!("{prefix}{:.12}", blake3::hash(&job).to_hex()));
    for other in fs::read_dir(&parent).into_iter().flatten().flatten() {
        if other.file_name().to_string_lossy().starts_with(&prefix) && other.path() != folder {
            // This fails while a node runs there.
            let _ = Node::remove_cache(&other.path());
        }
    }
    Ok(folder)
}

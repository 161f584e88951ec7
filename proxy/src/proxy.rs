//! Starts and stops the proxy, and accepts connections.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dfnode_content::registry::BaseUrl;
use dfnode_content::registry::image_notes::{ImagePart, ListImageParts};
use dfnode_node::Handle;
use dfnode_node::checkup::ProxyState;
use dfnode_node::outbound::{Allowlist, HostPattern, TrustError, keep_alive};
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::time::sleep;
use tracing::{info, warn};

use crate::accept::request_dispatch;
use crate::config::Config;
use crate::context::{CurrentContext, ProxyContext};
use crate::drain::Drain;
use crate::intercept::ca::{Ca, CaError};
use crate::tools::{self, Tools, own_address};
use crate::{pull_reports, user_accounting};

/// Delay after a failed `accept`, for example when file descriptors run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// How often a drain checks whether the proxy is idle.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long shutdown waits for connections to close.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// The limit on connections and tunnels of pods. It is their own, so that they cannot keep this host's engines out.
const MAX_POD_CONNECTIONS: usize = 2048;

/// Why the proxy failed to start. Nothing is left running.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Binding failed: the address is in use or is not local.
    #[error(
        "cannot listen on {addr} for clients of the proxy; give another address with --proxy, or `--proxy off`"
    )]
    Bind {
        /// The listen address.
        addr: SocketAddr,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The certificate authority exists but is unusable.
    #[error(transparent)]
    Ca(#[from] CaError),
    /// The trust roots for upstreams cannot be loaded.
    #[error(transparent)]
    Trust(#[from] TrustError),
    /// The mirror's default upstream URL is unusable.
    #[error("the mirror's upstream must be an http:// or https:// URL with a host")]
    MirrorUpstream,
}

/// A running proxy. Dropping it stops it immediately.
#[derive(Debug)]
pub struct Proxy {
    shared: Arc<ProxyContext>,
    /// The listeners for pods. Each has its own connections to upstreams and its own authorizations.
    pods: Vec<Arc<ProxyContext>>,
    /// The contexts of earlier nodes, whose listeners and connections are still in use.
    earlier: Vec<Arc<ProxyContext>>,
    addr: SocketAddr,
    tools: Mutex<Tools>,
}

fn mirror(config: &Config) -> Result<BaseUrl, StartError> {
    BaseUrl::of_url(&config.mirror_upstream).ok_or(StartError::MirrorUpstream)
}

/// Makes the context of the listener at `listen`.
fn context(
    mut config: Config,
    tools: &Tools,
    node: Handle,
    listen: SocketAddr,
    pods: Option<(Arc<Allowlist>, &ProxyContext)>,
    drain: Arc<Drain>,
) -> Result<ProxyContext, StartError> {
    config.listen = listen;
    let (ca, mirror) = (Ca::load(&config.data)?, mirror(&config)?);
    let (allowlist, main) = pods.unzip();
    let context = ProxyContext::new(config, node, allowlist, main, mirror, ca, drain)?;
    context.set_tools(tools);
    Ok(context)
}

fn state(shared: &ProxyContext) -> ProxyState {
    let mut tunnelled = shared.distrust.recent_hosts();
    tunnelled.extend(shared.client.hosts.wanting_certificates());
    ProxyState {
        addr: shared.listen,
        authority: shared.leaves().map(|leaves| leaves.ca().pem().to_owned()),
        tunnelled: tunnelled.iter().map(ToString::to_string).collect(),
    }
}

/// Lets the node show the metrics and the state of its proxy.
fn offer_views(shared: &Arc<ProxyContext>) {
    let stats = Arc::clone(&shared.stats);
    shared.node.show_metrics(move || stats.rows());
    pull_reports::answer_for(shared);
    user_accounting::answer_for(&shared.node, Arc::clone(&shared.accounts));
    tools::client_settings::answer_for(shared);
    let node = Arc::downgrade(shared);
    shared.node.offer(move |_, _: ListImageParts| {
        let notes = node.upgrade().map(|shared| shared.node.own_notes());
        std::future::ready(Ok(ImagePart::all_of(notes.unwrap_or_default())))
    });
    let weak = Arc::downgrade(shared);
    shared
        .node
        .show_proxy(move || Some(state(&*weak.upgrade()?)));
}

impl Proxy {
    /// Validates the mirror's upstream URL in `config` without listening.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn check(config: &Config) -> Result<(), StartError> {
        mirror(config).map(drop)
    }

    /// Listens, and serves until it is stopped.
    ///
    /// Must be called within a multi-threaded tokio runtime.
    ///
    /// # Errors
    /// See [`StartError`]; nothing is left running.
    pub async fn start(config: Config, node: Handle) -> Result<Self, StartError> {
        Self::start_with(config, Tools::default(), node).await
    }

    /// Like [`start`](Self::start), with other than the default [`Tools`].
    ///
    /// # Errors
    /// See [`StartError`]; nothing is left running.
    pub async fn start_with(
        config: Config,
        tools: Tools,
        node: Handle,
    ) -> Result<Self, StartError> {
        let bind = |source| StartError::Bind {
            addr: config.listen,
            source,
        };
        let listener = TcpListener::bind(config.listen).await.map_err(bind)?;
        Self::start_on(listener, config, tools, node)
    }

    /// Like [`start_with`](Self::start_with), on the caller's listener.
    ///
    /// # Errors
    /// See [`StartError`]; nothing is left running.
    #[doc(hidden)]
    pub fn start_on(
        listener: TcpListener,
        config: Config,
        tools: Tools,
        node: Handle,
    ) -> Result<Self, StartError> {
        let addr = config.listen;
        let bind = |source| StartError::Bind { addr, source };
        let listen = listener.local_addr().map_err(bind)?;
        let install = Ca::install_command(&config.data);
        let shared = Arc::new(context(config, &tools, node, listen, None, Arc::default())?);
        own_address::apply(&[&shared], tools.clone());
        offer_views(&shared);
        if shared.leaves().is_none() {
            info!(
                "no certificate authority yet, so TLS is tunnelled; to share pulls without a mirror, run {install} and restart dockerd with HTTPS_PROXY=http://{listen}"
            );
        }
        if !listen.ip().is_loopback() {
            warn!(%listen, "anyone who can reach this address can use this host's network through the proxy, its loopback ports included; give pods and other hosts --pod-proxy instead");
        }
        shared.spawn(accept(Arc::clone(&shared), listener));
        Ok(Self {
            shared,
            pods: Vec::new(),
            earlier: Vec::new(),
            addr: listen,
            tools: Mutex::new(tools),
        })
    }

    /// Also serves the untrusted clients of `listener`, such as pods, with the settings of `config`.
    ///
    /// They reach only `upstreams`, and never a loopback or link-local address, at any hop. They get no cached content
    /// of other upstreams.
    ///
    /// # Errors
    /// See [`StartError`]; the proxy goes on without this listener.
    pub fn serve_pods(
        &mut self,
        listener: TcpListener,
        config: Config,
        upstreams: Vec<HostPattern>,
    ) -> Result<(), StartError> {
        let addr = config.listen;
        let listen = listener.local_addr();
        let listen = listen.map_err(|source| StartError::Bind { addr, source })?;
        let pods = self.add_pods(config, listen, Arc::new(Allowlist::new(upstreams)))?;
        pods.spawn(accept(Arc::clone(&pods), listener));
        Ok(())
    }

    /// Adds the context of a listener for pods.
    fn add_pods(
        &mut self,
        mut config: Config,
        listen: SocketAddr,
        allowlist: Arc<Allowlist>,
    ) -> Result<Arc<ProxyContext>, StartError> {
        config.max_connections = config.max_connections.min(MAX_POD_CONNECTIONS);
        let (node, drain) = (&self.shared.node, Arc::clone(&self.shared.drain));
        let tools = self.tools.get_mut().clone();
        let confined = Some((Arc::clone(&allowlist), &*self.shared));
        let pods = context(config, &tools, node.clone(), listen, confined, drain)?;
        let help = "Upstreams that pods were not allowed to reach";
        node.show_metrics(move || vec![("proxy_pod_refusals", help, allowlist.refusals())]);
        let pods = Arc::new(pods);
        self.pods.push(Arc::clone(&pods));
        self.update_tools(tools);
        Ok(pods)
    }

    /// Lets new requests wait for [`resume`](Self::resume), because the node is about to restart.
    #[doc(hidden)]
    pub fn pause(&self) {
        for shared in self.contexts() {
            shared.succession.send_replace(CurrentContext::Paused);
        }
    }

    /// Goes on with another node. All listeners and connections stay open.
    ///
    /// # Errors
    /// See [`StartError`]; nothing is left running.
    #[doc(hidden)]
    pub fn resume(mut self, config: &Config, node: Handle) -> Result<Self, StartError> {
        let (tools, drain) = (self.tools.get_mut().clone(), Arc::clone(&self.shared.drain));
        let main = context(config.clone(), &tools, node, self.addr, None, drain)?;
        let before: Vec<_> = self.contexts().cloned().collect();
        self.earlier.extend_from_slice(&before);
        (self.shared, self.pods) = (Arc::new(main), Vec::new());
        self.update_tools(tools);
        offer_views(&self.shared);
        for old in before {
            let new = match old.client.allowlist.clone() {
                Some(allowlist) => self.add_pods(config.clone(), old.listen, allowlist)?,
                None => Arc::clone(&self.shared),
            };
            old.succession.send_replace(CurrentContext::Replaced(new));
        }
        Ok(self)
    }

    fn contexts(&self) -> impl Iterator<Item = &Arc<ProxyContext>> {
        self.pods.iter().chain([&self.shared])
    }

    /// Returns the listen address.
    pub const fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Applies the registries and rules of `config` to new connections and requests. Its other fields are ignored.
    pub fn update(&self, config: &Config) {
        for shared in self.contexts() {
            shared.client.hosts.list(&config.registries);
            shared.rules.send_replace(config.rules.clone());
        }
    }

    /// Applies `tools` to new connections and requests.
    pub fn update_tools(&self, tools: Tools) {
        let mut current = self.tools.lock();
        own_address::apply(&self.contexts().collect::<Vec<_>>(), tools.clone());
        *current = tools;
    }

    /// Serves on until no client is busy. Then stops listening, and resolves when all connections are closed.
    ///
    /// Clients decide how long that takes, so use a timeout and then [`stop`](Self::stop).
    pub async fn drain(&self) {
        self.drain_with(|| true).await;
    }

    /// Like [`drain`](Self::drain), but waits for a moment at which the node is idle too.
    #[doc(hidden)]
    pub async fn drain_with(&self, is_node_idle: impl Fn() -> bool) {
        while !(self.shared.drain.is_idle() && is_node_idle()) {
            sleep(DRAIN_POLL_INTERVAL).await;
        }
        self.shared.drain.closing.cancel();
        self.closed().await;
    }

    /// Cancels all connections and waits briefly for them to close.
    pub async fn stop(self) {
        self.cancel();
        // Tasks that outlast the timeout are dropped with the runtime.
        let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, self.closed()).await;
    }

    fn cancel(&self) {
        for shared in self.earlier.iter().chain(self.contexts()) {
            shared.node.sources().own_listeners().remove(shared.listen);
            shared.client.stop.cancel();
        }
    }

    async fn closed(&self) {
        for shared in self.earlier.iter().chain(self.contexts()) {
            shared.client.tasks.close();
            shared.client.tasks.wait().await;
        }
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.cancel();
    }
}

async fn accept(shared: Arc<ProxyContext>, listener: TcpListener) {
    loop {
        let accepted = tokio::select! {
            biased;
            () = shared.drain.closing.cancelled() => return,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, _)) => {
                let shared = shared.current().await;
                let Some(permit) = shared.try_permit() else {
                    continue;
                };
                shared.stats.connections.add(1);
                keep_alive(&stream);
                let own = Arc::clone(&shared);
                shared.spawn(async move {
                    request_dispatch::serve_connection(&own, stream).await;
                    drop(permit);
                });
            }
            Err(error) => {
                warn!(%error, "cannot accept a connection to the proxy");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

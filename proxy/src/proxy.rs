//! Starts and stops the proxy, and accepts connections.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dfnode_node::Handle;
use dfnode_node::checkup::ProxyState;
use dfnode_node::outbound::{DialConfig, Dialer, TlsTrust, TrustError, keep_alive};
use tokio::net::TcpListener;
use tokio::time::sleep;
use tracing::{info, warn};

use crate::accept::entry;
use crate::bypass::ListUnshared;
use crate::config::Config;
use crate::intercept::ca::{Ca, CaError};
use crate::registry::base::Base;
use crate::shared::ProxyContext;
use crate::upstream::{Upstream, dial_config};

/// Delay after a failed `accept`, for example when file descriptors run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// How long shutdown waits for connections to close.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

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
    addr: SocketAddr,
}

fn mirror(config: &Config) -> Result<Base, StartError> {
    Base::of_url(&config.mirror_upstream).ok_or(StartError::MirrorUpstream)
}

fn state(shared: &ProxyContext) -> ProxyState {
    let mut tunnelled = shared.distrust.recent_hosts();
    tunnelled.extend(shared.hosts.wanting_certificates());
    ProxyState {
        addr: shared.listen,
        authority: shared.leaves().map(|leaves| leaves.ca().pem().to_owned()),
        tunnelled: tunnelled.iter().map(ToString::to_string).collect(),
    }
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
        let bind = |source| StartError::Bind {
            addr: config.listen,
            source,
        };
        let listener = TcpListener::bind(config.listen).await.map_err(bind)?;
        let listen = listener.local_addr().map_err(bind)?;
        let trust = TlsTrust::new(config.cacert.iter().map(Vec::as_slice))?;
        let dialer = Arc::new(Dialer::new(DialConfig {
            routes: Arc::clone(node.routes()),
            own: Some(listen),
            ..dial_config()
        }));
        let ca = Ca::load(&config.data)?;
        let upstream = Upstream::new(dialer, trust);
        let mirror = mirror(&config)?;
        let shared = Arc::new(ProxyContext::new(
            config, node, listen, upstream, mirror, ca,
        ));
        let stats = Arc::clone(&shared.stats);
        shared.node.show_metrics(move || stats.rows());
        let bypasses = Arc::clone(&shared.bypasses);
        let list = move |_, _: ListUnshared| std::future::ready(Ok(bypasses.unshared()));
        shared.node.offer(list);
        let weak = Arc::downgrade(&shared);
        shared
            .node
            .show_proxy(move || Some(state(&*weak.upgrade()?)));
        if shared.leaves().is_none() {
            info!(
                "no certificate authority yet (dfnode ca install): TLS connections are tunnelled, mirror mode works"
            );
        }
        if !listen.ip().is_loopback() {
            warn!(%listen, "anyone who can reach this address can use this host's network through the proxy");
        }
        shared.spawn(accept(Arc::clone(&shared), listener));
        Ok(Self {
            shared,
            addr: listen,
        })
    }

    /// Returns the listen address.
    pub const fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Applies the registries and rules of `config` to new connections and requests. Its other fields are ignored.
    pub fn update(&self, config: &Config) {
        self.shared.hosts.list(&config.registries);
        self.shared.rules.send_replace(config.rules.clone());
    }

    /// Refuses new pulls, and resolves when those under way have finished and all connections are closed.
    ///
    /// Clients decide how long that takes, so use a timeout and then [`stop`](Self::stop).
    pub async fn drain(&self) {
        self.shared.drain.finish_pulls().await;
        self.shared.tasks.close();
        self.shared.tasks.wait().await;
    }

    /// Cancels all connections and waits briefly for them to close.
    pub async fn stop(self) {
        self.shared.stop.cancel();
        self.shared.tasks.close();
        // Tasks that outlast the timeout are dropped with the runtime.
        let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, self.shared.tasks.wait()).await;
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.shared.stop.cancel();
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
                let Some(permit) = shared.try_permit() else {
                    continue;
                };
                shared.stats.connections.add(1);
                keep_alive(&stream);
                let own = Arc::clone(&shared);
                shared.spawn(async move {
                    entry::serve_connection(&own, stream).await;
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

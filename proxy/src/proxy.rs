//! Starts and stops the proxy, and accepts connections.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use dfnode_node::get::Caller;
use dfnode_node::outbound::{DialConfig, Dialer, TlsTrust, TrustError, UnusableProxy, keep_alive};
use dfnode_node::{Handle, ambient};
use rustls::crypto::CryptoProvider;
use tokio::net::TcpListener;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, info, warn};

use crate::authorization_cache::{AuthorizationCache, Key};
use crate::ca::{Ca, CaError};
use crate::config::{Config, Patience, Rule};
use crate::entry;
use crate::flight::Flights;
use crate::hosts::Hosts;
use crate::leaf::Leaves;
use crate::origin::{Authority, Origin};
use crate::stats::Stats;
use crate::token::Tokens;
use crate::upstream::{Upstream, dial_config};

/// Delay after a failed `accept`, for example when file descriptors run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// How often a proxy without a certificate authority looks for one.
const LOOK_AGAIN: Duration = Duration::from_secs(2);
/// How long shutdown waits for connections to close.
const FAREWELL: Duration = Duration::from_secs(2);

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
    /// The upstream proxy URL is unusable.
    #[error(transparent)]
    UpstreamProxy(#[from] UnusableProxy),
    /// The mirror's default upstream URL is unusable.
    #[error("the mirror's upstream must be an http:// or https:// URL with a host")]
    MirrorUpstream,
}

/// A running proxy. Dropping it stops it immediately.
#[derive(Debug)]
pub struct Proxy {
    shared: Arc<Shared>,
    addr: SocketAddr,
}

/// State shared by all connections.
pub(crate) struct Shared {
    pub(crate) node: Handle,
    /// The identity used for requests to the node.
    pub(crate) caller: Caller,
    pub(crate) listen: SocketAddr,
    pub(crate) upstream: Upstream,
    pub(crate) hosts: Hosts,
    pub(crate) probing: Flights<Authority>,
    pub(crate) authorizations: AuthorizationCache,
    pub(crate) asking: Flights<Key>,
    pub(crate) tokens: Tokens,
    pub(crate) rules: Vec<Rule>,
    pub(crate) prefetch: bool,
    pub(crate) patience: Patience,
    pub(crate) mirror: Origin,
    pub(crate) stats: Arc<Stats>,
    /// Permits for client connections and tunnels.
    room: Arc<Semaphore>,
    leaves: Mutex<Certificates>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shared")
            .field("listen", &self.listen)
            .finish_non_exhaustive()
    }
}

/// The certificate authority, loaded as soon as it exists.
struct Certificates {
    data: PathBuf,
    provider: Arc<CryptoProvider>,
    leaves: Option<Arc<Leaves>>,
    looked: Instant,
}

fn dialer(config: &Config, listen: SocketAddr) -> Result<Dialer, StartError> {
    let name = format!("dfnode-{:08x}", ambient::seed() >> 32);
    let config = DialConfig {
        proxy: config.upstream_proxy.clone(),
        direct: config.upstream_direct.clone(),
        own: Some((listen, name)),
        ..dial_config()
    };
    Ok(Dialer::new(config)?)
}

fn mirror(config: &Config) -> Result<Origin, StartError> {
    Origin::of_url(&config.mirror_upstream).ok_or(StartError::MirrorUpstream)
}

impl Proxy {
    /// Validates the upstream URLs in `config` without listening.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn check(config: &Config) -> Result<(), StartError> {
        dialer(config, config.listen)?;
        mirror(config).map(drop)
    }

    /// Listens, and serves until it is stopped.
    ///
    /// Must be called within a multi-threaded tokio runtime.
    ///
    /// # Errors
    /// See [`StartError`]; nothing is left running.
    pub async fn start(config: Config, node: Handle) -> Result<Self, StartError> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let bind = |source| StartError::Bind {
            addr: config.listen,
            source,
        };
        let listener = TcpListener::bind(config.listen).await.map_err(bind)?;
        let listen = listener.local_addr().map_err(bind)?;
        let trust = TlsTrust::new(config.cacert.iter().map(Vec::as_slice))?;
        let dialer = Arc::new(dialer(&config, listen)?);
        let ca = Ca::load(&config.data)?;
        let stats = Arc::new(Stats::default());
        let shown = Arc::clone(&stats);
        let mirror = mirror(&config)?;
        let shared = Arc::new(Shared {
            caller: Caller { uid: 0 },
            listen,
            upstream: Upstream::new(dialer, trust),
            hosts: Hosts::new(&config.registries),
            probing: Flights::default(),
            authorizations: AuthorizationCache::new(),
            asking: Flights::default(),
            tokens: Tokens::new(),
            rules: config.rules,
            prefetch: config.prefetch,
            patience: config.patience,
            mirror,
            stats,
            room: Arc::new(Semaphore::new(config.max_connections)),
            leaves: Mutex::new(Certificates {
                leaves: ca.map(|ca| Arc::new(Leaves::new(ca, Arc::clone(&provider)))),
                data: config.data,
                provider,
                looked: Instant::now(),
            }),
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
            node,
        });
        shared.node.show_metrics(move || shown.rows());
        if shared.leaves().is_none() {
            info!(
                "no certificate authority yet (dfnode ca install): TLS connections pass unopened, mirror mode works"
            );
        }
        if !listen.ip().is_loopback() {
            warn!(%listen, "whoever reaches this address can use this host's network through the proxy");
        }
        tokio::spawn(accept(Arc::clone(&shared), listener));
        Ok(Self {
            shared,
            addr: listen,
        })
    }

    /// Returns the listen address.
    pub const fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Cancels all connections and waits briefly for them to close.
    pub async fn stop(self) {
        self.shared.stop.cancel();
        self.shared.tasks.close();
        // Tasks that outlast the timeout are dropped with the runtime.
        let _ = tokio::time::timeout(FAREWELL, self.shared.tasks.wait()).await;
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.shared.stop.cancel();
    }
}

impl Shared {
    /// Takes a connection permit. At the limit, counts a refusal and returns `None`.
    pub(crate) fn place(&self) -> Option<OwnedSemaphorePermit> {
        let place = Arc::clone(&self.room).try_acquire_owned().ok();
        if place.is_none() {
            self.stats.refused.add(1);
        }
        place
    }

    /// Spawns a task that is cancelled when the proxy stops.
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop.clone();
        self.tasks.spawn(async move {
            let _ = stop.run_until_cancelled(work).await;
        });
    }

    /// Returns the cache of host certificates, if a certificate authority exists.
    pub(crate) fn leaves(&self) -> Option<Arc<Leaves>> {
        let mut certificates = self.leaves.lock().unwrap_or_else(PoisonError::into_inner);
        if certificates.leaves.is_none() && certificates.looked.elapsed() >= LOOK_AGAIN {
            certificates.looked = Instant::now();
            match Ca::load(&certificates.data) {
                Ok(Some(ca)) => {
                    info!("found a certificate authority: registries' TLS connections are opened");
                    let leaves = Leaves::new(ca, Arc::clone(&certificates.provider));
                    certificates.leaves = Some(Arc::new(leaves));
                }
                Ok(None) => {}
                Err(error) => debug!(%error, "the certificate authority cannot be used"),
            }
        }
        certificates.leaves.clone()
    }
}

async fn accept(shared: Arc<Shared>, listener: TcpListener) {
    loop {
        let accepted = tokio::select! {
            biased;
            () = shared.stop.cancelled() => return,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, _)) => {
                let Some(place) = shared.place() else {
                    continue;
                };
                shared.stats.connections.add(1);
                keep_alive(&stream);
                let own = Arc::clone(&shared);
                shared.spawn(async move {
                    entry::converse(&own, stream).await;
                    drop(place);
                });
            }
            Err(error) => {
                warn!(%error, "cannot take a connection to the proxy");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

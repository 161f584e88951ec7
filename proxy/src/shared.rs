//! State shared by all connections. This module must not depend on any request handler.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use dfnode_node::Handle;
use dfnode_node::get::{ByteStream, Caller, Fetch, GetError};
use dfnode_node::hooks::Blocked;
use dfnode_node::outbound::Allowlist;
use dfnode_tracker::{TaskId, VersionId};
use rustls::crypto::CryptoProvider;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, info, warn};

use crate::bypass::Bypasses;
use crate::config::{Config, Rule, Timeouts};
use crate::drain::Drain;
use crate::hub::Hubs;
use crate::intercept::ca::Ca;
use crate::intercept::distrust::Distrust;
use crate::intercept::hosts::Hosts;
use crate::intercept::leaf::LeafCache;
use crate::keyed_lock::KeyedLocks;
use crate::origin::{Authority, Origin, Scheme};
use crate::pulls::Pulls;
use crate::recent::Recent;
use crate::registry::authorization_cache::{AuthorizationCache, Key};
use crate::registry::base::Base;
use crate::registry::images::Images;
use crate::registry::path::ContentPath;
use crate::registry::sha512::CorruptBlobs;
use crate::registry::token_state::Tokens;
use crate::s3::Stores;
use crate::stats::Stats;
use crate::tools::{Servers, StoreUrl, Tools};
use crate::trace_parent;
use crate::upstream::Upstream;
use crate::usage::Accounts;

/// How long a client may try to resume a response that was aborted for its wrong bytes.
const SPOILT_TTL: Duration = Duration::from_mins(10);

/// State shared by all connections.
pub(crate) struct ProxyContext {
    pub(crate) node: Handle,
    /// The identity used for requests to the node.
    pub(crate) caller: Caller,
    pub(crate) listen: SocketAddr,
    pub(crate) upstream: Upstream,
    /// Set for the listener for pods, whose `upstream` has it too.
    pub(crate) allowlist: Option<Arc<Allowlist>>,
    /// The version of each file that its source last gave to a pod.
    pub(crate) given_to_pods: Recent<TaskId, VersionId>,
    pub(crate) hosts: Hosts,
    pub(crate) distrust: Distrust,
    pub(crate) probing: KeyedLocks<Authority>,
    pub(crate) authorizations: AuthorizationCache,
    pub(crate) authorizing: KeyedLocks<Key>,
    pub(crate) corrupt_blobs: CorruptBlobs,
    pub(crate) tokens: Tokens,
    pub(crate) images: Images,
    pub(crate) rules: watch::Sender<Vec<Rule>>,
    servers: watch::Sender<Arc<Servers>>,
    pub(crate) hubs: Hubs,
    pub(crate) stores: Stores,
    /// The tasks that have delivered bytes for one of many ranges within the stall timeout.
    pub(crate) advancing: Recent<TaskId>,
    /// The content, by its version, of which a client has got bytes that then failed their digest.
    pub(crate) spoilt: Recent<VersionId>,
    pub(crate) accounts: Arc<Accounts>,
    pub(crate) prefetch: bool,
    pub(crate) timeouts: Timeouts,
    /// The upstream of mirror requests that name none.
    pub(crate) mirror: Base,
    pub(crate) stats: Arc<Stats>,
    pub(crate) bypasses: Arc<Bypasses>,
    pub(crate) pulls: Arc<Pulls>,
    /// Permits for client connections and tunnels.
    permits: Arc<Semaphore>,
    leaves: Mutex<Certificates>,
    pub(crate) drain: Drain,
    pub(crate) tasks: TaskTracker,
    pub(crate) stop: CancellationToken,
}

impl std::fmt::Debug for ProxyContext {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ProxyContext")
            .field("listen", &self.listen)
            .finish_non_exhaustive()
    }
}

/// The certificate authority, loaded as soon as it exists.
struct Certificates {
    data: PathBuf,
    provider: Arc<CryptoProvider>,
    leaves: Option<Arc<LeafCache>>,
}

impl ProxyContext {
    pub(crate) fn new(
        config: Config,
        node: Handle,
        listen: SocketAddr,
        upstream: Upstream,
        mirror: Base,
        ca: Option<Ca>,
    ) -> Self {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        Self {
            caller: Caller { uid: 0 },
            listen,
            upstream,
            allowlist: None,
            given_to_pods: Recent::new(Duration::MAX),
            hosts: Hosts::new(&config.registries),
            distrust: Distrust::default(),
            probing: KeyedLocks::default(),
            authorizations: AuthorizationCache::new(node.metrics().clone()),
            authorizing: KeyedLocks::default(),
            corrupt_blobs: CorruptBlobs::default(),
            tokens: Tokens::new(),
            images: Images::new(),
            rules: watch::Sender::new(config.rules),
            servers: watch::Sender::new(Arc::new(Servers::of(&Tools::default(), false))),
            hubs: Hubs::default(),
            stores: Stores::default(),
            spoilt: Recent::new(SPOILT_TTL),
            advancing: Recent::new(config.timeouts.node),
            accounts: Arc::default(),
            prefetch: config.prefetch,
            timeouts: config.timeouts,
            mirror,
            stats: Arc::default(),
            bypasses: Arc::new(Bypasses::new(node.metrics().clone())),
            pulls: Arc::default(),
            permits: Arc::new(Semaphore::new(config.max_connections)),
            leaves: Mutex::new(Certificates {
                leaves: ca.map(|ca| Arc::new(LeafCache::new(ca, Arc::clone(&provider)))),
                data: config.data,
                provider,
            }),
            drain: Drain::default(),
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
            node,
        }
    }

    pub(crate) fn servers(&self) -> Arc<Servers> {
        Arc::clone(&self.servers.borrow())
    }

    /// Applies `tools` to new connections and requests.
    pub(crate) fn set_tools(&self, tools: &Tools) {
        let servers = Servers::of(tools, self.allowlist.is_some());
        self.hosts.list_for_tools(servers.hosts.clone());
        self.servers.send_replace(Arc::new(servers));
        let has_tls = |store: &StoreUrl| store.0.origin.scheme == Scheme::Https;
        if tools.packages || tools.stores.iter().any(has_tls) {
            self.create_authority();
        }
    }

    /// Creates the certificate authority unless it exists. No trust store is changed.
    pub(crate) fn create_authority(&self) {
        let certificates = self.leaves.lock().unwrap_or_else(PoisonError::into_inner);
        if certificates.leaves.is_none()
            && let Err(error) = Ca::load_or_create(&certificates.data)
        {
            warn!(%error, "cannot create a certificate authority; TLS connections are tunnelled");
        }
    }

    /// Starts a download of a resource or range on the node.
    pub(crate) async fn download(
        &self,
        mut get: Fetch,
        range: Option<(u64, Option<u64>)>,
    ) -> Result<ByteStream, GetError> {
        // The node fetches only the requested range, so prefetching requests everything.
        get.range = range.filter(|_| !self.prefetch);
        if let Some((allowlist, origin)) = self.allowlist.as_ref().zip(Origin::of_url(&get.url))
            && let Err(error) = allowlist.check(&origin.authority, [])
        {
            let what = error.to_string();
            return Err(GetError::Usage { what });
        }
        let fetch = get
            .with_allowlist(self.allowlist.clone())
            .for_proxy(trace_parent::current());
        let download = self.node.fetch(self.caller, fetch).await?;
        let mut stream = ByteStream::new(download, range, self.timeouts.node);
        stream.set_lingers(self.prefetch);
        Ok(stream)
    }

    /// Checks a path at `origin`, and the digest in it, against the operators' blocks.
    pub(crate) fn check_blocks(&self, origin: &Origin, path: &str) -> Result<(), Blocked> {
        let policy = self.node.hooks().policy();
        if !policy.has_blocks() {
            return Ok(());
        }
        let digest = ContentPath::of(path).and_then(|path| path.digest());
        digest.map_or(Ok(()), |digest| policy.check_digest(&digest))?;
        origin
            .url(path)
            .map_or(Ok(()), |url| policy.check_url(&url))
    }

    /// Takes a connection permit. At the limit, counts a refusal and returns `None`.
    pub(crate) fn try_permit(&self) -> Option<OwnedSemaphorePermit> {
        let permit = Arc::clone(&self.permits).try_acquire_owned().ok();
        if permit.is_none() {
            self.stats.refused.add(1);
        }
        permit
    }

    /// Spawns a task that is cancelled when the proxy stops.
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop.clone();
        self.tasks.spawn(async move {
            let _ = stop.run_until_cancelled(work).await;
        });
    }

    /// Returns the cache of host certificates, if a certificate authority exists.
    ///
    /// Until one exists, every call looks for it, so that the first pull after `dfnode setup` is shared.
    pub(crate) fn leaves(&self) -> Option<Arc<LeafCache>> {
        let mut certificates = self.leaves.lock().unwrap_or_else(PoisonError::into_inner);
        if certificates.leaves.is_none() {
            match Ca::load(&certificates.data) {
                Ok(Some(ca)) => {
                    info!(
                        "found a certificate authority: registries' TLS connections are intercepted"
                    );
                    let leaves = LeafCache::new(ca, Arc::clone(&certificates.provider));
                    certificates.leaves = Some(Arc::new(leaves));
                }
                Ok(None) => {}
                Err(error) => debug!(%error, "the certificate authority cannot be used"),
            }
        }
        certificates.leaves.clone()
    }
}

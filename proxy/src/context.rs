//! State shared by all connections. This module must not depend on any request handler.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dfnode_content::catalogue::notes::Notes;
use dfnode_content::registry::authorization_cache::Key;
use dfnode_content::registry::{BaseUrl, RegistrySession};
use dfnode_content::upstream::credential::CredentialFingerprint;
use dfnode_content::upstream::{Client, Event, ExpiringMap, KeyedLocks};
use dfnode_node::Handle;
use dfnode_node::outbound::{Allowlist, TrustError};
use dfnode_source::share::DigestAddress;
use dfnode_tracker::{TaskId, VersionId};
use hyper::Request;
use parking_lot::Mutex;
use rustls::crypto::CryptoProvider;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tracing::{debug, info, warn};

use crate::bypass::{Bypass, Bypasses};
use crate::config::{Config, Rule, Timeouts};
use crate::drain::Drain;
use crate::hub::HubState;
use crate::intercept::ca::Ca;
use crate::intercept::leaf::LeafCache;
use crate::intercept::rejections::CertificateRejections;
use crate::origin::{Authority, Origin, Scheme};
use crate::pull_stats::Pulls;
use crate::s3::{Grants, Readers};
use crate::serve::bad_sha512_copies::CorruptBlobs;
use crate::serve::shared_image::Layout;
use crate::setup_warnings::SetupCheckState;
use crate::stats::Stats;
use crate::tools::{ServerIndex, StoreUrl, Tools};
use crate::user_accounting::Accounts;

/// How long a client may try to resume a response that was aborted for its wrong bytes.
const SPOILT_TTL: Duration = Duration::from_mins(10);
/// How long a file's ranges are served from the cache, after its server has ignored one.
const WITHOUT_RANGES_TTL: Duration = Duration::from_mins(10);
/// How long a repository's blobs are not claimed, after one claim has failed.
const UNCLAIMED_TTL: Duration = Duration::from_secs(10);

/// How long the list of a shared image stays in memory, and how many do.
const LAYOUT_TTL: Duration = Duration::from_mins(10);
const MAX_LAYOUTS: usize = 256;

/// State shared by all connections.
pub(crate) struct ProxyContext {
    pub(crate) node: Handle,
    pub(crate) listen: SocketAddr,
    /// The client for upstreams. On a listener for pods it has an allowlist.
    pub(crate) client: Arc<Client>,
    pub(crate) registries: Arc<RegistrySession>,
    /// The version of each file that its source last gave to a pod.
    pub(crate) given_to_pods: ExpiringMap<TaskId, VersionId>,
    /// The confirmed version of a public file that a client got last, by the hash of its URL.
    pub(crate) last_given: ExpiringMap<[u8; 32], VersionId>,
    /// The files whose server has ignored a range, by the hash of their URL.
    pub(crate) without_ranges: ExpiringMap<[u8; 32]>,
    /// The repositories whose last claim has failed, usually because the cluster had the blob or was reading it.
    pub(crate) unclaimed: ExpiringMap<(Origin, String)>,
    /// The folders of the shared images that were pulled last.
    pub(crate) image_layouts: ExpiringMap<DigestAddress, Arc<Layout>>,
    pub(crate) distrust: CertificateRejections,
    pub(crate) reviews: SetupCheckState,
    pub(crate) probing: KeyedLocks<Authority>,
    pub(crate) corrupt_blobs: CorruptBlobs,
    pub(crate) rules: watch::Sender<Vec<Rule>>,
    servers: watch::Sender<Arc<ServerIndex>>,
    pub(crate) hubs: HubState,
    pub(crate) notes: Arc<Notes>,
    pub(crate) s3_grants: Grants,
    pub(crate) s3_readers: Readers,
    /// The tasks that have delivered bytes for one of many ranges within the stall timeout.
    pub(crate) advancing: ExpiringMap<TaskId>,
    /// The content, by its version, of which a client has got bytes that then failed their digest.
    pub(crate) spoilt: ExpiringMap<VersionId>,
    pub(crate) accounts: Arc<Accounts>,
    pub(crate) timeouts: Timeouts,
    /// The upstream of mirror requests that name none.
    pub(crate) mirror: BaseUrl,
    pub(crate) stats: Arc<Stats>,
    pub(crate) bypasses: Arc<Bypasses>,
    pub(crate) pulls: Arc<Pulls>,
    /// Permits for client connections and tunnels.
    permits: Arc<Semaphore>,
    leaves: Mutex<LazyCa>,
    pub(crate) drain: Arc<Drain>,
    pub(crate) succession: watch::Sender<CurrentContext>,
}

/// Which context takes a listener's new requests. A context belongs to one node, but connections outlast its restart.
#[derive(Clone)]
pub(crate) enum CurrentContext {
    /// This one.
    Serving,
    /// None, until the next node has started.
    Paused,
    /// That of the next node.
    Replaced(Arc<ProxyContext>),
}

impl std::fmt::Debug for ProxyContext {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ProxyContext")
            .field("listen", &self.listen)
            .finish_non_exhaustive()
    }
}

/// The certificate authority, loaded as soon as it exists.
struct LazyCa {
    data: PathBuf,
    provider: Arc<CryptoProvider>,
    leaves: Option<Arc<LeafCache>>,
}

impl ProxyContext {
    /// Creates the context of the listener at `config.listen`. A listener for pods shares the counters of the `main`
    /// one.
    pub(crate) fn new(
        config: Config,
        node: Handle,
        allowlist: Option<Arc<Allowlist>>,
        main: Option<&Self>,
        mirror: BaseUrl,
        ca: Option<Ca>,
        drain: Arc<Drain>,
    ) -> Result<Self, TrustError> {
        let provider = dfnode_http::crypto_provider();
        let counts = match main {
            Some(main) => (Arc::clone(&main.stats), Arc::clone(&main.bypasses)),
            None => (
                Arc::default(),
                Arc::new(Bypasses::new(node.metrics().clone(), &config.data)),
            ),
        };
        let (stats, bypasses) = counts.clone();
        let count = Box::new(move |event: Event<'_>| match event {
            Event::AuthorizationCheck => stats.authorisations.add(1),
            Event::OutageResponse => stats.outage_responses.add(1),
            Event::UntrustedHost(host) => bypasses.add(host, Bypass::UntrustedHost),
        });
        let client = Client::new(config.client(), node.clone(), allowlist, count)?;
        let client = Arc::new(client);
        Ok(Self {
            listen: config.listen,
            registries: RegistrySession::new(Arc::clone(&client)),
            notes: Notes::new(node.clone(), client.tasks.clone(), client.stop.clone()),
            client,
            given_to_pods: ExpiringMap::new(Duration::MAX),
            last_given: ExpiringMap::new(Duration::from_hours(24)),
            without_ranges: ExpiringMap::new(WITHOUT_RANGES_TTL),
            unclaimed: ExpiringMap::new(UNCLAIMED_TTL),
            image_layouts: ExpiringMap::with_limit(LAYOUT_TTL, MAX_LAYOUTS),
            distrust: CertificateRejections::default(),
            reviews: SetupCheckState::default(),
            probing: KeyedLocks::default(),
            corrupt_blobs: CorruptBlobs::default(),
            rules: watch::Sender::new(config.rules),
            servers: watch::Sender::new(Arc::new(ServerIndex::of(&Tools::default(), false))),
            hubs: HubState::default(),
            s3_grants: Grants::default(),
            s3_readers: Readers::default(),
            spoilt: ExpiringMap::new(SPOILT_TTL),
            advancing: ExpiringMap::new(config.timeouts.node),
            accounts: Arc::default(),
            timeouts: config.timeouts,
            mirror,
            stats: counts.0,
            bypasses: counts.1,
            pulls: Arc::default(),
            permits: Arc::new(Semaphore::new(config.max_connections)),
            leaves: Mutex::new(LazyCa {
                leaves: ca.map(|ca| Arc::new(LeafCache::new(ca, Arc::clone(&provider)))),
                data: config.data,
                provider,
            }),
            drain,
            succession: watch::Sender::new(CurrentContext::Serving),
            node,
        })
    }

    /// Returns the context for a new request to this listener. Waits while the node restarts.
    pub(crate) async fn current(self: &Arc<Self>) -> Arc<Self> {
        let mut context = Arc::clone(self);
        loop {
            let mut changes = context.succession.subscribe();
            let succession = changes.borrow_and_update().clone();
            match succession {
                CurrentContext::Serving => return context,
                CurrentContext::Paused => _ = changes.changed().await,
                CurrentContext::Replaced(next) => context = next,
            }
        }
    }

    pub(crate) fn servers(&self) -> Arc<ServerIndex> {
        Arc::clone(&self.servers.borrow())
    }

    /// Applies `tools` to new connections and requests.
    pub(crate) fn set_tools(&self, tools: &Tools) {
        let servers = ServerIndex::of(tools, self.client.allowlist.is_some());
        self.client.hosts.list_for_tools(servers.hosts.clone());
        self.node.hooks().policy().set_servers(servers.named());
        self.servers.send_replace(Arc::new(servers));
        let has_tls = |store: &StoreUrl| store.0.origin.scheme == Scheme::Https;
        if tools.packages || tools.stores.iter().any(has_tls) {
            self.create_authority();
        }
    }

    /// Creates the certificate authority unless it exists. No trust store is changed.
    pub(crate) fn create_authority(&self) {
        let certificates = self.leaves.lock();
        if certificates.leaves.is_none()
            && let Err(error) = Ca::load_or_create(&certificates.data)
        {
            warn!(%error, "cannot create a certificate authority; TLS connections are tunnelled");
        }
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
        self.client.spawn(Box::pin(work));
    }

    /// The key under which a registry's authorization of `request` is remembered.
    pub(crate) fn authorization_of(&self, origin: &Origin, request: &Request<()>) -> Key {
        let authorizations = &self.registries.authorizations;
        let credential = CredentialFingerprint::of(request.headers(), authorizations.hash_key());
        let target = request.uri().path_and_query();
        authorizations.key(credential, origin, target.map_or("", |it| it.as_str()))
    }

    /// Returns the cache of host certificates, if a certificate authority exists.
    ///
    /// Until one exists, every call looks for it, so that the first pull after `dfnode setup` is shared.
    pub(crate) fn leaves(&self) -> Option<Arc<LeafCache>> {
        let mut certificates = self.leaves.lock();
        if certificates.leaves.is_none() {
            match Ca::load(&certificates.data) {
                Ok(Some(ca)) => {
                    info!(
                        "found a certificate authority: dockerd shares its pulls once the system trusts the authority and dockerd is restarted with HTTPS_PROXY=http://{}",
                        self.listen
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

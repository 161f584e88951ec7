//! Starts and stops a node.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dfnode_api::get::Role;
use dfnode_api::policy::Policy;
use dfnode_api::sources::Sources;
use dfnode_base::ambient::{self, Clock};
use dfnode_base::folder;
use dfnode_base::metrics::Metrics;
use dfnode_credentials::LookupContext;
use dfnode_gossip::{Gossip, Member, Now};
use dfnode_http::Routes;
use dfnode_source::Source;
use dfnode_source::parent::ParentConfig;
use dfnode_store::notes::store::NoteStore;
use dfnode_store::{Opened, Store, StoreEvent, StoredTasks, clear, remove_oldest_file};
use dfnode_tracker::LocalTracker;
use dfnode_transport::compression::Compression;
use dfnode_transport::discovery::{Discovery, DiscoveryConfig, MdnsConfig};
use dfnode_transport::identity::{Identity, libp2p_peer_of};
use dfnode_transport::{BindError, Incoming, Transport, TransportConfig};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{info, warn};

use crate::answers::Answers;
use crate::callbacks::loop_shared_state::LoopSharedState;
use crate::checkup::Checker;
use crate::config::{CACHE_FOLDER, Config, FOLDER_MODE};
use crate::driver::{
    Activity, COMMANDS_AHEAD, Driver, GENERATION_FILE, Inputs, Joining, Limits, NodeInfo,
    SharedHandles, Stats, next_generation, previous_id,
};
use crate::faults::Faults;
use crate::handle::Handle;
use crate::host_local_urls::HostLocalClassifier;
use crate::ops::{self, HandlerContext};
use crate::packs::{self, Packs};
use crate::removal_history::RemovalHistory;
use crate::settings::Settings;
use crate::startup::error::StartError;
use crate::startup::full_disk;
use crate::startup::listeners::Listeners;

/// Key derivation context for hashing credentials.
const CREDENTIAL_PURPOSE: &str = "dfnode 1 credential hash";
/// Key derivation context for hashing URLs.
const URL_PURPOSE: &str = "dfnode 1 url hash";
/// How long shutdown waits for background tasks.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// Settings that must hold from a node's first connection and are not in [`Config`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct StartOptions {
    /// The upstream proxy rules, which replace the proxy settings of [`Config::source`].
    pub routes: Arc<Routes>,
    /// Whether blocks travel only inside TLS, instead of in dfnode's own records. That needs more CPU time and rules
    /// out compression. Default: no.
    pub standard_tls: bool,
    /// A folder in which the control socket is offered once more, apart from the keys and the cache. Default: none.
    pub extra_socket: Option<PathBuf>,
    /// Nodes of another cluster, which are asked for bytes before a source is. Default: none.
    pub parents: Option<ParentConfig>,
    /// The root folder of a containerd whose layers a daemon offers to the cluster, without a copy. Default: none.
    pub containerd_root: Option<PathBuf>,
    /// The settings with which the status page also accepts TLS on its port. Default: none.
    pub status_tls: Option<Arc<rustls::ServerConfig>>,
    /// The decisions of the cluster's operators.
    #[doc(hidden)]
    pub policy: Option<Arc<Policy>>,
    /// Whether commands, HTTP requests and members' requests wait for [`crate::internal_api::Hooks::start_answering`].
    #[doc(hidden)]
    pub answers_later: bool,
    /// Whether the node joins only once it has its card. Members take a node without one for an older release.
    #[doc(hidden)]
    pub awaits_card: bool,
    /// How long downloads wait for a silent join address, if its node may be starting too.
    #[doc(hidden)]
    pub join_patience: Duration,
}

impl StartOptions {
    /// The defaults, with `routes`.
    pub const fn new(routes: Arc<Routes>) -> Self {
        Self {
            routes,
            standard_tls: false,
            extra_socket: None,
            parents: None,
            containerd_root: None,
            status_tls: None,
            policy: None,
            answers_later: false,
            awaits_card: false,
            join_patience: Duration::ZERO,
        }
    }
}

/// A running node. Dropping it stops it immediately, without notifying its peers.
#[derive(Debug)]
pub struct Node {
    handle: Handle,
    store: Arc<Store>,
    transport: Transport,
    looping: JoinHandle<()>,
    tasks: TaskTracker,
    stop: CancellationToken,
    listen: SocketAddr,
    status: Option<SocketAddr>,
}

impl Node {
    /// Opens the store, the peer port and the control socket, and starts looking for the cluster.
    ///
    /// Must be called within a multi-threaded tokio runtime.
    ///
    /// # Errors
    /// See [`StartError`]; nothing is left running.
    pub async fn start(config: Config) -> Result<Self, StartError> {
        let routes = config.source.routes()?;
        Self::start_with_routes(config, routes).await
    }

    /// Like [`Node::start`], with `routes` instead of the proxy settings of `config.source`.
    ///
    /// # Errors
    /// See [`StartError`]; nothing is left running.
    pub async fn start_with_routes(
        config: Config,
        routes: Arc<Routes>,
    ) -> Result<Self, StartError> {
        Self::start_with(config, StartOptions::new(routes)).await
    }

    /// Like [`Node::start`], with `options`.
    ///
    /// # Errors
    /// See [`StartError`]; nothing is left running.
    pub async fn start_with(config: Config, options: StartOptions) -> Result<Self, StartError> {
        let cache = config.data.join(CACHE_FOLDER);
        for _ in 0..full_disk::MAX_REMOVED_FILES {
            match Self::begin(config.clone(), &options).await {
                // Some file systems need free space even to open a file, so evict from the cache and retry.
                Err(error)
                    if full_disk::can_cache_make_room(&error, &cache)
                        && remove_oldest_file(&cache, has_record(&config.data)) => {}
                outcome => return outcome,
            }
        }
        Self::begin(config, &options).await
    }

    /// Empties the cache in the data folder of a node that will not run again.
    ///
    /// # Errors
    ///
    /// If a node is running there, or on an I/O error.
    pub fn remove_cache(data: &Path) -> io::Result<()> {
        clear(&data.join(CACHE_FOLDER))?;
        // Most nodes have none.
        let _ = std::fs::remove_dir_all(data.join(packs::FOLDER));
        Ok(())
    }

    #[dfnode_base::compiled_once(Sync)]
    async fn begin(config: Config, options: &StartOptions) -> Result<Self, StartError> {
        let now = Clock::now();
        let resources = StartupResources::open(&config, options)?;
        let listeners = Listeners::bind(&config, options).await?;
        let listen = resources.transport.local_addr();
        let status = listeners.status_addr();
        let about = node_info(&config, now, listen, status);
        let (commands, commanded) = mpsc::channel(COMMANDS_AHEAD);
        let (settings, watched) = watch::channel(Settings::of(&config));
        let context = resources.context(&config, options, about, watched);
        if let Some(parents) = context.parents.clone() {
            context.spawn(async move { parents.keep_checking().await });
        }
        let store = Arc::new(resources.store.clone());
        let (found, layers) = watch::channel(ops::Layers::default());
        let cacert = config.source.cacert.clone();
        let lookups = LookupContext::of_process(Arc::clone(&options.routes), cacert);
        let ops = Arc::new(HandlerContext {
            layers,
            offering: tokio::sync::Mutex::default(),
            output_offers: crate::offered_files::OutputOffers::new(context.about.role),
            table: ops::Table::default(),
            commands,
            checker: Checker::new(&config, settings.subscribe()),
            parents: context.parents.clone(),
            host_local: Arc::clone(&context.here),
            sources: Sources::new(context.source.clone(), lookups),
            settings: settings.subscribe(),
            store: Arc::downgrade(&store),
            range_readers: crate::sparse::RangeReadHistory::default(),
            silent: ops::SilentMembers::default(),
            packs: Packs::new((!config.labels.leech).then(|| context.limits.upload.clone())),
            notes: Arc::new(NoteStore::new(
                &config.data,
                context.removals.url_keys.clone(),
                context.metrics.clone(),
            )),
            removals: Arc::clone(&context.removals),
            answers: Arc::clone(&context.answers),
            policy: Arc::clone(&context.policy),
            news: Arc::clone(&context.news),
            stats: Arc::clone(&context.stats),
            traces: Arc::clone(&context.traces),
            data: config.data.clone(),
            metrics: context.metrics.clone(),
            joined: context.joined.clone(),
            stopping: CancellationToken::new(),
            started: CancellationToken::new(),
            has_twin: context.transport.twins().found.clone(),
            leave: context.leave.clone(),
            further_warnings: OnceLock::new(),
            observer: OnceLock::new(),
        });
        ops.table.add(ops::rows(&Arc::downgrade(&ops)));
        let _ = context.news.unpacker.set(Box::new(Arc::downgrade(&ops)));
        let handle = Handle {
            ops,
            me: context.me,
            activity: Arc::clone(&context.activity),
            space_watches: context.store.space_watches(),
            metrics: context.metrics.clone(),
            settings,
            routes: Arc::clone(&options.routes),
            store: Arc::downgrade(&store),
        };
        let (gossip, tracker) = resources.machines(&config, now);
        let joining = Joining::new(now, &config, options.awaits_card, options.join_patience);
        let discovery = start_discovery(&config, &joining, &resources.transport);
        let transport = resources.transport;
        let lanes = transport.lane_budget();
        context.metrics.add_rows(move || lanes.rows());
        let (tasks, stop) = (context.tasks.clone(), context.stop.clone());
        tasks.spawn(Arc::clone(&handle.ops.notes).save_changes(stop.clone()));
        tasks.spawn(Arc::clone(&context.answers).save_changes(stop.clone()));
        context.spawn(ops::spread_answers(Arc::downgrade(&handle.ops)));
        let root = options.containerd_root.clone();
        ops::watch_containerd(&handle.ops, &context, root, found);
        if !options.answers_later {
            handle.hooks().start_answering();
        }
        listeners.serve(&context, &handle);
        let inputs = Inputs {
            commands: commanded,
            incoming: resources.incoming,
            discovery,
            stored: resources.events,
        };
        let driver = Driver::new(context, gossip, tracker, joining, inputs);
        let looping = tokio::spawn(Box::pin(driver.run(resources.stored)));
        Ok(Self {
            handle,
            store,
            transport,
            looping,
            tasks,
            stop,
            listen,
            status,
        })
    }

    /// Returns a cloneable handle to the node.
    pub fn handle(&self) -> Handle {
        self.handle.clone()
    }

    /// Has no effect: an output is never a link to the cache file.
    pub const fn set_lends(&self, _lends: bool) {}

    /// Sets whether blocks for peers are compressed where the link is the limit. Default: yes.
    pub fn set_compresses(&self, compresses: bool) {
        let settings = &self.handle.settings;
        settings.send_modify(|settings| settings.set_compresses(compresses));
    }

    /// The address on which the node listens for peers.
    pub const fn listen_addr(&self) -> SocketAddr {
        self.listen
    }

    /// The address of the status page, if enabled.
    pub const fn status_addr(&self) -> Option<SocketAddr> {
        self.status
    }

    /// Waits until the node has been shut down, has notified its peers and has flushed its store.
    pub async fn stopped(mut self) {
        // A panic in the loop has already been reported. Clean up regardless.
        let _ = (&mut self.looping).await;
        self.end().await;
        self.store.recall_drafts().await;
        self.store.flush().await;
        info!("node stopped");
    }

    /// Stops the node without notifying its peers, as a crash would. Returns when its folder is free again.
    pub async fn kill(mut self) {
        self.stop.cancel();
        let _ = (&mut self.looping).await;
        self.end().await;
    }

    #[dfnode_base::compiled_once(Sync)]
    async fn end(&self) {
        self.stop.cancel();
        self.transport.shutdown().await;
        self.tasks.close();
        if tokio::time::timeout(SHUTDOWN_TIMEOUT, self.tasks.wait())
            .await
            .is_err()
        {
            warn!("some of the node's tasks did not end in time");
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

/// The store, identity and sockets that a node opens at startup.
struct StartupResources {
    store: Store,
    stored: StoredTasks,
    events: mpsc::UnboundedReceiver<StoreEvent>,
    identity: Identity,
    generation: u64,
    source: Source,
    transport: Transport,
    incoming: Incoming,
}

impl StartupResources {
    fn open(config: &Config, options: &StartOptions) -> Result<Self, StartError> {
        let unusable = |path: PathBuf| move |source| StartError::Folder { path, source };
        folder::make_trusted(&config.data, FOLDER_MODE).map_err(unusable(config.data.clone()))?;
        // The store's lock comes first: two nodes must not share a folder, a key or a generation.
        let cache = config.data.join(CACHE_FOLDER);
        let (Opened { store, events, .. }, mut stored) =
            Store::open_lazily(&cache, config.store.clone(), has_record(&config.data))?;
        let identity = Identity::load_or_create(&config.data)?;
        let me = identity.peer();
        let sign = |bytes: &[u8]| identity.sign(bytes);
        store.adopt_previous(&mut stored, |task| previous_id(me, task), me, sign);
        store.open_packs(config.data.join(packs::FOLDER));
        store.begin_evicting();
        if config.role == Role::Embedded {
            store.write_once();
        }
        let path = config.data.join(GENERATION_FILE);
        let generation = next_generation(&path).map_err(unusable(path))?;
        let source = Source::with_routes(&config.source, &options.routes)?;
        let (transport, incoming) = bind(config, &identity, options.standard_tls)?;
        Ok(Self {
            store,
            stored,
            events,
            identity,
            generation,
            source,
            transport,
            incoming,
        })
    }

    fn machines(&self, config: &Config, now: Now) -> (Gossip, LocalTracker) {
        let me = Member {
            peer: self.identity.peer(),
            addrs: self.transport.advertised(),
            generation: self.generation,
            labels: config.labels,
        };
        let stored = self.stored.len();
        info!(peer = %me.peer.short(), addrs = ?me.addrs, stored, "node starts");
        let tracking = dfnode_tracker::Config {
            leech: config.labels.leech,
            zone: config.labels.zone,
            ..config.tracker.clone()
        };
        let tracker = LocalTracker::new(&tracking, me.peer, ambient::seed());
        (
            Gossip::new(config.gossip.clone(), me, ambient::seed(), now),
            tracker,
        )
    }

    fn context(
        &self,
        config: &Config,
        options: &StartOptions,
        about: NodeInfo,
        settings: watch::Receiver<Settings>,
    ) -> SharedHandles {
        let metrics = Metrics::new();
        crate::telemetry::completion::show_failures(&metrics);
        let read = settings.clone();
        let (me, parents) = (self.identity.peer(), options.parents.as_ref());
        let url_keys = config.keys.accepted().map(|key| key.derive(URL_PURPOSE));
        let news = Arc::new(LoopSharedState::new(Arc::clone(options.routes.incidents())));
        let credential_key = config.keys.current().derive(CREDENTIAL_PURPOSE);
        let clock = self.store.clock();
        let answers = Answers::load(&config.data, clock, credential_key, Arc::clone(&news));
        SharedHandles {
            answers: Arc::new(answers),
            removals: Arc::new(RemovalHistory::new(url_keys.collect())),
            me,
            windows: Arc::default(),
            parents: parents.map(|it| Arc::new(self.source.parents(it, me, metrics.clone()))),
            identity: self.identity.clone(),
            data: config.data.clone(),
            transport: self.transport.clone(),
            store: self.store.clone(),
            compression: Arc::new(Compression::new(move || read.borrow().compresses())),
            source: self.source.clone(),
            here: Arc::new(HostLocalClassifier::new(self.source.clone())),
            limits: Limits::new(&config.limits),
            policy: options.policy.clone().unwrap_or_default(),
            news,
            traces: Arc::default(),
            credential_key,
            settings,
            activity: Arc::new(Activity::new(about.began)),
            about,
            stats: Stats::shown_in(&metrics),
            metrics,
            faults: Faults::new(config.fault),
            tasks: TaskTracker::new(),
            joined: CancellationToken::new(),
            leave: CancellationToken::new(),
            stop: CancellationToken::new(),
        }
    }
}

/// Whether a daemon has saved a cluster's record in `data`, which may name pins and shares.
fn has_record(data: &Path) -> bool {
    let mut files = data.read_dir().into_iter().flatten().flatten();
    files.any(|it| it.file_name().as_encoded_bytes().starts_with(b"record-"))
}

/// Opens the port for peers; an embedded node takes any if the usual one is busy.
fn bind(
    config: &Config,
    identity: &Identity,
    standard_tls: bool,
) -> Result<(Transport, Incoming), BindError> {
    let transport = |listen| TransportConfig {
        listen,
        identity: identity.clone(),
        keys: config.keys.clone(),
        allow: config.allow.clone(),
        advertise: config.advertise.clone(),
    };
    match Transport::bind_with(transport(config.listen), standard_tls) {
        Err(error) if config.role == Role::Embedded && config.listen.port() != 0 => {
            info!(%error, "the usual port is busy; taking another");
            let any = SocketAddr::new(config.listen.ip(), 0);
            Transport::bind_with(transport(any), standard_tls)
        }
        bound => bound,
    }
}

fn node_info(
    config: &Config,
    began: Now,
    listen: SocketAddr,
    status: Option<SocketAddr>,
) -> NodeInfo {
    NodeInfo {
        role: config.role,
        began,
        listen,
        status,
        is_open: config.keys.is_open(),
        has_fixed_addrs: !config.advertise.is_empty(),
    }
}

fn start_discovery(config: &Config, joining: &Joining, transport: &Transport) -> Discovery {
    let announced = transport.clone();
    // mDNS hides nodes with the same name from each other, so clones need names other than their common id.
    let mdns = libp2p_peer_of(&Identity::generate().peer())
        .filter(|_| config.mdns)
        .map(|me| MdnsConfig {
            me,
            advertised: Box::new(move || announced.advertised()),
        });
    Discovery::start(DiscoveryConfig {
        join: joining.targets.clone(),
        join_file: config.join_file.clone(),
        remembered: joining.remembered.addrs(),
        mdns,
    })
}

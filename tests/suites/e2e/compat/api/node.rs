//! The root of `dfnode_node`, and its modules `config`, `json` and `checkup`.

use std::collections::BTreeSet;
use std::error::Error;
use std::fmt::Display;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dfnode_gossip::{Labels, PeerId};
use dfnode_node::checkup::{Checkup, Disk, Host, ProxyState, Relation};
use dfnode_node::cluster_key::ClusterKeys;
use dfnode_node::config::{Config, LimitsConfig, PEER_PORT, STATUS_PORT};
use dfnode_node::control::{ListenError, Service};
use dfnode_node::discovery::JoinTarget;
use dfnode_node::get::{
    Caller, Download, GetError, GetRequest, PeerView, RemoveError, RemoveOutcome, RemoveRequest,
    Role, Status, TaskView,
};
use dfnode_node::identity::IdentityError;
use dfnode_node::json::{peer, status, tasks};
use dfnode_node::limits::ByteRate;
use dfnode_node::outbound::Routes;
use dfnode_node::source::{SourceConfig, SourceSetupError};
use dfnode_node::store::{OpenError, PlaceWatch, StoreConfig};
use dfnode_node::transport::{BindError, Visit};
use dfnode_node::{Counter, Fault, Handle, MetricRow, Node, StartError, Warning, WarningKind};
use dfnode_tracker::TaskId;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

constants! {
    PEER_PORT: u16;
    STATUS_PORT: u16;
}

aliases! {
    dfnode_node::Config = Config;
    MetricRow = (&'static str, &'static str, u64);
}

structs! {
    Disk { free_bytes: u64, floor_bytes: u64, error: Option<String> }
    Host { name: SocketAddr, relation: Relation, visit: Visit }
    ProxyState { addr: SocketAddr, authority: Option<String>, tunnelled: Vec<String> }
    LimitsConfig { total: Option<ByteRate>, task: Option<ByteRate> }
    Config {
        data: PathBuf, listen: SocketAddr, advertise: Vec<SocketAddr>, join: Vec<JoinTarget>,
        join_file: Option<PathBuf>, mdns: bool, keys: ClusterKeys, allow: Option<BTreeSet<PeerId>>, labels: Labels,
        gossip: dfnode_gossip::Config, tracker: dfnode_tracker::Config, store: StoreConfig, source: SourceConfig,
        limits: LimitsConfig, max_age: Duration, status: Option<SocketAddr>, control: bool, role: Role, fault: Fault,
    }
    Warning { kind: WarningKind, problem: String, remedy: String }
}

fields! {
    Checkup {
        key_fingerprint: String, unix_ms: u64, disk: Disk, proxy: Option<ProxyState>, members: usize, hosts: Vec<Host>,
        unresolved: Vec<String>,
    }
}

enums! {
    Relation { Member, Join, Former, Stranger }
    Fault { None, FlipRelay, SignWrong }
    StartError {
        Folder { path: PathBuf, source: io::Error }, Identity(IdentityError), Store(OpenError), Bind(BindError),
        Source(SourceSetupError), Control(ListenError), Status { addr: SocketAddr, source: io::Error },
    }
    WarningKind { Join, Address, Other }
}

traits! {
    Checkup: [Clone, Default, DeserializeOwned, Eq, Serialize];
    Disk: [Clone, Default, DeserializeOwned, Eq, Serialize];
    Host: [Clone, DeserializeOwned, Eq, Serialize];
    ProxyState: [Clone, DeserializeOwned, Eq, Serialize];
    Relation: [Copy, DeserializeOwned, Eq, Serialize];
    LimitsConfig: [Clone, Default, Eq];
    Config: [Clone];
    Fault: [Copy, Default, Eq];
    Counter: [Default];
    Handle: [Clone, Service];
    Node: [];
    StartError: [
        Error, From<BindError>, From<IdentityError>, From<ListenError>, From<OpenError>, From<SourceSetupError>,
    ];
    Warning: [Clone, DeserializeOwned, Display, Eq, Serialize];
    WarningKind: [Copy, DeserializeOwned, Eq, Serialize];
}

functions! {
    fn status(view: &Status, warnings: &[Warning], data: &Path) -> Value;
    fn peer(view: &PeerView) -> Value;
    fn tasks(view: &[TaskView]) -> impl Serialize;
}

methods! {
    impl Disk {
        fn of(folder: &Path, floor_bytes: u64) -> Disk;
        fn failed(error: &io::Error) -> Disk;
    }
    impl Config {
        fn new(data: PathBuf, keys: ClusterKeys) -> Config;
    }
    impl Counter {
        fn add(this: &Counter, amount: u64);
        fn get(this: &Counter) -> u64;
    }
    impl Handle {
        async fn get(this: &Handle, caller: Caller, request: GetRequest) -> Result<Download, GetError>;
        const fn routes(this: &Handle) -> &Arc<Routes>;
        fn watch_place(this: &Handle, task: Option<TaskId>) -> PlaceWatch;
        async fn status(this: &Handle) -> Status;
        async fn warnings(this: &Handle) -> Vec<Warning>;
        async fn joined(this: &Handle);
        async fn peers(this: &Handle) -> Vec<PeerView>;
        async fn tasks(this: &Handle) -> Vec<TaskView>;
        async fn remove(this: &Handle, caller: Caller, request: RemoveRequest) -> Result<RemoveOutcome, RemoveError>;
        fn announce_stop(this: &Handle);
        fn shutdown(this: &Handle);
        fn show_metrics(this: &Handle, rows: impl Fn() -> Vec<MetricRow> + Send + Sync + 'static);
        fn show_proxy(this: &Handle, state: impl Fn() -> Option<ProxyState> + Send + Sync + 'static);
        fn idle_for(this: &Handle) -> Option<Duration>;
        const fn peer(this: &Handle) -> PeerId;
    }
    impl Node {
        async fn start(config: Config) -> Result<Node, StartError>;
        async fn start_with_routes(config: Config, routes: Arc<Routes>) -> Result<Node, StartError>;
        fn remove_cache(data: &Path) -> io::Result<()>;
        fn handle(this: &Node) -> Handle;
        fn set_lends(this: &Node, lends: bool);
        fn set_compresses(this: &Node, compresses: bool);
        const fn listen_addr(this: &Node) -> SocketAddr;
        const fn status_addr(this: &Node) -> Option<SocketAddr>;
        async fn stopped(this: Node);
        async fn kill(this: Node);
    }
}

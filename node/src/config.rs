//! The node's configuration. Defaults are defined here and in each component's configuration.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use dfnode_api::get::Role;
use dfnode_base::limits::ByteRate;
use dfnode_gossip::{Labels, PeerId};
use dfnode_source::SourceConfig;
use dfnode_store::StoreConfig;
use dfnode_transport::cluster_key::ClusterKeys;
use dfnode_transport::discovery::JoinTarget;

use crate::faults::Fault;

/// Other users can reach the socket in the node's folder but cannot list the folder or read keys and cache.
pub(crate) const FOLDER_MODE: u32 = 0o711;
/// The folder of the cache within the node's.
pub(crate) const CACHE_FOLDER: &str = "cache";
/// The port for peers, UDP and TCP.
pub const PEER_PORT: u16 = 65000;
/// The TCP port of the status page.
pub const STATUS_PORT: u16 = 65002;

/// Rate limits.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LimitsConfig {
    /// The limit for the whole node, in each direction. Default: no limit.
    pub total: Option<ByteRate>,
    /// The download limit per task, unless the caller sets one. Default: no limit.
    pub task: Option<ByteRate>,
}

/// The configuration of a node.
#[derive(Debug, Clone)]
pub struct Config {
    /// The node's folder: identity, keys, cache and socket.
    pub data: PathBuf,
    /// Where to listen for peers. Default: port 65000 of every address, IPv6 and IPv4.
    ///
    /// An embedded node takes another port if this one is busy. For port 0 the system chooses one.
    pub listen: SocketAddr,
    /// Addresses to advertise instead of those of the network interfaces. Default: none.
    pub advertise: Vec<SocketAddr>,
    /// Members to join: addresses, or names that resolve to any number of them. Default: none.
    pub join: Vec<JoinTarget>,
    /// A file of members to join, one per line, reread periodically. Default: none.
    pub join_file: Option<PathBuf>,
    /// Whether to announce the node on the local network and find others there. Default: yes.
    pub mdns: bool,
    /// The cluster keys.
    pub keys: ClusterKeys,
    /// An allowlist of peers. Default: all members.
    pub allow: Option<BTreeSet<PeerId>>,
    /// The labels that the node advertises.
    pub labels: Labels,
    /// Membership and events.
    pub gossip: dfnode_gossip::Config,
    /// Coordinators, leases and the exchange of blocks.
    pub tracker: dfnode_tracker::Config,
    /// The cache.
    pub store: StoreConfig,
    /// Reading sources.
    pub source: SourceConfig,
    /// Rate limits.
    pub limits: LimitsConfig,
    /// How long a validation by the source stays fresh, unless the caller overrides it. Default: 60 s.
    pub max_age: Duration,
    /// Where to show the status page. Default: port 65002 of the loopback address.
    pub status: Option<SocketAddr>,
    /// Whether to open the socket for local callers in the data folder. Default: yes.
    pub control: bool,
    /// Whether the node is a daemon or embedded. An embedded node has no status page.
    pub role: Role,
    /// A fault to inject in tests. Release builds ignore it. Default: none.
    pub fault: Fault,
}

impl Config {
    /// The defaults for a node with this folder and these keys.
    pub fn new(data: PathBuf, keys: ClusterKeys) -> Self {
        Self {
            data,
            listen: SocketAddr::from((Ipv6Addr::UNSPECIFIED, PEER_PORT)),
            advertise: Vec::new(),
            join: Vec::new(),
            join_file: None,
            mdns: true,
            keys,
            allow: None,
            labels: Labels::default(),
            gossip: dfnode_gossip::Config::default(),
            tracker: dfnode_tracker::Config::default(),
            store: StoreConfig::default(),
            source: SourceConfig::default(),
            limits: LimitsConfig::default(),
            max_age: Duration::from_mins(1),
            status: Some(SocketAddr::from((Ipv4Addr::LOCALHOST, STATUS_PORT))),
            control: true,
            role: Role::Daemon,
            fault: Fault::None,
        }
    }
}

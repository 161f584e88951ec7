//! Snapshots of a node's status, peers and tasks.

use std::net::SocketAddr;
use std::time::Duration;

use dfnode_tracker::{TaskId, VersionId, WaitReason};
use serde::{Deserialize, Serialize};

/// The mode that a node runs in.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// Serves this host until it is stopped.
    #[default]
    Daemon,
    /// Runs for one download, serves other callers meanwhile, and yields to a daemon.
    Embedded,
}

/// Bytes that a node moved since it started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BytesView {
    /// Payload received from peers.
    pub from_peers: u64,
    /// Payload read from sources.
    pub from_source: u64,
    /// Payload served to local callers from the cache.
    pub from_cache: u64,
    /// Payload sent to peers.
    pub to_peers: u64,
}

/// A summary of a node's state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// The version of the program.
    pub version: String,
    /// The node's peer id.
    pub peer: String,
    /// The mode that it runs in.
    pub role: Role,
    /// The process id.
    pub pid: u32,
    /// Time since it started.
    pub uptime: Duration,
    /// The address on which it listens for peers.
    pub listen: Option<SocketAddr>,
    /// The addresses that it advertises to peers.
    pub advertised: Vec<SocketAddr>,
    /// The address of its status page.
    pub status: Option<SocketAddr>,
    /// Whether it runs without a cluster key.
    pub open: bool,
    /// Whether it has found the cluster, or has none to look for.
    pub ready: bool,
    /// Its zone.
    pub zone: String,
    /// Whether it never uploads.
    pub leech: bool,
    /// Number of live peers, excluding this node.
    pub peers: u32,
    /// Peers that it holds a connection to.
    pub links: u32,
    /// Tasks that it stores anything of.
    pub tasks: u32,
    /// Downloads under way.
    pub downloads: u32,
    /// Uploads under way.
    pub uploads: u32,
    /// Time since the last download or upload; `None` while one is running.
    pub idle: Option<Duration>,
    /// The size of the cache, in bytes.
    pub cache_bytes: u64,
    /// The size limit of the cache, in bytes.
    pub cache_limit: u64,
    /// Traffic since the start.
    pub bytes: BytesView,
}

/// A peer as this node sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerView {
    /// Its peer id.
    pub peer: String,
    /// Its advertised addresses.
    pub addrs: Vec<SocketAddr>,
    /// Its zone.
    pub zone: String,
    /// `alive` or `down`.
    pub state: String,
    /// Whether this node has isolated it.
    pub isolated: bool,
    /// The reason for the isolation.
    pub reason: Option<String>,
    /// Whether there is a connection to it.
    pub link: bool,
    /// The round trip on that connection.
    pub rtt: Option<Duration>,
    /// Payload sent to it.
    pub bytes_up: u64,
    /// Payload received from it.
    pub bytes_down: u64,
}

/// A task as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskView {
    /// Its id.
    pub task: TaskId,
    /// Its URL, without user info and with the query hidden; empty if only peers asked for it.
    pub url: String,
    /// Its version, once known.
    pub version: Option<VersionId>,
    /// The length of the whole, once known.
    pub length: Option<u64>,
    /// Number of cached bytes.
    pub done: u64,
    /// Whether it is fully cached.
    pub complete: bool,
    /// Local callers that wait for it.
    pub readers: u32,
    /// Peers that it is exchanged with.
    pub peers: u32,
    /// When it was last asked for or sent, in milliseconds since 1970.
    pub last_used_unix_ms: u64,
    /// If the task or its URL is private, the users whom the source accepted at that URL. Only they and root see it.
    pub owners: Option<Vec<u32>>,
    /// Bytes, sent and received since the node started, that compression kept off the wire.
    #[serde(default)]
    pub compression_saved: u64,
    /// What its callers wait for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting_for: Option<WaitReason>,
}

//! The result of a checkup, as the control socket carries it.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use dfnode_gossip::PeerId;
use dfnode_store::disk_bytes;
use dfnode_transport::Visit;
use serde::{Deserialize, Serialize};

use super::KernelLimits;

/// The measurements from which `dfnode doctor` draws its conclusions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Checkup {
    /// A short hash of the cluster key, for comparing hosts.
    pub key_fingerprint: String,
    /// The node's clock, in milliseconds since 1970.
    pub unix_ms: u64,
    /// The disk that holds the cache.
    pub disk: Disk,
    /// The proxy, if one runs.
    pub proxy: Option<ProxyState>,
    /// The number of other members. `hosts` has only a sample of a large cluster.
    pub members: usize,
    /// The hosts that were probed.
    pub hosts: Vec<Host>,
    /// The names to join that have no address.
    pub unresolved: Vec<String>,
    /// The members that stopped answering within 15 minutes and have not come back, the most recent first.
    #[serde(default)]
    pub down: Vec<DownMember>,
    /// What the kernel grants the node. An older node does not say.
    #[doc(hidden)]
    #[serde(default)]
    pub kernel: Option<KernelLimits>,
}

/// A member that has stopped answering, without saying that it leaves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DownMember {
    /// Its id.
    pub peer: PeerId,
    /// The first address that it advertised.
    pub addr: SocketAddr,
    /// How long ago it went down.
    pub down_for: Duration,
}

impl DownMember {
    /// How long such a member is shown. After that, it has probably been removed.
    #[doc(hidden)]
    pub const SHOWN_FOR: Duration = Duration::from_mins(15);
}

/// A host that was probed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    /// The address that operators know it by: the first one that it advertises.
    pub name: SocketAddr,
    /// Why it was probed.
    pub relation: Relation,
    /// The result.
    pub visit: Visit,
}

/// How the node knows a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Relation {
    /// It is a member.
    Member,
    /// The node is configured to join through it, but it is not a member.
    Join,
    /// It was a member.
    Former,
    /// It tried to connect with another cluster key.
    Stranger,
}

/// The state of the node's proxy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProxyState {
    /// Its listen address.
    pub addr: SocketAddr,
    /// The certificate of the authority that it signs with, in PEM.
    pub authority: Option<String>,
    /// Registries whose connections it tunnels because interception failed.
    pub tunnelled: Vec<String>,
}

/// The state of a disk.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disk {
    /// The free space.
    pub free_bytes: u64,
    /// The free space that the cache leaves alone.
    pub floor_bytes: u64,
    /// Why the disk cannot be used.
    pub error: Option<String>,
}

impl Disk {
    /// Measures the disk that holds `folder`. Blocking.
    pub fn of(folder: &Path, floor_bytes: u64) -> Self {
        match disk_bytes(folder) {
            Ok((_, free_bytes)) => Self {
                free_bytes,
                floor_bytes,
                error: None,
            },
            Err(error) => Self::failed(&error),
        }
    }

    /// A disk that is unusable because of `error`.
    pub fn failed(error: &io::Error) -> Self {
        Self {
            error: Some(error.to_string()),
            ..Self::default()
        }
    }
}

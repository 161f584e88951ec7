//! Measures the kernel's limits that a large cluster can reach.

use std::fs;

use dfnode_transport::{MAX_LANES, SOCKET_BUFFER_BYTES, in_own_subnets};
use serde::{Deserialize, Serialize};

use super::ClusterView;

/// What the kernel grants the node.
#[doc(hidden)]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KernelLimits {
    /// The smaller buffer of the UDP socket.
    pub udp_buffer_bytes: usize,
    /// How many TCP connections with peers the limit on open files allows.
    pub lanes: usize,
    /// How many further ones the node has refused.
    pub lanes_refused: u64,
    /// The neighbour tables that can be read. A container with its own network sees none.
    pub neighbour_tables: Vec<NeighbourTable>,
}

/// The kernel's table of the hosts in this one's subnets.
#[doc(hidden)]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NeighbourTable {
    /// `ipv4` or `ipv6`.
    pub family: String,
    /// The sysctl `gc_thresh3`.
    pub capacity: usize,
    /// The members that take an entry while this host talks to them.
    pub members: usize,
}

impl KernelLimits {
    /// The size of the buffers that the node asks for.
    pub const WANTED_UDP_BUFFER_BYTES: usize = SOCKET_BUFFER_BYTES;
    /// More open files do not allow more lanes than this.
    pub const MAX_LANES: usize = MAX_LANES;

    pub(super) fn of(view: &ClusterView) -> Self {
        let addrs = view.members.iter().filter_map(|it| it.addrs.first());
        let near = in_own_subnets(addrs.map(std::net::SocketAddr::ip));
        let table = |(family, is_ipv4): (&str, bool)| {
            let path = format!("/proc/sys/net/{family}/neigh/default/gc_thresh3");
            Some(NeighbourTable {
                family: family.to_owned(),
                capacity: fs::read_to_string(path).ok()?.trim().parse().ok()?,
                members: near.iter().filter(|ip| ip.is_ipv4() == is_ipv4).count(),
            })
        };
        let families = [("ipv4", true), ("ipv6", false)];
        let budget = view.transport.lane_budget();
        Self {
            udp_buffer_bytes: view.transport.udp_buffer_bytes(),
            lanes: budget.limit(),
            lanes_refused: budget.refused(),
            neighbour_tables: families.into_iter().filter_map(table).collect(),
        }
    }
}

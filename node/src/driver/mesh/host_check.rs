//! Finds out whether a silent peer has only paused: the kernel of its host then still accepts TCP connections.

use std::time::Duration;

use dfnode_base::simulated;
use dfnode_gossip::PeerId;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tracing::debug;

use super::{Mesh, Report};

/// How long to wait for the connection. The tracker has given up on the peer by then.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of a peer's addresses that are tried.
const MAX_ADDRS: usize = 3;

impl Mesh {
    /// Connects to the port of `peer` in the background, and tells the tracker if that succeeds.
    pub(in crate::driver) fn check_host(&self, peer: PeerId) {
        if peer == self.context.me {
            return;
        }
        let linked = self.links.get(&peer).map(dfnode_transport::Link::remote);
        let addrs = self.addrs_of(&peer, linked).into_iter().take(MAX_ADDRS);
        let addrs = addrs.filter(|addr| !simulated::is_cut_from(*addr));
        let dials: FuturesUnordered<_> = addrs.map(TcpStream::connect).collect();
        let context = self.context.clone();
        self.context.spawn(async move {
            let connects = dials.any(|stream| std::future::ready(stream.is_ok()));
            let is_up = timeout(CONNECT_TIMEOUT, connects).await == Ok(true);
            debug!(peer = %peer.short(), is_up, "checked the host of a silent peer");
            if is_up {
                context.report(Report::HostUp(peer)).await;
            }
        });
    }
}

//! Finds out whether a silent peer has only paused: the kernel of its host then still accepts TCP connections.

use std::time::Duration;

use dfnode_base::simulated;
use dfnode_gossip::PeerId;
use dfnode_tracker::LocalTracker;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tracing::debug;

use super::{Mesh, Report};

/// The host counts as down after this time.
const ANSWER_TIME: Duration = Duration::from_millis(200);
/// It may still prove to be up for this long, behind full queues.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of a peer's addresses that are tried.
const MAX_ADDRS: usize = 3;

impl Mesh {
    /// Connects to the port of `peer` in the background. The host counts as up until that fails, because a starved node
    /// may take long to try.
    pub(in crate::driver) fn check_host(&self, tracker: &mut LocalTracker, peer: PeerId) {
        tracker.handle_host_up(&peer);
        let linked = self.links.get(&peer).map(dfnode_transport::Link::remote);
        let addrs = self.addrs_of(&peer, linked).into_iter().take(MAX_ADDRS);
        let addrs = addrs.filter(|addr| !simulated::is_cut_from(*addr));
        let dials: FuturesUnordered<_> = addrs.map(TcpStream::connect).collect();
        let context = self.context.clone();
        self.context.spawn(async move {
            let mut connects = dials.any(|stream| std::future::ready(stream.is_ok()));
            let mut answer = timeout(ANSWER_TIME, &mut connects).await;
            if answer.is_err() {
                context.report(Report::HostDown(peer)).await;
                answer = timeout(CONNECT_TIMEOUT, connects).await;
            }
            debug!(peer = %peer.short(), is_up = answer == Ok(true), "checked the host of a silent peer");
            match answer {
                Ok(true) => context.report(Report::HostUp(peer)).await,
                Ok(false) => context.report(Report::HostRefuses(peer)).await,
                Err(_) => {}
            }
        });
    }
}

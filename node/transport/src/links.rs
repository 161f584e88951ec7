//! Keeps at most one link per peer.
//!
//! Two peers may dial each other at once, or one may redial while the other still considers the old connection open.
//! The peer with the smaller id decides which connection both keep. It sends [`KEPT`] as the first byte after
//! admission, and only then does the connection become a link.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use dfnode_gossip::{Now, PeerId};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::link::Link;
use crate::connection::close::Close;

/// The byte with which the deciding peer confirms a link.
pub(crate) const KEPT: u8 = 1;

/// The limit on links. Further peers are refused as busy.
pub(crate) const MAX_LINKS: usize = 4096;

/// A connection that arrives this soon after the link was established is a duplicate. A later one means that the peer
/// lost the link, because linked peers do not dial each other.
const OVERLAP: Duration = Duration::from_secs(8);

/// A peer that acknowledges nothing for this long is considered dead.
pub(crate) const SILENCE: Duration = Duration::from_secs(5);
/// This many packets must also be unanswered. One or two may be pure acknowledgements, which get no response;
/// retransmission probes soon exceed the number.
const UNANSWERED: u64 = 6;

/// The result of registering a connection.
#[derive(Debug)]
pub(crate) enum RegisterOutcome {
    /// The connection is now the peer's link. Holds the link that it replaced, if any.
    Kept(Option<Link>),
    /// The peer has a link.
    Duplicate,
    /// There are too many links.
    Full,
}

/// All links, by peer.
#[derive(Debug, Default)]
pub(crate) struct Links {
    links: Mutex<BTreeMap<PeerId, WatchedLink>>,
    changed: Notify,
}

#[derive(Debug)]
struct WatchedLink {
    link: Link,
    watch: LivenessMonitor,
    elsewhere: Option<ChangedAddress>,
}

/// The source of the peer's newest packet, where it differs from the link's address.
#[derive(Clone, Copy, Debug)]
struct ChangedAddress {
    addr: SocketAddr,
    /// The link's count of received datagrams at that time.
    received: u64,
}

impl WatchedLink {
    fn new(link: Link) -> Self {
        Self {
            link,
            watch: LivenessMonitor::default(),
            elsewhere: None,
        }
    }

    /// The peer's other address, unless the link has received data since it was seen.
    fn elsewhere(&self) -> Option<SocketAddr> {
        self.elsewhere
            .filter(|elsewhere| elsewhere.received == self.link.datagrams_received())
            .map(|elsewhere| elsewhere.addr)
    }
}

/// Detects an unresponsive peer from packet counts.
#[derive(Clone, Copy, Debug, Default)]
struct LivenessMonitor {
    received: u64,
    sent: u64,
    unanswered_since: Option<Now>,
}

impl Links {
    /// The open link to `peer`.
    pub(crate) fn get(&self, peer: &PeerId) -> Option<Link> {
        self.links
            .lock()
            .get(peer)
            .map(|watched| watched.link.clone())
            .filter(|link| !link.is_closed())
    }

    /// Waits up to `limit` for an open link to `peer`.
    pub(crate) async fn wait_for(&self, peer: &PeerId, limit: Duration) -> Option<Link> {
        let wait = async {
            loop {
                let changed = self.changed.notified();
                if let Some(link) = self.get(peer) {
                    return link;
                }
                changed.await;
            }
        };
        tokio::time::timeout(limit, wait).await.ok()
    }

    /// Registers `link`. Only the node that `decides` rejects duplicates.
    pub(crate) fn enter(&self, link: &Link, decides: bool) -> RegisterOutcome {
        let mut links = self.links.lock();
        let before = links.get(&link.peer());
        if let Some(before) = before
            && decides
            && is_superfluous(link, &before.link)
            && before.elsewhere().is_none()
        {
            return RegisterOutcome::Duplicate;
        }
        if before.is_none() && links.len() >= MAX_LINKS {
            return RegisterOutcome::Full;
        }
        let before = links
            .insert(link.peer(), WatchedLink::new(link.clone()))
            .map(|before| before.link);
        drop(links);
        self.changed.notify_waiters();
        RegisterOutcome::Kept(before)
    }

    /// Records that the newest packet of `peer` came from `addr`.
    ///
    /// A host may send from any of its addresses, so only a change of IP version counts. Packets normally follow the
    /// link, so such a change means that the peer has lost the link's IP version.
    pub(crate) fn heard(&self, peer: &PeerId, addr: SocketAddr) {
        if let Some(watched) = self.links.lock().get_mut(peer) {
            let is_other = watched.link.remote().is_ipv4() != addr.is_ipv4();
            watched.elsewhere = is_other.then(|| ChangedAddress {
                addr,
                received: watched.link.datagrams_received(),
            });
        }
    }

    /// The other address that `peer` has sent from since its link fell silent. Data sent on that link may be lost.
    pub(crate) fn elsewhere(&self, peer: &PeerId) -> Option<SocketAddr> {
        self.links.lock().get(peer)?.elsewhere()
    }

    /// Unregisters `link` unless it has been replaced.
    pub(crate) fn leave(&self, link: &Link) {
        let mut links = self.links.lock();
        if links
            .get(&link.peer())
            .is_some_and(|watched| watched.link.is_same(link))
        {
            links.remove(&link.peer());
        }
    }

    /// Closes the links whose peers have stopped answering. To be called every second.
    pub(crate) fn sweep(&self, now: Now) {
        // Collect statistics outside the lock: they wait for busy connections, and incoming packets need the lock.
        let all = self.all().into_iter().map(|link| {
            let stats = link.connection().stats();
            (link, stats.udp_rx.datagrams, stats.udp_tx.datagrams)
        });
        for (link, received, sent) in all.collect::<Vec<_>>() {
            let mut links = self.links.lock();
            let watched = links.get_mut(&link.peer());
            let is_silent = watched
                .filter(|watched| watched.link.is_same(&link))
                .is_some_and(|watched| watched.watch.is_silent(now, received, sent));
            drop(links);
            if is_silent {
                tracing::info!(addr = %link.remote(), "a host does not answer; closing its link");
                link.close(Close::Silent);
            }
        }
    }

    /// How many links there are.
    pub(crate) fn len(&self) -> usize {
        self.links.lock().len()
    }

    /// Returns all links.
    pub(crate) fn all(&self) -> Vec<Link> {
        let links = self.links.lock();
        links.values().map(|watched| watched.link.clone()).collect()
    }
}

/// Whether `new` duplicates the open link `before`: both connect the same two processes, and were made at about the
/// same time.
fn is_superfluous(new: &Link, before: &Link) -> bool {
    !before.is_closed()
        && before.peer_start() == new.peer_start()
        && new.since() - before.since() < OVERLAP
}

impl LivenessMonitor {
    fn is_silent(&mut self, now: Now, received: u64, sent: u64) -> bool {
        if received != self.received {
            *self = Self {
                received,
                sent,
                unanswered_since: None,
            };
            return false;
        }
        if sent == self.sent {
            return false;
        }
        let since = *self.unanswered_since.get_or_insert(now);
        now - since >= SILENCE && sent - self.sent >= UNANSWERED
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn second(number: u64) -> Now {
        Now::from_micros(number * 1_000_000)
    }

    #[test]
    fn unresponsive_peers_time_out_after_five_seconds() {
        let mut watch = LivenessMonitor::default();
        assert!(!watch.is_silent(second(0), 10, 10));
        for at in 1..6 {
            assert!(!watch.is_silent(second(at), 10, 10 + at * 2));
        }
        assert!(watch.is_silent(second(6), 10, 22));
    }

    #[test]
    fn a_last_acknowledgement_needs_no_answer() {
        let mut watch = LivenessMonitor::default();
        assert!(!watch.is_silent(second(0), 10, 10));
        for at in 1..60 {
            assert!(!watch.is_silent(second(at), 10, 12));
        }
        assert!(!watch.is_silent(second(60), 11, 14));
        assert!(!watch.is_silent(second(61), 11, 20));
    }
}

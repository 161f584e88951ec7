//! Remembers the members that went down, with their addresses. Gossip forgets those, and cannot tell a member that left
//! from one that crashed or is behind a firewall.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use dfnode_base::metrics::{Metric, Metrics};
use dfnode_gossip::{Member, Now, PeerId};

use crate::checkup::DownMember;

const PEERS_DOWN: Metric = Metric::new(
    "peers_down",
    "Members that left or stopped answering within a day, and have not come back",
);
/// The limit on members that are remembered as down.
const MAX_DOWN: usize = 256;
/// How long they are remembered.
const MEMORY: Duration = Duration::from_hours(24);

/// The members that are down.
#[derive(Debug, Default)]
pub(in crate::driver) struct Departures {
    /// The first address of each live member.
    alive: BTreeMap<PeerId, SocketAddr>,
    /// The most recent first.
    down: VecDeque<(PeerId, SocketAddr, Now)>,
}

impl Departures {
    /// A host has come back even if its node has a new identity.
    pub(super) fn handle_up(&mut self, member: &Member) {
        self.down
            .retain(|(peer, addr, _)| *peer != member.peer && !member.addrs.contains(addr));
        let first = member.addrs.first();
        self.alive.extend(first.map(|addr| (member.peer, *addr)));
    }

    pub(super) fn handle_down(&mut self, now: Now, peer: PeerId) {
        let Some(addr) = self.alive.remove(&peer) else {
            return;
        };
        if self.alive.values().all(|other| *other != addr) {
            self.down.push_front((peer, addr, now));
            self.down.truncate(MAX_DOWN);
        }
    }

    /// Forgets old departures, and updates the metric.
    pub(super) fn tidy(&mut self, now: Now, metrics: &Metrics) {
        self.down.retain(|(_, _, since)| now - *since < MEMORY);
        let count = i64::try_from(self.down.len()).unwrap_or(i64::MAX);
        metrics.set(PEERS_DOWN, &[], count);
    }

    /// The address of a member that is down.
    pub(in crate::driver) fn addr_of(&self, peer: &PeerId) -> Option<SocketAddr> {
        let found = self.down.iter().find(|(down, ..)| down == peer);
        found.map(|(_, addr, _)| *addr)
    }

    pub(super) fn list(&self, now: Now) -> Vec<DownMember> {
        let member = |&(peer, addr, since): &(_, _, Now)| DownMember {
            peer,
            addr,
            down_for: now - since,
        };
        self.down.iter().map(member).collect()
    }
}

#[cfg(test)]
mod tests {
    use dfnode_gossip::Labels;

    use super::*;

    fn member(id: u8, port: u16) -> Member {
        Member {
            peer: PeerId::from_bytes([id; 32]),
            addrs: vec![([192, 0, 2, 1], port).into()],
            generation: 1,
            labels: Labels::default(),
        }
    }

    #[test]
    fn a_host_with_a_new_identity_is_back() {
        let (mut departures, now) = (Departures::default(), Now::from_micros(0));
        // The second host's successor appears before its death is known.
        for (id, port) in [(1, 1), (2, 2), (3, 3), (12, 2)] {
            departures.handle_up(&member(id, port));
        }
        (1..=3).for_each(|id| departures.handle_down(now, member(id, 0).peer));
        departures.handle_up(&member(11, 1));
        let down = departures.list(now);
        assert_eq!(
            down.iter().map(|it| it.addr.port()).collect::<Vec<_>>(),
            [3]
        );
        departures.tidy(now + MEMORY, &Metrics::new());
        assert_eq!(departures.list(now), []);
    }
}

//! Remembers the members that have left or vanished, with their addresses, which gossip forgets.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use dfnode_base::metrics::{Metric, Metrics};
use dfnode_gossip::{Member, Now, PeerId};

use crate::checkup::DownMember;

const PEERS_DOWN: Metric = Metric::new(
    "peers_down",
    "Members that stopped answering within 15 minutes, and have not come back",
);
/// The limit on members that are remembered as down.
const MAX_DOWN: usize = 256;
/// How long they are remembered.
const MEMORY: Duration = Duration::from_hours(24);

#[derive(Debug)]
struct Departure {
    peer: PeerId,
    addr: SocketAddr,
    since: Now,
    has_left: bool,
}

/// The members that have left or vanished.
#[derive(Debug, Default)]
pub(in crate::driver) struct Departures {
    /// The first address of each live member.
    alive: BTreeMap<PeerId, SocketAddr>,
    /// The most recent first.
    down: VecDeque<Departure>,
}

impl Departures {
    /// A host has come back even if its node has a new identity.
    pub(super) fn handle_up(&mut self, member: &Member) {
        self.down
            .retain(|it| it.peer != member.peer && !member.addrs.contains(&it.addr));
        let first = member.addrs.first();
        self.alive.extend(first.map(|addr| (member.peer, *addr)));
    }

    pub(super) fn handle_down(&mut self, now: Now, peer: PeerId, has_left: bool) {
        let Some(addr) = self.alive.remove(&peer) else {
            return;
        };
        if self.alive.values().all(|other| *other != addr) {
            self.down.push_front(Departure {
                peer,
                addr,
                since: now,
                has_left,
            });
            self.down.truncate(MAX_DOWN);
        }
    }

    /// Forgets old departures, and updates the metric.
    pub(super) fn tidy(&mut self, now: Now, metrics: &Metrics) {
        self.down.retain(|it| now - it.since < MEMORY);
        let count = i64::try_from(self.list(now).len()).unwrap_or(i64::MAX);
        metrics.set(PEERS_DOWN, &[], count);
    }

    /// The address of a member that is down.
    pub(in crate::driver) fn addr_of(&self, peer: &PeerId) -> Option<SocketAddr> {
        let found = self.down.iter().find(|it| it.peer == *peer);
        found.map(|it| it.addr)
    }

    /// Whether the member at `addr` has said goodbye.
    pub(super) fn has_left(&self, addr: SocketAddr) -> bool {
        self.down.iter().any(|it| it.has_left && it.addr == addr)
    }

    /// Whether all other members have gone, and the last one said goodbye.
    pub(super) fn is_left_behind(&self) -> bool {
        self.alive.is_empty() && self.down.front().is_some_and(|it| it.has_left)
    }

    /// The members that have lately vanished.
    pub(super) fn list(&self, now: Now) -> Vec<DownMember> {
        let is_shown = |it: &&Departure| !it.has_left && now - it.since < DownMember::SHOWN_FOR;
        let member = |it: &Departure| DownMember {
            peer: it.peer,
            addr: it.addr,
            down_for: now - it.since,
        };
        self.down.iter().filter(is_shown).map(member).collect()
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
        for (id, port) in [(1, 1), (2, 2), (3, 3), (4, 4), (12, 2)] {
            departures.handle_up(&member(id, port));
        }
        (1..=4).for_each(|id| departures.handle_down(now, member(id, 0).peer, id == 4));
        departures.handle_up(&member(11, 1));
        let down = departures.list(now);
        assert_eq!(
            down.iter().map(|it| it.addr.port()).collect::<Vec<_>>(),
            [3]
        );
        assert_eq!(departures.list(now + DownMember::SHOWN_FOR), []);
        departures.tidy(now + MEMORY, &Metrics::new());
        assert_eq!(departures.list(now), []);
    }
}

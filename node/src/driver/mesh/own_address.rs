//! Learns this node's address from its peers' reports, or says what to set.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use dfnode_gossip::{MAX_ADDRS, Member, Now};
use dfnode_transport::is_private;
use tracing::{info, warn};

use super::Mesh;
use super::address_check::{AddressReport, Reachability};
use crate::{Warning, WarningKind};

/// The limit on learned addresses. The other places are left to the host's own.
const MAX_LEARNED: usize = 2;
/// A learned address is kept at least this long, so that peers that disagree cannot flood the cluster with changes.
const MIN_LIFETIME: Duration = Duration::from_mins(5);
/// How long another member may have this node's addresses before that is reported. It may be a dead predecessor.
const SHARED_TIMEOUT: Duration = Duration::from_secs(20);

/// What the node knows about its own reachability.
pub(super) struct OwnAddress {
    /// The addresses that the node started with.
    initial: Vec<SocketAddr>,
    /// Oldest first.
    learned: VecDeque<(SocketAddr, Now)>,
    /// The problem that a peer reported last.
    reported: Option<Warning>,
    shared_since: Option<Now>,
    shared: Option<Warning>,
}

impl OwnAddress {
    pub(super) fn new(me: &Member) -> Self {
        Self {
            initial: me.addrs.clone(),
            learned: VecDeque::new(),
            reported: None,
            shared_since: None,
            shared: None,
        }
    }

    /// Why peers cannot reach this node, if that is known.
    pub(super) fn warning(&self) -> Option<Warning> {
        self.reported.as_ref().or(self.shared.as_ref()).cloned()
    }

    /// Returns the addresses to advertise with `addr` among them, or `None` if nothing changes.
    fn learn(&mut self, now: Now, addr: SocketAddr) -> Option<Vec<SocketAddr>> {
        if self.learned.iter().any(|(known, _)| *known == addr) {
            return None;
        }
        if self.learned.len() == MAX_LEARNED {
            self.learned
                .pop_front_if(|(_, since)| now - *since >= MIN_LIFETIME)?;
        }
        self.learned.push_back((addr, now));
        // A public address comes last, because traffic within a site should not pass its gateway.
        let learned = self.learned.iter().rev().map(|(addr, _)| *addr);
        let (mut addrs, public): (Vec<_>, Vec<_>) = learned.partition(|addr| is_private(addr.ip()));
        addrs.extend(self.initial.iter().take(MAX_ADDRS - self.learned.len()));
        addrs.extend(public);
        Some(addrs)
    }
}

impl Mesh {
    /// Handles a peer's report on where it reaches this node.
    pub(super) fn handle_address_report(&mut self, now: Now, bytes: &[u8]) {
        let (me, about) = (self.gossip.me(), &self.context.about);
        let is_current =
            |report: &AddressReport| report.peer == me.peer && report.generation == me.generation;
        let Some(AddressReport { reach, addr, .. }) =
            AddressReport::decode(bytes).filter(is_current)
        else {
            return;
        };
        let problem = format!("a peer cannot reach this node at {}", listed(&me.addrs));
        let warning = match reach {
            Reachability::Advertised => None,
            Reachability::Nowhere => Some(warning(
                format!(
                    "{problem}, nor at {}, where its packets come from",
                    addr.ip()
                ),
                forward_port(about.listen.port(), &with_any_port(addr)),
            )),
            Reachability::Elsewhere if about.has_fixed_addrs => Some(warning(
                problem,
                format!("set --advertise {addr}, the address at which the peer does reach it"),
            )),
            Reachability::Elsewhere if about.is_open && !is_private(addr.ip()) => return,
            Reachability::Elsewhere => {
                if let Some(addrs) = self.own_address.learn(now, addr) {
                    info!("{problem}, but at {addr}; advertising that address too");
                    self.gossip.set_addrs(now, addrs);
                    self.own_address.shared = None;
                }
                None
            }
        };
        set(&mut self.own_address.reported, warning);
    }

    /// Warns if another member has all of this node's addresses. That shows even if no peer sends reports.
    pub(super) fn check_shared_address(&mut self, now: Now) {
        let (addrs, own) = (&self.gossip.me().addrs, &mut self.own_address);
        let has_all = |member: &Member| addrs.iter().all(|addr| member.addrs.contains(addr));
        let is_shared = self.gossip.members().any(has_all);
        own.shared_since = is_shared.then(|| own.shared_since.unwrap_or(now));
        let lasts = own
            .shared_since
            .is_some_and(|since| now - since >= SHARED_TIMEOUT);
        let warning = lasts.then(|| {
            let problem = format!("another member also advertises {}", listed(addrs));
            let remedy = "give each node --advertise with the address and port at which other hosts reach it";
            warning(problem, remedy.to_owned())
        });
        set(&mut own.shared, warning);
    }
}

/// Replaces a warning, and logs the start of a problem.
fn set(current: &mut Option<Warning>, new: Option<Warning>) {
    if let (None, Some(warning)) = (&current, &new) {
        warn!("{warning}");
    }
    *current = new;
}

const fn warning(problem: String, remedy: String) -> Warning {
    Warning {
        kind: WarningKind::Address,
        problem,
        remedy,
    }
}

fn forward_port(port: u16, outside: &str) -> String {
    format!(
        "forward UDP and TCP port {port} to the node (docker: -p {port}:{port}/udp -p {port}:{port}, or --network \
         host), and set --advertise {outside} if the outside port differs"
    )
}

fn with_any_port(addr: SocketAddr) -> String {
    match addr {
        SocketAddr::V4(addr) => format!("{}:PORT", addr.ip()),
        SocketAddr::V6(addr) => format!("[{}]:PORT", addr.ip()),
    }
}

fn listed(addrs: &[SocketAddr]) -> String {
    let texts: Vec<_> = addrs.iter().map(ToString::to_string).collect();
    texts.join(" or ")
}

#[cfg(test)]
mod tests {
    use dfnode_gossip::{Labels, PeerId};

    use super::*;

    #[test]
    fn learned_addresses_are_ordered_and_bounded() {
        let [own, private, public, third] =
            ["172.17.0.2:1", "10.0.0.1:1", "192.0.2.1:1", "10.0.0.3:1"]
                .map(|addr| addr.parse().unwrap());
        let mut address = OwnAddress::new(&Member {
            peer: PeerId::from_bytes([1; 32]),
            addrs: vec![own],
            generation: 1,
            labels: Labels::default(),
        });
        let now = Now::from_micros(0);
        assert_eq!(address.learn(now, private), Some(vec![private, own]));
        assert_eq!(address.learn(now, private), None);
        assert_eq!(address.learn(now, public), Some(vec![private, own, public]));
        assert_eq!(address.learn(now, third), None);
        assert_eq!(
            address.learn(now + MIN_LIFETIME, third),
            Some(vec![third, own, public])
        );
    }
}

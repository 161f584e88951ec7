//! Checks who does not hear whom, by UDP and by TCP.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use dfnode_node::checkup::{Checkup, Relation};
use dfnode_node::get::Status;
use dfnode_node::transport::{PathProbe, Reach};
use serde::Serialize;

use super::report::{Check, count, list};

const TOPIC: &str = "network";
const THIS_HOST: &str = "this host";
/// The limit on lines about blocked paths, which keeps the output to one page.
const MAX_LINES: usize = 6;

/// The result of one node's probe of another.
#[derive(Debug, Serialize)]
pub(super) struct ProbeResult {
    from: String,
    to: String,
    addr: SocketAddr,
    udp: Reach,
    tcp: Reach,
    /// Whether UDP is known to pass in the opposite direction.
    #[serde(skip)]
    is_heard: bool,
}

/// A kind of blocked path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum BlockedPath {
    WrongAddress,
    Both,
    /// Requests are lost.
    UdpOneWay,
    /// Requests or responses are lost.
    Udp,
    Tcp,
}

/// Lists the probed paths between nodes that belong in the cluster.
pub(super) fn all(status: &Status, checkup: &Checkup) -> Vec<ProbeResult> {
    let name = |probe: &PathProbe| {
        if probe
            .peer
            .is_some_and(|peer| peer.to_string() == status.peer)
        {
            return THIS_HOST.to_owned();
        }
        let host = checkup
            .hosts
            .iter()
            .find(|host| host.visit.path.peer == probe.peer);
        host.map_or(probe.addr, |host| host.name).to_string()
    };
    let path = |from: &str, probe: &PathProbe, is_heard| ProbeResult {
        from: from.to_owned(),
        to: name(probe),
        addr: probe.addr,
        udp: probe.udp,
        tcp: probe.tcp,
        is_heard,
    };
    let mut paths = Vec::new();
    for host in &checkup.hosts {
        let (visit, from) = (&host.visit, host.name.to_string());
        if visit.path.peer.is_some()
            && visit.same_key != Some(false)
            && host.relation != Relation::Stranger
        {
            paths.push(path(THIS_HOST, &visit.path, visit.is_heard));
            paths.extend(visit.onward.iter().map(|probe| path(&from, probe, false)));
        }
    }
    paths
}

/// Returns one line for each group of receivers that the same senders fail to reach in the same way.
pub(super) fn check(paths: &[ProbeResult]) -> Vec<Check> {
    let mut senders: BTreeMap<_, BTreeSet<&str>> = BTreeMap::new();
    for path in paths {
        if let Some(fault) = path.fault(paths) {
            let key = (fault, path.addr.port(), path.receiver());
            senders.entry(key).or_default().insert(&path.from);
        }
    }
    let mut receivers: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for ((fault, port, to), from) in senders {
        receivers.entry((fault, port, from)).or_default().push(to);
    }
    let mut groups: Vec<_> = receivers.into_iter().collect();
    groups.sort_by_key(|((_, _, from), to)| std::cmp::Reverse(from.len() * to.len()));
    let mut lines = groups
        .into_iter()
        .filter_map(|((fault, port, from), to)| Some(fault.line(&list(from)?, &list(to)?, port)));
    let mut checks: Vec<Check> = lines.by_ref().take(MAX_LINES).collect();
    if lines.next().is_some() {
        checks.push(Check::note(
            TOPIC,
            "more paths are blocked; `dfnode doctor --json` lists all",
        ));
    } else if checks.is_empty() && !paths.is_empty() {
        let what = format!(
            "UDP and TCP pass between members ({} tested)",
            count(paths.len(), "path")
        );
        checks.push(Check::ok(TOPIC, what));
    }
    checks
}

impl ProbeResult {
    fn fault(&self, all: &[Self]) -> Option<BlockedPath> {
        let is_open_back = |back: &Self| {
            back.from == self.to && back.to == self.from && back.udp == Reach::Answered
        };
        Some(match (self.udp, self.tcp) {
            (Reach::Answered, Reach::Answered) => return None,
            (Reach::Answered, _) => BlockedPath::Tcp,
            (Reach::Other, _) | (_, Reach::Other) => BlockedPath::WrongAddress,
            (_, Reach::Answered) if self.is_heard || all.iter().any(is_open_back) => {
                BlockedPath::UdpOneWay
            }
            (_, Reach::Answered) => BlockedPath::Udp,
            _ => BlockedPath::Both,
        })
    }

    /// The receiver's name, with the probed address if that differs.
    fn receiver(&self) -> String {
        if self.to == self.addr.to_string() {
            self.to.clone()
        } else {
            format!("{} (at {})", self.to, self.addr)
        }
    }
}

impl BlockedPath {
    fn line(self, from: &str, to: &str, port: u16) -> Check {
        let (how, remedy) = match self {
            Self::WrongAddress => (
                "because that address leads to another node or program",
                format!("on {to}, set --advertise to an address that the other hosts reach"),
            ),
            Self::Both => (
                "by UDP or TCP",
                format!(
                    "check that the node runs there, and allow UDP and TCP to port {port}; behind NAT, set its --advertise"
                ),
            ),
            Self::UdpOneWay => (
                "by UDP, although the opposite direction works",
                format!("allow UDP to {to} in the firewalls"),
            ),
            Self::Udp => (
                "by UDP, although TCP passes",
                format!(
                    "allow UDP to port {port}, and its responses, in the firewalls on both sides"
                ),
            ),
            Self::Tcp => (
                "by TCP; blocks use UDP instead, which needs more CPU",
                format!(
                    "allow TCP to {to} in the firewalls, and check that no other program has that port"
                ),
            ),
        };
        Check::fail(TOPIC, format!("{from} cannot reach {to} {how}"), remedy)
    }
}

#[cfg(test)]
mod tests {
    use super::super::report::{Style, render};
    use super::*;

    fn blocked(from: &impl ToString, to: u8) -> ProbeResult {
        let addr = SocketAddr::from(([10, 0, 0, to], 65000));
        ProbeResult {
            from: from.to_string(),
            to: addr.to_string(),
            addr,
            udp: Reach::Answered,
            tcp: Reach::Silent,
            is_heard: false,
        }
    }

    #[test]
    fn one_cause_takes_one_line() {
        let outgoing = (1..=64).map(|to| blocked(&THIS_HOST, to));
        let incoming = (1..=9).map(|from| blocked(&from, 99));
        let checks = check(&outgoing.chain(incoming).collect::<Vec<_>>());
        let page = render(&checks, Style::Plain);
        assert_eq!(checks.len(), 2, "{page}");
        assert!(page.contains("and 60 more by TCP"), "{page}");
        assert!(
            page.contains("and 5 more cannot reach 10.0.0.99:65000"),
            "{page}"
        );
    }

    #[test]
    fn many_causes_still_fit_a_page() {
        let paths: Vec<_> = (1..=64).map(|from| blocked(&from, from + 1)).collect();
        assert_eq!(check(&paths).len(), MAX_LINES + 1);
    }
}

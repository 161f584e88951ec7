//! Chooses the hosts that a checkup probes, and the paths that each of them is asked to probe.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use dfnode_base::ambient;
use dfnode_gossip::{Member, PeerId};
use dfnode_tracker::Rng;
use dfnode_transport::discovery::JoinTarget;
use dfnode_transport::{MAX_TARGETS, Prober, Target, Transport};
use futures::future::join_all;
use tokio::time::timeout;

use super::report::{DownMember, Host, Relation};

/// The limit on members that one checkup probes.
const MAX_MEMBERS: usize = 64;
/// The limit on join targets, and on former members, that one checkup probes.
const MAX_OTHERS: usize = 16;
/// The system resolver tries the second name server after five seconds.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(6);

/// The driver's view of the cluster when a checkup begins.
pub(crate) struct ClusterView {
    pub(crate) transport: Transport,
    pub(crate) me: Member,
    /// All other members.
    pub(crate) members: Vec<Member>,
    /// The most recent first. A firewall looks like a crash to gossip.
    pub(crate) down: Vec<DownMember>,
    /// The saved addresses of members.
    pub(crate) remembered: Vec<SocketAddr>,
}

impl ClusterView {
    /// Probes all chosen hosts at once. Also returns the names in `join` that have no address.
    pub(super) async fn probe(
        &self,
        join: Vec<JoinTarget>,
    ) -> io::Result<(Vec<Host>, Vec<String>)> {
        let prober = self.transport.prober()?;
        let addrs = self.members.iter().flat_map(|member| &member.addrs);
        let known: BTreeSet<SocketAddr> = addrs.copied().collect();
        let sample = sample(&self.members, ambient::seed());
        let members = sample.iter().enumerate().map(|(at, member)| {
            self.visit(
                &prober,
                Relation::Member,
                member.clone(),
                successors(&sample, at),
            )
        });
        let joins = join
            .iter()
            .filter(|target| target.addr().is_none_or(|addr| !known.contains(&addr)))
            .take(MAX_OTHERS)
            .map(|target| self.visit_join(&prober, target, &known));
        let others = self.others().filter(|(_, addr)| !known.contains(addr));
        let others = others
            .map(|(relation, addr)| self.visit(&prober, relation, Target::at([addr]), Vec::new()));
        let (members, joins, others) = (join_all(members), join_all(joins), join_all(others));
        let (members, joins, others) = tokio::join!(members, joins, others);
        let unresolved = joins.iter().filter_map(|join| join.clone().err()).collect();
        let mut hosts: Vec<Host> = members.into_iter().flatten().collect();
        for host in joins.into_iter().flatten().chain(others).flatten() {
            if self.is_further(&host, &hosts) {
                hosts.push(host);
            }
        }
        Ok((hosts, unresolved))
    }

    /// Probes `target`, and asks it to probe this node and `onward`.
    async fn visit(
        &self,
        prober: &Prober,
        relation: Relation,
        target: Target,
        mut onward: Vec<Target>,
    ) -> Option<Host> {
        onward.insert(0, Target::from(&self.me));
        let visit = prober.visit(&target, &onward).await?;
        let name = match relation {
            Relation::Member => *target.addrs.first()?,
            Relation::Join | Relation::Former | Relation::Stranger => visit.path.addr,
        };
        Some(Host {
            name,
            relation,
            visit,
        })
    }

    /// Probes a join target unless it has led to a member. Fails with its name if that has no address.
    async fn visit_join(
        &self,
        prober: &Prober,
        target: &JoinTarget,
        known: &BTreeSet<SocketAddr>,
    ) -> Result<Option<Host>, String> {
        let Ok(Ok(mut addrs)) = timeout(LOOKUP_TIMEOUT, target.resolve()).await else {
            return Err(target.to_string());
        };
        if !addrs.is_disjoint(known) {
            return Ok(None);
        }
        addrs.retain(|addr| !self.me.addrs.contains(addr));
        Ok(self
            .visit(prober, Relation::Join, Target::at(addrs), Vec::new())
            .await)
    }

    /// The addresses of strangers and former members. A lone node includes the members of its last run.
    fn others(&self) -> impl Iterator<Item = (Relation, SocketAddr)> + use<> {
        let down = self.down.iter().take(MAX_OTHERS);
        let mut former: Vec<_> = down
            .map(|down| self.transport.places_of(&down.peer)[0].unwrap_or(down.addr))
            .collect();
        if self.members.is_empty() && former.is_empty() {
            former.extend(self.remembered.iter().take(MAX_OTHERS));
        }
        let strangers = self.transport.strangers().into_iter();
        let former = former.into_iter().map(|addr| (Relation::Former, addr));
        former.chain(strangers.map(|addr| (Relation::Stranger, addr)))
    }

    /// Whether `host` is neither a member nor one of `hosts` under another name.
    fn is_further(&self, host: &Host, hosts: &[Host]) -> bool {
        let mut paths = hosts.iter().map(|host| &host.visit.path);
        match host.visit.path.peer {
            Some(peer) => !self.is_member(&peer) && paths.all(|path| path.peer != Some(peer)),
            None => paths.all(|path| path.addr != host.visit.path.addr),
        }
    }

    fn is_member(&self, peer: &PeerId) -> bool {
        let mut all = self.members.iter().chain([&self.me]);
        all.any(|member| member.peer == *peer)
    }
}

/// Picks up to [`MAX_MEMBERS`] in random order, so that repeated checkups cover other members and pairs.
fn sample(members: &[Member], seed: u64) -> Vec<Target> {
    let mut rng = Rng::new(seed);
    let mut rest: Vec<&Member> = members.iter().collect();
    (0..members.len().min(MAX_MEMBERS))
        .map(|_| rest.swap_remove(rng.index(rest.len())).into())
        .collect()
}

/// Returns the members that follow index `at` in the ring. It leaves room in the request for this node as a target.
fn successors(ring: &[Target], at: usize) -> Vec<Target> {
    let others = ring[at + 1..].iter().chain(&ring[..at]);
    others.take(MAX_TARGETS - 1).cloned().collect()
}

#[cfg(test)]
mod tests {
    use dfnode_gossip::Labels;

    use super::*;
    use dfnode_transport::cluster_key::{ClusterKeys, Token};
    use dfnode_transport::identity::Identity;
    use dfnode_transport::{Reach, TransportConfig};

    #[tokio::test]
    async fn ten_thousand_silent_members_are_sampled() {
        let config = TransportConfig {
            listen: "127.0.0.1:0".parse().unwrap(),
            identity: Identity::generate(),
            keys: ClusterKeys::new(Token::generate()),
            allow: None,
            advertise: Vec::new(),
        };
        let (transport, _incoming) = Transport::bind(config).await.unwrap();
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = silent.local_addr().unwrap();
        let _silent_by_udp = std::net::UdpSocket::bind(addr);
        let member = || Member {
            peer: PeerId::from_bytes(ambient::random_bytes()),
            addrs: vec![addr],
            generation: 1,
            labels: Labels::default(),
        };
        let view = ClusterView {
            transport,
            me: member(),
            members: (0..10_000).map(|_| member()).collect(),
            down: Vec::new(),
            remembered: Vec::new(),
        };
        let (hosts, _) = view.probe(Vec::new()).await.unwrap();
        let peers: BTreeSet<_> = hosts.iter().map(|host| host.visit.path.peer).collect();
        assert_eq!((hosts.len(), peers.len()), (MAX_MEMBERS, MAX_MEMBERS));
        assert!(
            hosts
                .iter()
                .all(|host| host.visit.path.udp != Reach::Answered)
        );
    }
}

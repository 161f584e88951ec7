//! Builds the status, peer and task views.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use dfnode_gossip::{Now, PeerId};
use dfnode_tracker::TaskId;

use super::Driver;
use super::tasks::files::storable;
use crate::checkup::ClusterView;
use crate::get::{BytesView, PeerView, Role, Status, TaskView};
use crate::principal::Principal;

/// Properties that are fixed while the node runs.
#[derive(Debug, Clone)]
pub(crate) struct NodeInfo {
    pub(crate) role: Role,
    pub(crate) began: Now,
    pub(crate) listen: SocketAddr,
    pub(crate) status: Option<SocketAddr>,
    pub(crate) is_open: bool,
    /// Whether `--advertise` was given.
    pub(crate) has_fixed_addrs: bool,
}

impl Driver {
    /// Returns the node's status.
    pub(super) fn status(&self, now: Now) -> Status {
        let (context, about) = (&self.context, &self.context.about);
        let store = context.store.stats();
        let me = self.gossip.me();
        Status {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            peer: context.me.to_string(),
            role: about.role,
            pid: std::process::id(),
            uptime: now - about.began,
            listen: Some(about.listen),
            advertised: me.addrs.clone(),
            status: about.status,
            open: about.is_open,
            ready: self.joining.ready,
            zone: me.labels.zone.to_string(),
            leech: me.labels.leech,
            peers: count(
                self.gossip
                    .members()
                    .filter(|member| member.peer != context.me)
                    .count(),
            ),
            links: count(self.links.len()),
            tasks: count(self.tasks.entries.len()),
            downloads: count(self.tasks.callers()),
            uploads: count(self.sends.len()),
            idle: context.activity.idle_for(now),
            cache_bytes: store.used_bytes,
            cache_limit: store.cache_bytes,
            bytes: BytesView {
                from_peers: context.stats.from_peers.get(),
                from_source: context.stats.from_source.get(),
                from_cache: context.stats.from_cache.get(),
                to_peers: context.stats.to_peers.get(),
            },
        }
    }

    /// Every peer that is alive, connected or isolated.
    pub(super) fn peer_views(&self, now: Now) -> Vec<PeerView> {
        let alive = self.gossip.members().map(|member| member.peer);
        let isolated = self
            .peers
            .isolated()
            .filter(|(_, isolated)| now < isolated.until)
            .map(|(peer, _)| *peer);
        let peers: BTreeSet<PeerId> = alive
            .chain(self.links.peers())
            .chain(isolated)
            .filter(|peer| *peer != self.context.me)
            .collect();
        peers.iter().map(|peer| self.peer_view(now, peer)).collect()
    }

    fn peer_view(&self, now: Now, peer: &PeerId) -> PeerView {
        let member = self.gossip.member(peer);
        let link = self.links.get(peer);
        let counts = self.peers.counts(peer);
        let reason = self.peers.isolation(now, peer);
        PeerView {
            peer: peer.to_string(),
            addrs: member
                .map(|member| member.addrs.clone())
                .unwrap_or_default(),
            zone: member
                .map(|member| member.labels.zone.to_string())
                .unwrap_or_default(),
            state: if member.is_some() { "alive" } else { "down" }.to_owned(),
            isolated: reason.is_some(),
            reason: reason.map(|reason| reason.as_str().to_owned()),
            link: link.is_some(),
            rtt: link.map(dfnode_transport::Link::rtt),
            bytes_up: counts.up,
            bytes_down: counts.down,
        }
    }

    /// Describes the cluster for a checkup.
    pub(super) fn cluster_view(&self) -> ClusterView {
        let members = self.gossip.members();
        let others = members.filter(|member| member.peer != self.context.me);
        ClusterView {
            transport: self.context.transport.clone(),
            me: self.gossip.me().clone(),
            members: others.cloned().collect(),
            former: self.former_members.clone(),
            remembered: self.joining.remembered.addrs(),
        }
    }

    /// Every task that this node holds or wants.
    pub(super) fn task_views(&self) -> Vec<TaskView> {
        self.tasks
            .entries
            .keys()
            .map(|task| self.task_view(*task))
            .collect()
    }

    /// Lists up to `count` tasks that `who` may see: those in use first, then the most recently used.
    pub(super) fn newest_task_views(&self, who: Principal, count: usize) -> Vec<TaskView> {
        let mut newest = BTreeSet::new();
        for (task, entry) in &self.tasks.entries {
            if who.may_see(entry.private_owners()) {
                let is_in_use = !entry.callers.is_empty();
                newest.insert((is_in_use, entry.last_used_unix_ms, *task));
                if newest.len() > count {
                    newest.pop_first();
                }
            }
        }
        let newest = newest.into_iter().rev();
        newest.map(|(_, _, task)| self.task_view(task)).collect()
    }

    fn task_view(&self, task: TaskId) -> TaskView {
        let entry = &self.tasks.entries[&task];
        TaskView {
            task,
            url: entry.url.as_ref().map(storable).unwrap_or_default(),
            version: entry.meta.as_ref().map(|meta| meta.version),
            length: entry.meta.as_ref().and_then(|meta| meta.layout.length()),
            done: self.context.store.readable_bytes(task),
            complete: entry.complete,
            compression_saved: entry.compression_saved,
            waiting_for: self.wait_reason(&task, entry),
            readers: count(entry.callers.len()),
            peers: count(self.tracker.neighbours(&task)),
            last_used_unix_ms: entry.last_used_unix_ms,
            owners: entry
                .private_owners()
                .map(|owners| owners.iter().copied().collect()),
        }
    }
}

fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

//! Builds the status, peer and task views.

use std::collections::BTreeSet;

use dfnode_api::get::{BytesView, PeerView, Status, TaskView};
use dfnode_api::names::Confidential;
use dfnode_gossip::{Now, PeerId};
use dfnode_tracker::TaskId;

use super::callers::Callers;
use super::context::{SharedHandles, StateMachines};
use super::exchange::Exchange;
use super::mesh::Mesh;
use super::tasks::Tasks;

/// A look at all parts of the driver.
pub(super) struct Views<'a> {
    pub(super) context: &'a SharedHandles,
    pub(super) machines: &'a StateMachines,
    pub(super) mesh: &'a Mesh,
    pub(super) exchange: &'a Exchange,
    pub(super) tasks: &'a Tasks,
    pub(super) callers: &'a Callers,
}

impl Views<'_> {
    /// Returns the node's status.
    pub(super) fn status(&self, now: Now) -> Status {
        let (context, about) = (self.context, &self.context.about);
        let store = context.store.stats();
        let me = self.mesh.gossip().me();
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
            ready: self.mesh.is_ready(),
            zone: me.labels.zone.to_string(),
            leech: me.labels.leech,
            peers: count(
                self.mesh
                    .gossip()
                    .members()
                    .filter(|member| member.peer != context.me)
                    .count(),
            ),
            links: count(self.mesh.links().len()),
            tasks: count(self.tasks.len()),
            downloads: count(self.callers.waiting()),
            uploads: count(self.exchange.sends().len()),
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
        let alive = self.mesh.gossip().members().map(|member| member.peer);
        let isolated = self
            .exchange
            .peers()
            .isolated()
            .filter(|(_, isolated)| now < isolated.until)
            .map(|(peer, _)| *peer);
        let peers: BTreeSet<PeerId> = alive
            .chain(self.mesh.links().peers())
            .chain(isolated)
            .filter(|peer| *peer != self.context.me)
            .collect();
        peers.iter().map(|peer| self.peer_view(now, peer)).collect()
    }

    fn peer_view(&self, now: Now, peer: &PeerId) -> PeerView {
        let member = self.mesh.gossip().member(peer);
        let link = self.mesh.links().get(peer);
        let counts = self.exchange.peers().counts(peer);
        let reason = self.exchange.peers().isolation(now, peer);
        PeerView {
            peer: peer.to_string(),
            addrs: member.map_or_else(
                || Vec::from_iter(self.mesh.departures().addr_of(peer)),
                |member| member.addrs.clone(),
            ),
            zone: member.map_or_default(|member| member.labels.zone.to_string()),
            state: if member.is_some() { "alive" } else { "down" }.to_owned(),
            isolated: reason.is_some(),
            reason: reason.map(|reason| reason.as_str().to_owned()),
            link: link.is_some(),
            rtt: link.map(dfnode_transport::Link::rtt),
            bytes_up: counts.up,
            bytes_down: counts.down,
        }
    }

    /// Describes these tasks.
    pub(super) fn task_views(&self, tasks: Vec<TaskId>) -> Vec<Confidential<TaskView>> {
        let view = |task| {
            let reason = self
                .callers
                .wait_reason(&self.machines.tracker, self.tasks, task);
            self.tasks.view(self.machines, task, reason)
        };
        tasks.into_iter().filter_map(view).collect()
    }
}

fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

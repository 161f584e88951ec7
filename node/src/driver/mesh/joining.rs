//! Joins the cluster: dials discovered addresses, decides when the node is ready, and remembers the members.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use dfnode_api::get::Role;
use dfnode_gossip::{Now, PeerId};
use dfnode_tracker::LocalTracker;
use dfnode_transport::discovery::remembered::Remembered;
use dfnode_transport::discovery::{Candidate, Discovery, FoundBy, JoinTarget, Tried};
use dfnode_transport::{ConnectError, Link};
use tracing::{info, warn};

use super::{Mesh, Report};
use crate::settings::Settings;
use crate::{Config, Warning};

/// Maximum number of concurrent dials to members that answered a ping.
const MAX_ANSWERED: usize = 4;
/// How long the node waits for a configured join address to respond before it serves alone.
const JOIN_TIMEOUT: Duration = Duration::from_secs(2);
/// The join timeout when the only known addresses are those saved before the last restart.
const REJOIN_TIMEOUT: Duration = Duration::from_millis(500);
/// Extra time for resolving join addresses. The system resolver tries the second name server after five seconds.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(6);
/// How long members whose names resolved late have to respond.
const LATE_JOIN_TIMEOUT: Duration = Duration::from_millis(500);

/// The state of joining the cluster.
pub(crate) struct Joining {
    /// Addresses that answered a ping and are being dialled.
    answered: BTreeSet<SocketAddr>,
    /// The dials whose push/pull is under way.
    syncing: BTreeMap<PeerId, Candidate>,
    /// `--join` and `--join-file`.
    configured: (Vec<JoinTarget>, Option<PathBuf>),
    /// The targets of `--join`. A daemon that is given no members uses those of its last start.
    pub(crate) targets: Vec<JoinTarget>,
    pub(crate) remembered: Remembered,
    /// When to start serving even if no member has responded.
    pub(super) give_up_at: Option<Now>,
    pub(super) ready: bool,
    pub(super) awaits_card: bool,
    /// The deadline for pending name lookups.
    names_until: Now,
    /// Replaces a longer wait once a join address has given an answer that another attempt would not change.
    give_up_early_at: Option<Now>,
}

impl Joining {
    /// Combines the configured members with those that the data folder remembers.
    pub(crate) fn new(now: Now, config: &Config, awaits_card: bool, patience: Duration) -> Self {
        let remembered = Remembered::load(&config.data, &config.keys);
        let is_configured = !config.join.is_empty() || config.join_file.is_some();
        let targets = if is_configured || config.role == Role::Embedded {
            config.join.clone()
        } else {
            remembered.targets().to_vec()
        };
        let give_up_at = if is_configured || !targets.is_empty() {
            Some(now + JOIN_TIMEOUT.max(patience))
        } else {
            (!remembered.addrs().is_empty()).then(|| now + REJOIN_TIMEOUT)
        };
        Self {
            answered: BTreeSet::new(),
            syncing: BTreeMap::new(),
            configured: (config.join.clone(), config.join_file.clone()),
            targets,
            remembered,
            give_up_at,
            ready: false,
            awaits_card,
            names_until: give_up_at.unwrap_or(now) + LOOKUP_TIMEOUT,
            give_up_early_at: (patience > JOIN_TIMEOUT).then(|| now + JOIN_TIMEOUT),
        }
    }

    /// Shortens the wait after a definite answer. A host that all others join at once refuses some of them at first.
    fn note_failure(&mut self, candidate: Candidate, error: &ConnectError) {
        let may_pass = matches!(
            error,
            ConnectError::Unreachable(_) | ConnectError::Refused(_)
        );
        if candidate.found_by != FoundBy::Mdns
            && !may_pass
            && let Some(early) = self.give_up_early_at.take()
        {
            self.give_up_at = self.give_up_at.map(|at| at.min(early));
        }
    }

    /// Extends the join timeout while names are still being resolved.
    pub(super) fn wait_for_names(&mut self, now: Now, discovery: &Discovery) {
        if let Some(at) = &mut self.give_up_at
            && *at <= now
            && now < self.names_until
            && discovery.is_looking_up()
        {
            *at = now + LATE_JOIN_TIMEOUT;
        }
    }
}

impl Mesh {
    /// Whether the node looks for members yet.
    pub(in crate::driver) const fn may_join(&self) -> bool {
        !self.joining.awaits_card
    }

    /// Looks for the members that `settings` name, if those have changed.
    pub(in crate::driver) fn set_targets(
        &mut self,
        settings: &Settings,
        discovery: &mut Discovery,
    ) {
        let configured = (settings.join(), settings.join_file());
        if configured != self.joining.configured {
            self.joining.configured = configured;
            self.joining.targets = settings.join();
            discovery.set_targets(settings.join(), settings.join_file());
        }
    }

    /// Dials a discovered address unless it belongs to a known member.
    pub(in crate::driver) fn handle_candidate(
        &mut self,
        discovery: &mut Discovery,
        candidate: Candidate,
    ) {
        let is_known = self
            .gossip
            .members()
            .any(|member| member.addrs.contains(&candidate.addr));
        if is_known {
            discovery.tried(candidate, Tried::Member);
            return;
        }
        self.dial(candidate);
    }

    /// Dials a member that answered a ping.
    pub(super) fn handle_ping_answer(&mut self, from: &PeerId) {
        let Some(addr) = self.context.transport.places_of(from)[0] else {
            return;
        };
        if self.joining.answered.len() < MAX_ANSWERED && self.joining.answered.insert(addr) {
            self.dial(Candidate {
                addr,
                found_by: FoundBy::Join,
            });
        }
    }

    fn dial(&self, candidate: Candidate) {
        let context = self.context.clone();
        self.context.spawn(async move {
            let link = context.transport.connect(&[candidate.addr], None).await;
            context.report(Report::Joined { candidate, link }).await;
        });
    }

    /// Handles the result of dialling a candidate.
    pub(super) fn handle_joined(
        &mut self,
        discovery: &mut Discovery,
        candidate: Candidate,
        link: Result<Link, ConnectError>,
    ) {
        self.joining.answered.remove(&candidate.addr);
        match link {
            Ok(link) => {
                info!(addr = %link.remote(), "found the cluster");
                self.joining.syncing.insert(link.peer(), candidate);
                self.sync_over(link);
                discovery.tried(candidate, Tried::Member);
            }
            Err(error) => {
                self.joining.note_failure(candidate, &error);
                discovery.failed(candidate, &error);
            }
        }
    }

    /// Dials again later if the push/pull that was to join the cluster has ended without a member, as when a twin's link
    /// replaces this node's.
    pub(super) fn check_joined(&mut self, discovery: &mut Discovery, peer: &PeerId) {
        if let Some(candidate) = self.joining.syncing.remove(peer)
            && self.is_alone()
        {
            discovery.tried(candidate, Tried::Failed);
        }
    }

    /// Explains why the node has not joined. Targets from an earlier start matter only while it is alone.
    pub(super) fn join_warnings(&self, discovery: &Discovery) -> Vec<Warning> {
        if self.joining.configured == (Vec::new(), None) && !self.is_alone() {
            return Vec::new();
        }
        let addrs = self.gossip.members().flat_map(|member| &member.addrs);
        discovery.warnings(&addrs.copied().collect(), self.joining.ready)
    }

    /// Remembers the cluster as soon as the node has its first peer.
    pub(super) fn note_first_peer(&mut self) {
        if !self.context.joined.is_cancelled() {
            self.context.joined.cancel();
            self.remember_members();
        }
    }

    /// Whether no other member is known.
    pub(in crate::driver) fn is_alone(&self) -> bool {
        self.gossip
            .members()
            .all(|member| member.peer == self.context.me)
    }

    /// Saves member addresses, so that the node can rejoin after a restart.
    pub(super) fn remember_members(&mut self) {
        let own = &self.gossip.me().addrs;
        // Containers on different hosts may have the same address.
        let addrs = self.gossip.members().filter_map(|member| {
            member
                .addrs
                .iter()
                .copied()
                .find(|addr| !own.contains(addr))
        });
        let targets: &[JoinTarget] = match self.context.about.role {
            Role::Daemon => &self.joining.targets,
            Role::Embedded => &[],
        };
        if !self.joining.remembered.update(targets, addrs) {
            return;
        }
        let remembered = self.joining.remembered.clone();
        self.context.tasks.spawn_blocking(move || {
            if let Err(error) = remembered.save() {
                warn!(%error, "the cluster's members could not be stored");
            }
        });
    }

    /// Enables the tracker once gossip has synchronized, or there is no cluster to wait for.
    pub(in crate::driver) fn check_ready(&mut self, now: Now, tracker: &mut LocalTracker) {
        let is_late = self.joining.give_up_at.is_none_or(|at| now >= at);
        if self.joining.ready || !is_late && !self.gossip.synced() {
            return;
        }
        self.joining.ready = true;
        self.joining.give_up_at = None;
        info!(members = self.gossip.members().count(), "ready");
        tracker.set_ready(now);
    }
}

#[cfg(test)]
mod tests {
    use dfnode_transport::cluster_key::{ClusterKeys, Token};

    use super::*;

    #[test]
    fn a_busy_host_gets_the_whole_patience() {
        let (now, patience) = (Now::from_micros(1), Duration::from_secs(10));
        let data = tempfile::tempdir().unwrap();
        let mut config = Config::new(data.path().into(), ClusterKeys::new(Token::generate()));
        config.join = vec!["first".parse().unwrap()];
        let (addr, found_by) = (([127, 0, 0, 1], 9).into(), FoundBy::Join);
        for (error, wait) in [
            (ConnectError::Refused(addr), patience),
            (ConnectError::Unreachable(addr), patience),
            (ConnectError::WrongClusterKey(addr), JOIN_TIMEOUT),
            (ConnectError::Myself(addr), JOIN_TIMEOUT),
        ] {
            let mut joining = Joining::new(now, &config, false, patience);
            joining.note_failure(Candidate { addr, found_by }, &error);
            assert_eq!(joining.give_up_at, Some(now + wait), "{error}");
        }
    }
}

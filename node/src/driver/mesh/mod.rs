//! Membership and the links to peers. Owns the gossip state machine, and knows no task.

mod address_check;
mod departures;
mod duplicate_identity;
pub(crate) mod generation;
mod joining;
mod links;
mod messages;
mod own_address;
mod silent_peer_probe;
mod syncs;
mod violations;

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use dfnode_gossip::{Event, EventKind, Gossip, Member, Now, Output, PeerId, PublishError, Subject};
use dfnode_tracker::{LocalTracker, MemberChange};
use dfnode_transport::discovery::{Candidate, Discovery};
use dfnode_transport::{ConnectError, Link, PacketKind};
use tokio::sync::{oneshot, watch};
use tracing::{debug, trace};

use self::address_check::AddressChecks;
use self::departures::Departures;
pub(crate) use self::joining::Joining;
use self::links::Links;
use self::own_address::OwnAddress;
use self::violations::Violations;
use super::stats::{EVENTS_HEARD, EVENTS_PUBLISHED, event_label};
use crate::Warning;
use crate::checkup::ClusterView;

type Context = super::context::Context<Report>;

/// An event or result from a background task.
pub(super) enum Report {
    /// Members, such as `peer`, may be mistaking a twin for this node.
    Doubt { peer: Option<PeerId> },
    /// A dial ended.
    Dialed {
        peer: PeerId,
        result: Result<(), String>,
    },
    /// The host of a silent peer accepted a connection.
    HostUp(PeerId),
    /// It refused the connection.
    HostRefuses(PeerId),
    /// It has not answered in time.
    HostDown(PeerId),
    /// A dial to a discovered address ended.
    Joined {
        candidate: Candidate,
        link: Result<Link, ConnectError>,
    },
    /// A push/pull needs its first message.
    SyncStart { open: oneshot::Sender<Vec<u8>> },
    /// A push/pull got its response and needs its last message.
    SyncAnswer {
        from: PeerId,
        answer: Bytes,
        last: oneshot::Sender<Vec<u8>>,
    },
    /// A push/pull that we began ended.
    SyncEnded {
        peer: PeerId,
        result: Result<(), String>,
    },
    /// The last message of a push/pull that a peer began.
    SyncLast { from: PeerId, last: Bytes },
}

/// This node's place in the cluster.
pub(super) struct Mesh {
    context: Context,
    gossip: Gossip,
    links: Links,
    syncs: Syncs,
    joining: Joining,
    own_address: OwnAddress,
    address_checks: AddressChecks,
    rivals: IdentityConflicts,
    violations: Violations,
    departures: Departures,
}

/// The exchanges of state under way.
#[derive(Default)]
struct Syncs {
    /// Members with which this node has begun a push/pull.
    running: BTreeSet<PeerId>,
    /// Members that were asked for their state hash.
    hash_requests: BTreeSet<PeerId>,
}

/// What the loop knows about rival records.
#[derive(Default)]
struct IdentityConflicts {
    /// When this node got its first peer.
    joined: Option<Now>,
    /// The addresses to dial next, and the delay before that.
    to_dial: watch::Sender<(Vec<SocketAddr>, Duration)>,
    /// The addresses of the records that have overtaken this node, each with its seniority then, newest first.
    overtakings: VecDeque<(Vec<SocketAddr>, Duration)>,
}

impl Mesh {
    /// Creates the mesh, and starts its background tasks.
    pub(super) fn start(context: Context, gossip: Gossip, joining: Joining) -> Self {
        let mesh = Self {
            own_address: OwnAddress::new(gossip.me()),
            context,
            gossip,
            joining,
            links: Links::default(),
            syncs: Syncs::default(),
            address_checks: AddressChecks::default(),
            rivals: IdentityConflicts::default(),
            violations: Violations::default(),
            departures: Departures::default(),
        };
        mesh.watch_for_twins();
        mesh
    }

    pub(super) const fn gossip(&self) -> &Gossip {
        &self.gossip
    }

    pub(super) const fn departures(&self) -> &Departures {
        &self.departures
    }

    pub(super) const fn links(&self) -> &Links {
        &self.links
    }

    /// Whether the node has joined, or has stopped waiting for that.
    pub(super) const fn is_ready(&self) -> bool {
        self.joining.ready
    }

    /// Resets the idle timer of the link to `peer`, and returns that link.
    pub(super) fn use_link(&mut self, now: Now, peer: &PeerId) -> Option<&Link> {
        self.links.touch(now, peer);
        self.links.get(peer)
    }

    /// Sends an event to all members.
    pub(super) fn publish(
        &mut self,
        now: Now,
        subject: Subject,
        kind: EventKind,
        body: Bytes,
    ) -> Result<(), PublishError> {
        self.gossip.publish(now, subject, kind, body)?;
        let kind = event_label(kind);
        debug!(kind, ?subject, "published an event");
        self.context
            .metrics
            .add(EVENTS_PUBLISHED, &[("kind", kind)], 1);
        Ok(())
    }

    /// Replaces this node's card.
    pub(super) fn set_card(&mut self, now: Now, card: Bytes) {
        self.joining.awaits_card = false;
        if let Err(error) = self.gossip.set_card(now, card) {
            debug!(%error, "the node's card was not published");
        }
        self.context.news.members.notify_one();
    }

    /// The live members with their cards, this node first.
    pub(super) fn members(&self) -> Vec<(Member, Option<Bytes>)> {
        let all = [self.gossip.me()].into_iter().chain(self.gossip.members());
        all.map(|member| (member.clone(), self.gossip.card(&member.peer)))
            .collect()
    }

    /// Withdraws an event of this node.
    pub(super) fn withdraw(&mut self, now: Now, subject: Subject, kind: EventKind) {
        self.gossip.withdraw(now, subject, kind);
    }

    /// Performs the outputs of gossip, up to the next event of a member, which it returns.
    pub(super) fn poll_event(&mut self, now: Now, tracker: &mut LocalTracker) -> Option<Event> {
        if self.gossip.take_card_news() {
            self.context.news.members.notify_one();
        }
        loop {
            match self.gossip.poll_output()? {
                Output::Datagram { to, bytes } => {
                    self.context.stats.gossip_sent.add(bytes.len() as u64);
                    self.send_packet(PacketKind::Gossip, &to.peer, Some(&to.addrs), &bytes);
                }
                Output::Up(member) | Output::Changed(member) => {
                    debug!(peer = %member.peer.short(), addrs = ?member.addrs, "member");
                    self.follow(now, &member);
                    self.departures.handle_up(&member);
                    self.check_address(member.peer);
                    self.note_first_peer();
                    self.context.news.members.notify_one();
                    tracker.handle_member(now, &MemberChange::Up(member));
                }
                Output::Down(peer) => {
                    debug!(peer = %peer.short(), "member down");
                    self.departures
                        .handle_down(now, peer, self.gossip.has_left(&peer));
                    self.context.news.members.notify_one();
                    tracker.handle_member(now, &MemberChange::Down(peer));
                }
                Output::Event(event) => {
                    let kind = event_label(event.kind);
                    debug!(kind, subject = ?event.subject, origin = %event.origin.short(), "heard an event");
                    self.context.metrics.add(EVENTS_HEARD, &[("kind", kind)], 1);
                    return Some(event);
                }
                Output::Removed {
                    origin,
                    subject,
                    kind,
                } => {
                    trace!(origin = %origin.short(), %subject, ?kind, "event removed");
                    tracker.handle_removed(&origin, &subject, kind);
                }
                Output::SyncWith(member) => self.compare_state_with(&member),
                Output::Sign { request, bytes } => {
                    let signature = self.context.identity.sign(&bytes);
                    self.gossip.handle_signature(now, request, signature);
                }
                Output::Renewed(member) => self.store_generation(member.generation),
            }
        }
    }

    pub(super) fn handle_report(
        &mut self,
        now: Now,
        tracker: &mut LocalTracker,
        discovery: &mut Discovery,
        report: Report,
    ) {
        match report {
            Report::Doubt { peer } => self.handle_doubt(peer),
            Report::Dialed { peer, result } => self.handle_dialed(now, tracker, peer, result),
            Report::HostUp(peer) => tracker.handle_host_up(&peer),
            Report::HostDown(peer) => tracker.handle_host_down(&peer),
            Report::HostRefuses(peer) => tracker.handle_host_refusal(&peer),
            Report::Joined { candidate, link } => self.handle_joined(discovery, candidate, link),
            // The push/pull may have been cancelled.
            Report::SyncStart { open } => drop(open.send(self.gossip.sync_open(now))),
            Report::SyncAnswer { from, answer, last } => {
                self.handle_sync_answer(now, from, &answer, last);
                self.check_ready(now, tracker);
            }
            Report::SyncEnded { peer, result } => {
                self.check_joined(discovery, &peer);
                self.handle_sync_ended(peer, result);
                self.check_ready(now, tracker);
            }
            Report::SyncLast { from, last } => self.handle_sync_last(now, from, &last),
        }
    }

    /// When [`Self::handle_time`] has work.
    pub(super) fn poll_timeout(&self) -> Option<Now> {
        self.gossip
            .poll_timeout()
            .into_iter()
            .chain(self.joining.give_up_at)
            .min()
    }

    /// Does what is due, and keeps `discovery` up to date. Called after every batch of inputs.
    pub(super) fn handle_time(
        &mut self,
        now: Now,
        tracker: &mut LocalTracker,
        discovery: &mut Discovery,
    ) {
        if self.gossip.poll_timeout().is_some_and(|due| due <= now) {
            self.gossip.set_delay(tracker.delay(now));
            self.gossip.handle_timeout(now);
        }
        self.joining.wait_for_names(now, discovery);
        if self.joining.give_up_at.is_some_and(|at| at <= now) {
            debug!("nobody answered; serving alone");
            self.check_ready(now, tracker);
        }
        self.check_rival(now);
        discovery.set_alone(self.is_alone());
        discovery.set_left_behind(self.departures.is_left_behind());
    }

    /// Does the periodic cleanup.
    pub(super) fn tidy(&mut self, now: Now) {
        self.note_distances(now);
        self.close_idle_links(now);
        self.remember_members();
        self.check_shared_address(now);
        self.departures.tidy(now, &self.context.metrics);
    }

    /// Tells the members that this node leaves.
    pub(super) fn leave(&mut self, now: Now) {
        self.remember_members();
        self.gossip.leave(now);
    }

    /// Why the node has not joined, or cannot be reached.
    pub(super) fn warnings(&self, discovery: &Discovery) -> Vec<Warning> {
        let mut warnings = self.join_warnings(discovery);
        warnings.extend(self.own_address.warning());
        warnings
    }

    /// Describes the cluster for a checkup.
    pub(super) fn cluster_view(&self, now: Now) -> ClusterView {
        let members = self.gossip.members();
        let others = members.filter(|member| member.peer != self.context.me);
        let mut remembered = self.joining.remembered.addrs();
        remembered.retain(|addr| !self.departures.has_left(*addr));
        ClusterView {
            transport: self.context.transport.clone(),
            me: self.gossip.me().clone(),
            members: others.cloned().collect(),
            down: self.departures.list(now),
            remembered,
        }
    }
}

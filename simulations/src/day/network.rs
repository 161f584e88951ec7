//! Packets, messages and links.

use std::time::Duration;

use bytes::Bytes;
use dfnode_gossip::{Output as GossipOutput, PeerId};
use dfnode_tracker::{LinkState, MemberChange, Message, wire};
use ed25519_dalek::Signer as _;

use super::{Cluster, Event, GOSSIP_LOSS, LATENCY};
use crate::flash_crowd::micros;

/// A link that is idle for this long is closed.
const LINK_IDLE: Duration = Duration::from_mins(2);
/// The seal of a gossip packet, and the headers of UDP and IPv4.
const PACKET_OVERHEAD_BYTES: u64 = 65 + 28;

impl Cluster {
    pub(super) fn send(&mut self, from: usize, to: PeerId, message: &Message) {
        let now = self.now;
        let Some(to_host) = self.index.get(&to).copied() else {
            return;
        };
        if let Some(last_active) = self
            .alive(from)
            .and_then(|process| process.links.get_mut(&to))
        {
            *last_active = now;
        }
        let clock = self.clock();
        let confirmation = self
            .alive(from)
            .and_then(|process| process.tracker.confirmation(clock, &to, message));
        let first = confirmation.as_ref().map(wire::encode_confirmation);
        for bytes in first.into_iter().chain([wire::encode(message)]) {
            let (to, bytes) = (to_host, Bytes::from(bytes));
            self.later(LATENCY, Event::Message { from, to, bytes });
        }
    }

    pub(super) fn message(&mut self, from: usize, to: usize, bytes: &Bytes) {
        let (now, clock, peer) = (self.now, self.clock(), self.hosts[from].peer);
        if let Ok(Some(confirmation)) = wire::decode_confirmation(bytes) {
            if let Some(process) = self.alive(to) {
                process.tracker.handle_confirmation(clock, &confirmation);
            }
            return;
        }
        let Ok(Some(message)) = wire::decode(bytes) else {
            return self.violation(&format!("host {from} sends an undecodable message"));
        };
        let Some(process) = self.alive(to) else {
            return;
        };
        let last_active = process.links.get_mut(&peer);
        if message.needs_link() && last_active.is_none() {
            return;
        }
        if let Some(last_active) = last_active {
            *last_active = now;
        }
        if let Err(violation) = process.tracker.handle_message(clock, peer, message) {
            self.violation(&format!(
                "host {to} rejects a message from host {from}: {violation}"
            ));
        }
        self.drain(to);
    }

    pub(super) fn gossip(&mut self, from: usize, to: usize, bytes: &Bytes) {
        self.counters.gossip_bytes += bytes.len() as u64 + PACKET_OVERHEAD_BYTES;
        let (clock, peer) = (self.clock(), self.hosts[from].peer);
        let Some(process) = self.alive(to) else {
            return;
        };
        if let Err(violation) = process.gossip.handle_datagram(clock, peer, bytes) {
            self.violation(&format!(
                "host {to} rejects gossip from host {from}: {violation}"
            ));
        }
        self.drain(to);
    }

    /// Compares state hashes and runs a push/pull if they differ, all in one step.
    pub(super) fn sync(&mut self, from: usize, to: usize) {
        let (one, other) = (self.hosts[from].peer, self.hosts[to].peer);
        if from == to || self.hosts[from].process.is_none() || self.hosts[to].process.is_none() {
            return;
        }
        if !self.state_hashes_match([from, to], [one, other])
            && self.push_pull([from, to], [one, other]).is_none()
        {
            self.violation(&format!("a push/pull of hosts {from} and {to} breaks off"));
        }
        let clock = self.clock();
        if let Some(process) = self.alive(from)
            && process.gossip.synced()
            && !std::mem::replace(&mut process.ready, true)
        {
            process.tracker.set_ready(clock);
        }
        self.drain(from);
        self.drain(to);
    }

    fn state_hashes_match(&mut self, [from, to]: [usize; 2], [one, other]: [PeerId; 2]) -> bool {
        let Some(partner) = self.alive(to) else {
            return false;
        };
        let state_hash = partner.gossip.state_hash();
        let Some(process) = self.alive(from) else {
            return false;
        };
        let is_member = process.gossip.member(&other).is_some();
        if !process.gossip.synced() || !is_member || process.gossip.state_hash() != state_hash {
            return false;
        }
        process.gossip.state_hash_matched(other);
        if let Some(partner) = self.alive(to) {
            partner.gossip.state_hash_matched(one);
        }
        true
    }

    fn push_pull(&mut self, [from, to]: [usize; 2], [one, other]: [PeerId; 2]) -> Option<()> {
        let clock = self.clock();
        let open = self.alive(from)?.gossip.sync_open(clock);
        let answer = self.alive(to)?.gossip.sync_answer(clock, one, &open).ok()?;
        let last = self
            .alive(from)?
            .gossip
            .sync_finish(clock, other, &answer)
            .ok()?;
        self.counters.gossip_bytes += (open.len() + answer.len() + last.len()) as u64;
        self.alive(to)?.gossip.sync_close(clock, one, &last).ok()
    }

    pub(super) fn connect(&mut self, host: usize, peer: PeerId) {
        let Some(other) = self.index.get(&peer).copied() else {
            return;
        };
        if self
            .alive(host)
            .is_some_and(|process| process.dialling.insert(peer))
        {
            // One and a half round trips of QUIC, one of admission.
            self.later(LATENCY * 5, Event::Linked { one: host, other });
        }
    }

    pub(super) fn linked(&mut self, one: usize, other: usize) {
        let (now, clock) = (self.now, self.clock());
        let (a, b) = (self.hosts[one].peer, self.hosts[other].peer);
        let answers = self.hosts[other].process.is_some();
        let Some(process) = self.alive(one) else {
            return;
        };
        process.dialling.remove(&b);
        if !answers {
            process.tracker.handle_link(clock, b, LinkState::Down);
            return self.drain(one);
        }
        for (here, peer) in [(one, b), (other, a)] {
            if let Some(process) = self.alive(here) {
                process.links.insert(peer, now);
                process.tracker.handle_link(clock, peer, LinkState::Up);
            }
        }
        self.drain(one);
        self.drain(other);
    }

    pub(super) fn link_broke(&mut self, host: usize, peer: usize) {
        let (clock, gone) = (self.clock(), self.hosts[peer].peer);
        let Some(process) = self.alive(host) else {
            return;
        };
        if process.links.remove(&gone).is_some() {
            process.tracker.handle_link(clock, gone, LinkState::Down);
            self.drain(host);
        }
    }

    /// Closes idle links at both ends.
    pub(super) fn close_idle_links(&mut self, host: usize) {
        let (now, me) = (self.now, self.hosts[host].peer);
        let Some(process) = self.alive(host) else {
            return;
        };
        let idle: Vec<PeerId> = process
            .links
            .iter()
            .filter(|(_, last_active)| now - **last_active > micros(LINK_IDLE))
            .map(|(peer, _)| *peer)
            .collect();
        for peer in idle {
            let other = self.index[&peer];
            let is_idle = |last_active: &u64| now - *last_active > micros(LINK_IDLE);
            let agrees = self
                .alive(other)
                .and_then(|process| process.links.get(&me))
                .is_none_or(is_idle);
            if agrees {
                self.link_broke(host, other);
                self.later(
                    LATENCY,
                    Event::LinkBroke {
                        host: other,
                        peer: host,
                    },
                );
            }
        }
    }

    pub(super) fn perform_gossip(&mut self, host: usize, output: GossipOutput) {
        let clock = self.clock();
        match output {
            GossipOutput::Datagram { to, bytes } => {
                let lost = self.rng.share() < GOSSIP_LOSS;
                if let Some(to) = self.index.get(&to.peer).copied().filter(|_| !lost) {
                    self.later(
                        LATENCY,
                        Event::Gossip {
                            from: host,
                            to,
                            bytes,
                        },
                    );
                }
            }
            GossipOutput::SyncWith(member) => {
                if let Some(to) = self.index.get(&member.peer).copied() {
                    self.later(LATENCY, Event::Sync { from: host, to });
                }
            }
            GossipOutput::Sign { request, bytes } => {
                let signature = self.hosts[host].key.sign(&bytes).to_bytes();
                if let Some(process) = self.alive(host) {
                    process.gossip.handle_signature(clock, request, signature);
                }
            }
            GossipOutput::Up(member) | GossipOutput::Changed(member) => {
                self.member(host, &MemberChange::Up(member));
            }
            GossipOutput::Down(peer) => self.member(host, &MemberChange::Down(peer)),
            GossipOutput::Event(event) => {
                if let Some(process) = self.alive(host) {
                    process.tracker.handle_event(clock, &event);
                }
            }
            GossipOutput::Removed {
                origin,
                subject,
                kind,
            } => {
                if let Some(process) = self.alive(host) {
                    process.tracker.handle_removed(&origin, &subject, kind);
                }
            }
            GossipOutput::Renewed(_) => {}
        }
    }

    fn member(&mut self, host: usize, change: &MemberChange) {
        let clock = self.clock();
        if let Some(process) = self.alive(host) {
            process.tracker.handle_member(clock, change);
        }
    }
}

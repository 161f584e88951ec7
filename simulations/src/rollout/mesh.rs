//! Links, their handshakes, and the trackers' messages. A message takes the link if there is one.

use std::collections::VecDeque;
use std::time::Duration;

use dfnode_gossip::PeerId;
use dfnode_tracker::{
    Confirmation, FileMessage, LinkState, MemberChange, Message, Outcome, Priority, RaceMessage,
    wire,
};

use super::network::Payload;
use super::processor::cost;
use super::{AbortReason, Input, World, host_of};

/// A longer message waits for a link.
const MAX_PACKET_BYTES: u64 = 1100;
/// Maximum number of messages that wait for one link. The oldest is dropped.
const MAX_WAITING_MESSAGES: usize = 64;
/// The length of each step of a handshake.
const HANDSHAKE_BYTES: u64 = 1200;
/// Each of a dial's two round trips may take this long.
const DIAL_TIMEOUT_MICROS: u64 = 3_000_000;

#[expect(
    clippy::large_enum_variant,
    reason = "the large variant is the common one"
)]
pub(super) enum PeerMessage {
    Task(Message),
    Confirmation(Confirmation),
    Priority(Priority),
    File(FileMessage),
    Race(RaceMessage),
}

impl PeerMessage {
    const fn kind(&self) -> &'static str {
        match self {
            Self::Task(Message::Inventory(it)) if it.files.is_empty() => "ping",
            Self::Task(Message::Register(it)) if it.stalled => "register: stalled",
            Self::Task(Message::Register(it)) if !it.wants => "register: holds",
            Self::Task(Message::Registered(it)) => match it.outcome {
                Outcome::Welcome { .. } if it.request == 0 => "registered: update",
                Outcome::Welcome { .. } => "registered: welcome",
                Outcome::Redirect { .. } => "registered: redirect",
                Outcome::NotYet => "registered: not yet",
                Outcome::Failed { .. } => "registered: failed",
                Outcome::Report => "registered: report",
                Outcome::LeaseGone { .. } => "registered: lease gone",
                Outcome::Busy => "registered: busy",
            },
            Self::Task(message) => message.name(),
            Self::Confirmation(_) => "confirmation",
            Self::Priority(_) => "priority",
            Self::File(FileMessage::Supported) => "file: supported",
            Self::File(FileMessage::Ask(..)) => "file: ask",
            Self::File(FileMessage::Decline(_)) => "file: decline",
            Self::File(FileMessage::Cancel(_)) => "file: cancel",
            Self::Race(_) => "race",
        }
    }

    fn bytes(&self) -> u64 {
        let length = match self {
            Self::Task(it) => wire::encoded_len(it),
            Self::Confirmation(it) => wire::encode_confirmation(it).len(),
            Self::Priority(it) => wire::encode_priority(it).len(),
            Self::File(it) => wire::encode_file_message(it).len(),
            Self::Race(it) => wire::encode_race_message(it).len(),
        };
        length as u64
    }

    fn needs_link(&self) -> bool {
        match self {
            Self::Task(it) => it.needs_link(),
            Self::Priority(it) => it.needs_link(),
            Self::File(_) => true,
            Self::Confirmation(_) | Self::Race(_) => false,
        }
    }
}

/// The steps of a dial: TLS, which names the time at which the dial began, and then the admission.
#[derive(Clone, Copy)]
pub(super) enum Handshake {
    Hello(u64),
    Reply(u64),
    Proof,
    Admitted,
}

pub(super) struct Dial {
    /// When the current round trip began.
    since: u64,
    waiting: VecDeque<PeerMessage>,
}

/// One end of a link.
pub(super) struct Link {
    /// The smoothed round trip. It includes the links' queues, but not the peer's queue of arrivals.
    pub(super) round_trip: u64,
    /// Whether a message has arrived since the last check for acknowledgements.
    pub(super) has_heard: bool,
    /// The stream for this end's uploads.
    pub(super) lane: Option<usize>,
}

impl World<'_> {
    pub(super) fn send_task_message(&mut self, host: usize, peer: PeerId, message: Message) {
        let (now, to, state) = (self.clock(), host_of(&peer), &mut self.hosts[host]);
        if matches!(
            message,
            Message::Hello(_) | Message::Offer(_) | Message::Want(_)
        ) && let Some(link) = state.links.get(&to)
        {
            state
                .tracker
                .set_round_trip(&peer, Duration::from_micros(link.round_trip));
        }
        if let Some(confirmation) = state.tracker.confirmation(now, &peer, &message) {
            self.send(host, to, PeerMessage::Confirmation(confirmation));
        }
        if let Some(priority) = self.hosts[host].tracker.priority(&message) {
            self.send(host, to, PeerMessage::Priority(priority));
        }
        self.send(host, to, PeerMessage::Task(message));
    }

    pub(super) fn send(&mut self, from: usize, to: usize, message: PeerMessage) {
        let bytes = message.bytes();
        let tally = self.report.kinds.entry(message.kind()).or_default();
        tally.count += 1;
        tally.bytes += bytes;
        self.report.messages += 1;
        if self.report.messages > self.plan.message_limit {
            self.report.abort = Some(AbortReason::Storm);
        }
        self.spend(from, cost::MESSAGE);
        if self.hosts[from].links.contains_key(&to) {
            self.send_on_link(from, to, bytes, message);
        } else if message.needs_link() {
            self.note("dropped without a link", bytes);
        } else if bytes <= MAX_PACKET_BYTES {
            let input = Input::Message(from, Box::new(message));
            self.transmit(from, to, bytes, Payload::Packet(input));
        } else {
            self.connect(from, to);
            if let Some(dial) = self.hosts[from].dials.get_mut(&to) {
                if dial.waiting.len() >= MAX_WAITING_MESSAGES {
                    dial.waiting.pop_front();
                }
                dial.waiting.push_back(message);
            }
        }
    }

    fn send_on_link(&mut self, from: usize, to: usize, bytes: u64, message: PeerMessage) {
        let input = Input::Message(from, Box::new(message));
        self.transmit(from, to, bytes, Payload::Reliable(input));
    }

    /// Updates both ends of a link that has delivered a message.
    pub(super) fn note_delivery(&mut self, from: usize, to: usize, round_trip: u64) {
        if let Some(link) = self.hosts[from].links.get_mut(&to) {
            link.round_trip = (7 * link.round_trip + round_trip) / 8;
        }
        if let Some(link) = self.hosts[to].links.get_mut(&from) {
            link.has_heard = true;
        }
    }

    pub(super) fn handle_message(&mut self, host: usize, from: usize, message: PeerMessage) {
        let (now, from) = (self.clock(), self.hosts[from].peer);
        let tracker = &mut self.hosts[host].tracker;
        match message {
            PeerMessage::Task(message) => {
                if let Err(violation) = tracker.handle_message(now, from, message) {
                    self.fail(format!("host {host} rejects a message: {violation}"));
                }
            }
            PeerMessage::Confirmation(it) => tracker.handle_confirmation(now, &it),
            PeerMessage::Priority(it) => tracker.handle_priority(from, it),
            PeerMessage::File(it) => tracker.handle_file_message(now, from, it),
            PeerMessage::Race(it) => tracker.handle_race_message(now, from, &it),
        }
    }

    pub(super) fn connect(&mut self, host: usize, to: usize) {
        if self.hosts[host].links.contains_key(&to) {
            self.report_link(host, to, LinkState::Up);
        } else if !self.hosts[host].dials.contains_key(&to) {
            let (since, waiting) = (self.now, VecDeque::new());
            self.hosts[host].dials.insert(to, Dial { since, waiting });
            self.note("dial", 0);
            self.send_handshake(host, to, Handshake::Hello(since));
        }
    }

    fn send_handshake(&mut self, from: usize, to: usize, step: Handshake) {
        self.spend(from, cost::MESSAGE);
        self.transmit(
            from,
            to,
            HANDSHAKE_BYTES,
            Payload::Reliable(Input::Handshake(from, step)),
        );
        if matches!(step, Handshake::Hello(_) | Handshake::Proof) {
            self.input_later(DIAL_TIMEOUT_MICROS, from, Input::DialTimeout(to, self.now));
        }
    }

    pub(super) fn handle_handshake(&mut self, host: usize, from: usize, step: Handshake) {
        match step {
            Handshake::Hello(since) => self.send_handshake(host, from, Handshake::Reply(since)),
            Handshake::Reply(since) => {
                let dial = self.hosts[host].dials.get_mut(&from);
                if let Some(dial) = dial.filter(|dial| dial.since == since) {
                    dial.since = self.now;
                    self.send_handshake(host, from, Handshake::Proof);
                }
            }
            Handshake::Proof => {
                self.send_handshake(host, from, Handshake::Admitted);
                self.handle_link_up(host, from);
            }
            Handshake::Admitted => self.handle_link_up(host, from),
        }
    }

    pub(super) fn handle_dial_timeout(&mut self, host: usize, to: usize, since: u64) {
        let dials = &mut self.hosts[host].dials;
        if dials.get(&to).is_some_and(|dial| dial.since == since) {
            dials.remove(&to);
            self.note("dial fails", 0);
            self.report_link(host, to, LinkState::Down);
        }
    }

    fn handle_link_up(&mut self, host: usize, to: usize) {
        if self.hosts[host].links.contains_key(&to) {
            return;
        }
        self.add_link(host, to);
        self.report.links[host] += 1;
        let dial = self.hosts[host].dials.remove(&to);
        let mut messages = dial.map_or_default(|dial| dial.waiting);
        messages.push_front(PeerMessage::File(FileMessage::Supported));
        for message in messages {
            self.send_on_link(host, to, message.bytes(), message);
        }
    }

    fn add_link(&mut self, host: usize, to: usize) {
        let link = Link {
            round_trip: self.round_trip(host, to),
            has_heard: false,
            lane: None,
        };
        self.hosts[host].links.insert(to, link);
        self.report_link(host, to, LinkState::Up);
    }

    /// Adds one end of a link whose handshake was before the run.
    pub(super) fn add_earlier_link(&mut self, host: usize, to: usize) {
        self.add_link(host, to);
        self.handle_message(host, to, PeerMessage::File(FileMessage::Supported));
    }

    fn report_link(&mut self, host: usize, to: usize, state: LinkState) {
        let (now, peer) = (self.clock(), self.hosts[to].peer);
        self.hosts[host].tracker.handle_link(now, peer, state);
    }

    pub(super) fn handle_member_down(&mut self, host: usize, other: usize) {
        let (now, change) = (self.clock(), MemberChange::Down(self.hosts[other].peer));
        self.hosts[host].tracker.handle_member(now, &change);
        if self.hosts[host].links.remove(&other).is_some() {
            self.report_link(host, other, LinkState::Down);
        }
    }
}

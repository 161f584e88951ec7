//! Carries frames through the sender's uplink, the trunks between zones, and the receiver's downlink.

use dfnode_tracker::Rng;

use super::streams::Segment;
use super::zones::TrunkPath;
use super::{Check, Event, Input, Port, ReadKey, World};

/// One-way latency.
const LATENCY_MICROS: u64 = 250;
/// The headers and the seal of a frame.
const OVERHEAD_BYTES: u64 = 80;
/// A queue that is full of blocks drops one packet in this many, because their senders back off. A queue that is full
/// of messages drops all.
const DROPS_ONE_IN: u64 = 10;

pub(super) enum Payload {
    /// An input that arrives reliably and in order.
    Reliable(Input),
    /// An input that a full queue may drop.
    Packet(Input),
    Segment(Segment),
    Request(ReadKey),
    Check(Check),
    /// The answer to a host check, and whether it accepts the connection.
    Checked(Check, bool),
}

pub(super) struct Frame {
    from: usize,
    to: usize,
    bytes: u64,
    /// The time that it has spent in queues and between zones.
    waited: u64,
    /// What it has yet to cross.
    crossing: TrunkPath,
    payload: Payload,
}

impl Frame {
    /// Returns when the frame has passed the port, or `None` if it is dropped.
    fn pass(&mut self, now: u64, port: &mut Port, rng: &mut Rng) -> Option<u64> {
        match &mut self.payload {
            Payload::Segment(segment) => {
                segment.met_full_queue |= port.is_full(now);
                return Some(port.send_segment(now, self.bytes));
            }
            Payload::Packet(_) | Payload::Check(_) | Payload::Checked(..) => {
                if port.is_full(now)
                    && (port.is_full_of_messages(now) || rng.below(DROPS_ONE_IN) == 0)
                {
                    return None;
                }
            }
            Payload::Reliable(_) | Payload::Request(_) => self.waited += port.delay(now),
        }
        Some(port.send_message(now, self.bytes))
    }
}

impl World<'_> {
    pub(super) fn transmit(&mut self, from: usize, to: usize, bytes: u64, payload: Payload) {
        let mut frame = Box::new(Frame {
            from,
            to,
            bytes: bytes + OVERHEAD_BYTES,
            waited: 0,
            crossing: self.crossing(from, to),
            payload,
        });
        if !self.plan.has_queues && !matches!(frame.payload, Payload::Segment(_)) {
            return self.later(
                LATENCY_MICROS + frame.crossing.latency,
                Event::Arrives(frame),
            );
        }
        match frame.pass(self.now, &mut self.uplinks[from], &mut self.rng) {
            Some(at) => self.queue.put(at + LATENCY_MICROS, Event::Switched(frame)),
            None => self.note("dropped by a link", frame.bytes),
        }
    }

    pub(super) fn switch(&mut self, mut frame: Box<Frame>) {
        let mut is_last = false;
        let port = if let Some(zone) = frame.crossing.out_of.take() {
            &mut self.trunks[zone].up
        } else if frame.crossing.latency > 0 {
            let latency = std::mem::take(&mut frame.crossing.latency);
            frame.waited += latency;
            return self.later(latency, Event::Switched(frame));
        } else if let Some(zone) = frame.crossing.into.take() {
            self.report.into_zones[zone] += frame.bytes;
            &mut self.trunks[zone].down
        } else {
            is_last = true;
            &mut self.downlinks[frame.to]
        };
        match frame.pass(self.now, port, &mut self.rng) {
            Some(at) if is_last => self.queue.put(at, Event::Arrives(frame)),
            Some(at) => self.queue.put(at, Event::Switched(frame)),
            None => self.note("dropped by a link", frame.bytes),
        }
    }

    pub(super) fn arrive(&mut self, frame: Frame) {
        let Frame { from, to, .. } = frame;
        if let Some(received) = self.report.received.get_mut(to) {
            *received += frame.bytes;
        }
        match frame.payload {
            Payload::Check(check) => self.answer_check(check),
            _ if self.is_stopped(to) => {}
            Payload::Reliable(input) => {
                if matches!(input, Input::Message(..)) {
                    let round_trip = frame.waited + LATENCY_MICROS + self.delay(to, from);
                    self.note_delivery(from, to, round_trip);
                }
                self.input(to, input);
            }
            Payload::Packet(_) if self.hosts[to].processor.drops_packets() => {
                self.note("dropped on arrival", frame.bytes);
            }
            Payload::Packet(input) => self.input(to, input),
            Payload::Segment(segment) => self.receive_segment(segment),
            Payload::Request(read) => self.receive_request(read),
            Payload::Checked(check, is_accepted) => self.end_check(check, is_accepted),
        }
    }

    /// How long a packet takes with the present queues.
    fn delay(&self, from: usize, to: usize) -> u64 {
        let crossing = self.crossing(from, to);
        let trunks = [
            crossing.out_of.map(|zone| &self.trunks[zone].up),
            crossing.into.map(|zone| &self.trunks[zone].down),
        ];
        let ports = [&self.uplinks[from], &self.downlinks[to]].into_iter();
        let ports = ports.chain(trunks.into_iter().flatten());
        let queues: u64 = ports.map(|port| port.delay(self.now)).sum();
        LATENCY_MICROS + crossing.latency + queues * u64::from(self.plan.has_queues)
    }

    pub(super) fn round_trip(&self, one: usize, other: usize) -> u64 {
        self.delay(one, other) + self.delay(other, one)
    }
}

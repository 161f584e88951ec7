//! Pins the encoding of every variant. The format is frozen as of commit 1520573.
//!
//! Released nodes treat undecodable bytes and unknown datagram or push/pull kinds as violations, so members and packets
//! must not gain fields or variants. Add an event kind instead: released nodes store it, relay it and include it in
//! push/pulls. Kinds from 0x80 up carry their origin's signature, which released nodes also verify.

use std::iter::successors;

use super::*;

fn next_message(message: &Message) -> Option<Message> {
    match message {
        Message::Ping(_) => Some(Message::Ack(9)),
        Message::Ack(_) => Some(Message::PingReq(member(4), 9)),
        Message::PingReq(..) => Some(Message::IndirectPing(member(4), 9)),
        Message::IndirectPing(..) => Some(Message::IndirectAck(member(4), 9)),
        Message::IndirectAck(..) => Some(Message::ForwardedAck(member(4), 9)),
        Message::ForwardedAck(..) => Some(Message::Announce),
        Message::Announce => Some(Message::Feed),
        Message::Feed => Some(Message::Gossip),
        Message::Gossip => Some(Message::Broadcast),
        Message::Broadcast => Some(Message::TurnUndead),
        Message::TurnUndead => None,
    }
}

fn next_state(state: MemberState) -> Option<MemberState> {
    match state {
        MemberState::Alive => Some(MemberState::Suspect),
        MemberState::Suspect => Some(MemberState::Down),
        MemberState::Down => None,
    }
}

fn next_event(kind: EventKind) -> Option<EventKind> {
    match kind {
        EventKind::DownloadStart => Some(EventKind::Progress),
        EventKind::Progress => Some(EventKind::Recover),
        EventKind::Recover => Some(EventKind::Length),
        EventKind::Length => Some(EventKind::FileRemove),
        EventKind::FileRemove => Some(EventKind::Isolate),
        EventKind::Isolate => None,
    }
}

fn record(member: Member, state: MemberState) -> Vec<u8> {
    let record = Record {
        member,
        incarnation: 300,
        state,
    };
    let bytes = record.to_bytes();
    assert_eq!(Record::from_front(&bytes), Ok((record, bytes.len())));
    bytes
}

fn event(kind: EventKind) -> Vec<u8> {
    let write = write(kind, Some(b"body"));
    let item = if write.kind.is_signed() {
        signed(write)
    } else {
        write.finish()
    };
    assert_eq!(Item::read(&item.raw).as_ref(), Ok(&item));
    item.raw.to_vec()
}

#[test]
fn each_variant_keeps_its_released_bytes() {
    let messages = successors(Some(Message::Ping(9)), next_message).map(|message| {
        let header = header(message);
        let bytes = header.to_bytes();
        assert_eq!(Header::from_front(&bytes), Ok((header, bytes.len())));
        bytes
    });
    let states = successors(Some(MemberState::Alive), |last| next_state(*last))
        .map(|state| record(member(3), state));
    let events = successors(Some(EventKind::DownloadStart), |last| next_event(*last)).map(event);
    let lines = |what: &str, all: Vec<Vec<u8>>| -> String {
        let line = |(number, bytes): (usize, Vec<u8>)| {
            let digits = bytes.iter().map(|byte| format!("{byte:02x}"));
            format!("{what}-{number} {}\n", digits.collect::<String>())
        };
        all.into_iter().enumerate().map(line).collect()
    };
    let said = [
        lines("message", messages.collect()),
        lines("standing", states.collect()),
        lines("member", vec![record(biggest_member(), MemberState::Alive)]),
        lines("event", events.collect()),
    ];
    assert_eq!(said.concat(), include_str!("variants.hex"));
}

//! Tests of the wire format: golden bytes, round trips and malformed input.

mod golden;
mod samples;
mod variants;

use proptest::prelude::*;

use self::samples::Draw;
use super::*;
use crate::file::block_set::BlockSet;
use crate::file::ids::BlockIndex;

/// The number of random inputs for the decoder, unless `DFNODE_WIRE_INPUTS` is set.
const INPUTS: u64 = 1_000_000;

/// Randomly mutates, truncates or extends a message and decodes it.
fn decode_damaged(draw: &mut Draw, bytes: &mut Vec<u8>) {
    for _ in 0..draw.below(4) {
        let at = draw.below(bytes.len());
        bytes[at] = draw.byte();
    }
    match draw.below(4) {
        0 => bytes.truncate(draw.below(bytes.len() + 1)),
        1 => bytes.extend((0..draw.below(16)).map(|_| draw.byte())),
        _ => {}
    }
    // Usually repair the header, so that the decoder reaches the body.
    if bytes.len() >= HEADER_BYTES && draw.below(8) > 0 {
        let length = u32::try_from(bytes.len() - HEADER_BYTES).expect("a short message");
        bytes[0] = PROTOCOL_VERSION;
        bytes[2..HEADER_BYTES].copy_from_slice(&length.to_le_bytes());
    }
    if let Ok(Some(message)) = decode(bytes) {
        assert!(is_sound(&message), "{message:?}");
    }
}

#[test]
fn no_bytes_make_the_decoder_panic() {
    let inputs = std::env::var("DFNODE_WIRE_INPUTS")
        .ok()
        .and_then(|count| count.parse().ok())
        .unwrap_or(INPUTS);
    let mut draw = Draw::new(7);
    let templates: Vec<Vec<u8>> = (0..2_000).map(|_| encode(&draw.message())).collect();
    let mut bytes = Vec::new();
    for _ in 0..inputs {
        bytes.clear();
        bytes.extend_from_slice(&templates[draw.below(templates.len())]);
        decode_damaged(&mut draw, &mut bytes);
    }
}

#[test]
fn impossible_lengths_are_refused_before_allocating() {
    // In bincode's variable integers 253 announces eight bytes.
    let mut endless = vec![253];
    endless.extend_from_slice(&u64::MAX.to_le_bytes());
    let of_kind = |kind: u8, before: usize| {
        let mut body = vec![0; before];
        body.extend_from_slice(&endless);
        let mut bytes = vec![PROTOCOL_VERSION, kind];
        bytes.extend_from_slice(&u32::try_from(body.len()).expect("short").to_le_bytes());
        bytes.extend_from_slice(&body);
        bytes
    };
    // The batches of a batch message, and the runs of a have message.
    assert_eq!(decode(&of_kind(17, 32)), Err(WireError::Body));
    assert_eq!(decode(&of_kind(18, 64)), Err(WireError::Body));
}

#[test]
fn an_unknown_protocol_version_has_its_own_error() {
    let mut bytes = encode(&Draw::new(1).message());
    bytes[0] = PROTOCOL_VERSION + 1;
    assert_eq!(
        decode(&bytes),
        Err(WireError::Version(PROTOCOL_VERSION + 1))
    );
}

#[test]
fn a_newer_message_kind_is_skipped() {
    let bytes = [PROTOCOL_VERSION, 200, 3, 0, 0, 0, 1, 2, 3];
    assert_eq!(decode(&bytes), Ok(None));
}

proptest! {
    #[test]
    fn every_message_round_trips(seed in any::<u64>()) {
        let message = Draw::new(seed).message();
        prop_assert_eq!(encoded_len(&message), encode(&message).len());
        prop_assert_eq!(decode(&encode(&message)), Ok(Some(message)));
    }

    #[test]
    fn arbitrary_bytes_are_a_message_or_an_error(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        let _ = decode(&bytes);
    }

    #[test]
    fn packed_blocks_round_trip(
        blocks in proptest::collection::btree_set(0_u32..500, 0..300),
        end in 0_u32..600,
        known in any::<bool>(),
    ) {
        let members: Vec<u32> = blocks.into_iter().filter(|block| *block < end).collect();
        let set: BlockSet = members.iter().copied().map(BlockIndex).collect();
        let count = known.then_some(end);
        let packed = Holds::pack(&set, count);
        let back = packed.unpack(count).map(|set| set.iter().map(|block| block.0).collect::<Vec<_>>());
        prop_assert_eq!(back, Some(members));
    }

    #[test]
    fn blocks_past_the_end_are_refused(end in 1_u32..500, beyond in 0_u32..500) {
        let mut set = BlockSet::new();
        set.insert(BlockIndex(end + beyond));
        prop_assert!(Holds::pack(&set, None).unpack(Some(end)).is_none());
    }
}

#[test]
fn the_steps_of_races_have_fixed_bytes() {
    use crate::back_to_source::races::RaceMessageBody::{
        self, Ask, Granted, Lost, ReadsForZone, StartOver, ZoneTrial,
    };

    let task = crate::TaskId::from_bytes([7; 32]);
    let version = crate::VersionId::derive("etag", b"1");
    let verdict = crate::back_to_source::zone_routes::RouteVerdict {
        zone: dfnode_gossip::Zone::try_new("a").expect("a short name"),
        rate: 9,
        bytes: 8,
        source_won: true,
    };
    for (step, length, tail) in [
        (Ask { rate: 9 }, 66, &[0, 9][..]),
        (
            Granted {
                responds_slowly: true,
            },
            66,
            &[1, 1],
        ),
        (Lost { rate: 9, bytes: 8 }, 67, &[2, 9, 8]),
        (StartOver, 65, &[3]),
        (ZoneTrial, 65, &[4]),
        (
            RaceMessageBody::Verdict(verdict),
            70,
            &[5, 1, b'a', 9, 8, 1],
        ),
        (ReadsForZone, 65, &[6]),
    ] {
        let message = RaceMessage {
            task,
            version,
            step,
        };
        let bytes = [
            &[1, 41, length, 0, 0, 0][..],
            &[7; 32],
            version.as_bytes(),
            tail,
        ]
        .concat();
        assert_eq!(encode_race_message(&message), bytes);
        assert_eq!(decode_race_message(&bytes), Ok(Some(message)));
        assert_eq!(decode(&bytes), Ok(None));
    }
}

#[test]
fn a_rate_limit_has_fixed_bytes() {
    let limit = RateLimit {
        task: crate::TaskId::from_bytes([7; 32]),
        bytes_per_sec: 20_000,
        is_reached: true,
    };
    let bytes = [&[1, 14, 36, 0, 0, 0][..], &[7; 32], &[251, 0x20, 0x4e, 1]].concat();
    assert_eq!(encode_rate_limit(&limit), bytes);
    assert_eq!(decode_rate_limit(&bytes), Ok(Some(limit)));
    assert_eq!(decode(&bytes), Ok(None));
}

#[test]
fn a_priority_has_fixed_bytes() {
    let priority = Priority {
        task: crate::TaskId::from_bytes([7; 32]),
        precedes_hello: true,
        hops: 8,
    };
    let bytes = [&[1, 40, 34, 0, 0, 0][..], &[7; 32], &[1, 8]].concat();
    assert_eq!(encode_priority(&priority), bytes);
    assert_eq!(decode_priority(&bytes), Ok(Some(priority)));
    assert_eq!(decode(&bytes), Ok(None));
}

#[test]
fn file_messages_have_fixed_bytes() {
    let task = crate::TaskId::from_bytes([7; 32]);
    let version = crate::VersionId::from_bytes([8; 32]);
    for (message, body) in [
        (FileMessage::Supported, vec![0]),
        (
            FileMessage::Ask(task, version),
            [&[1][..], &[7; 32], &[8; 32]].concat(),
        ),
        (FileMessage::Decline(task), [&[2][..], &[7; 32]].concat()),
        (FileMessage::Cancel(task), [&[3][..], &[7; 32]].concat()),
    ] {
        let length = u8::try_from(body.len()).unwrap();
        let bytes = [&[1, 27, length, 0, 0, 0][..], &body].concat();
        assert_eq!(encode_file_message(&message), bytes);
        assert_eq!(decode_file_message(&bytes), Ok(Some(message)));
        assert_eq!(decode(&bytes), Ok(None));
    }
}

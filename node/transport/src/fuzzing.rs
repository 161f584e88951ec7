//! Fuzz targets for UDP packets, link streams and lanes.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use dfnode_gossip::{Now, PeerId};
use dfnode_testkit::input::Input;
use dfnode_tracker::{BlockDigest, MAX_BLOCK_BYTES, TaskId, VersionId};

use super::cluster_key::{ClusterKeys, Token};
use super::compression::search::{BaseReader, MatchFinder, Segment};
use super::compression::{Base, DeltaRequest, delta};
pub use super::lane::fuzzing::lane;
use crate::blocks::body::Body;
use crate::blocks::header::{BlockHeader, HEADER_BYTES};
use crate::connection::key_proof::{
    ANSWER_BYTES, HELLO_BYTES, LocalPeer, check_answer, check_hello, hello,
};
use crate::crypto::replay::{ALIVE, ReplayFilter, SenderSession, WINDOW};
use crate::crypto::seal::{MAX_PACKET_BODY_BYTES, PacketKind, SEAL_BYTES, Seal};
use crate::net::demux::{QUIC_FIXED_BIT, sort_segments};

fn token(byte: u8) -> Token {
    let text = format!("dfnode-cluster-key-1:{}", hex::encode([byte; 32]));
    text.parse().expect("a token")
}

fn addr(port: u16) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, 1], port))
}

/// Checks that a genuine sealed packet opens exactly once, and that forged or altered ones never do.
pub fn seal(bytes: &[u8]) {
    let keys = ClusterKeys::new(token(1));
    let both = ClusterKeys::new(token(2)).with_previous(token(1));
    let receiver = Seal::with_salt(PeerId::from_bytes([9; 32]), &both, [9; 8]);
    let mut strange = bytes.to_vec();
    let opened = receiver.open(&mut strange, addr(1));
    assert!(opened.is_err(), "opened without the key");

    let mut input = Input(bytes);
    let [kind, at, bit] = input.array();
    let kind = match kind % 3 {
        0 => PacketKind::Gossip,
        1 => PacketKind::Tracker,
        _ => PacketKind::Glance,
    };
    let body = input.0.get(..MAX_PACKET_BODY_BYTES).unwrap_or(input.0);
    let sender = PeerId::from_bytes([8; 32]);
    let packet = Seal::with_salt(sender, &keys, [8; 8]).seal(kind, body);
    assert_eq!(packet.len(), body.len() + SEAL_BYTES);
    assert_eq!(packet[0] & QUIC_FIXED_BIT, 0);

    let mut altered = packet.clone();
    let at = usize::from(at) * altered.len() / 256;
    altered[at] ^= 1 << (bit % 8);
    assert!(receiver.open(&mut altered, addr(1)).is_err());
    let mut cut = packet[..at].to_vec();
    assert!(receiver.open(&mut cut, addr(1)).is_err());
    assert_eq!(receiver.addr_of(&sender), None);

    let mut whole = packet.clone();
    let opened = receiver.open(&mut whole, addr(2)).expect("it is genuine");
    assert_eq!(
        (opened.kind, opened.from, opened.body),
        (kind, sender, body)
    );
    assert_eq!(receiver.addr_of(&sender), Some(addr(2)));
    let mut again = packet;
    assert!(receiver.open(&mut again, addr(3)).is_err());
    assert_eq!(receiver.addr_of(&sender), Some(addr(2)));
}

/// Checks that each counter is accepted once and that old packets never change a sender's address. Only the current
/// start may change it, or another start once the current one is silent.
pub fn replay(bytes: &[u8]) {
    let mut input = Input(bytes);
    let mut seen = ReplayFilter::default();
    let mut came = [BTreeSet::new(), BTreeSet::new()];
    let (mut now, mut heard) = (Now::from_micros(0), [Now::from_micros(0); 2]);
    let (mut leader, mut place) = (None, None);
    let peer = PeerId::from_bytes([1; 32]);
    let sender = |which: usize| SenderSession {
        from: peer,
        salt: [u8::try_from(which).unwrap_or_default(); 8],
    };
    while let Some(step) = input.byte() {
        now = now + Duration::from_millis(u64::from(step / 8) * 200);
        let which = usize::from(step % 2);
        let came = &mut came[which];
        let highest: u64 = came.last().copied().unwrap_or_default();
        let offset = u64::from(u16::from_le_bytes(input.array()));
        let counter = match step / 2 % 4 {
            0 => highest.saturating_add(offset % 1024),
            1 => highest.saturating_sub(offset % 1024),
            2 => offset,
            _ => u64::from_le_bytes(input.array()),
        };
        let is_ahead = came.is_empty() || counter > highest;
        let fresh = is_ahead || highest - counter < WINDOW && !came.contains(&counter);
        assert_eq!(!seen.has(&sender(which), counter), fresh);
        assert_eq!(
            seen.note(now, sender(which), counter, addr(step.into())),
            fresh
        );
        if fresh {
            came.insert(counter);
            let is_rival =
                |other: &usize| *other != which && now.saturating_since(heard[*other]) < ALIVE;
            if is_ahead && !leader.as_ref().is_some_and(is_rival) {
                (leader, place) = (Some(which), Some(addr(step.into())));
            }
            heard[which] = now;
        }
        assert_eq!(seen.addr_of(&peer), place);
    }
}

/// Checks that coalesced datagrams are split without loss and reach the right consumer.
pub fn demux(bytes: &[u8]) {
    let mut input = Input(bytes);
    let stride = usize::from(u16::from_le_bytes(input.array())) % 2048;
    let glued = input.0;
    let mut buffer = glued.to_vec();
    let mut packets = Vec::new();
    let kept = sort_segments(&mut buffer, stride, |packet| packets.push(packet.to_vec()));
    let is_quic = |segment: &&[u8]| segment[0] & QUIC_FIXED_BIT != 0;
    let segments = || glued.chunks(stride.max(1));
    let quic: Vec<u8> = segments().filter(is_quic).flatten().copied().collect();
    assert_eq!(buffer[..kept], quic);
    let sealed = segments().filter(|segment| !is_quic(segment));
    assert!(sealed.eq(packets.iter().map(Vec::as_slice)));
}

/// Checks that a block header round-trips and that the body has the announced length however it is chunked.
pub fn block(bytes: &[u8]) {
    let mut input = Input(bytes);
    let head: [u8; HEADER_BYTES] = input.array();
    let Ok(header) = BlockHeader::decode(&head) else {
        return;
    };
    assert!((1..=MAX_BLOCK_BYTES).contains(&header.length));
    assert_eq!(header.encode(), head);
    let length = header.length as usize;
    let mut body = Body::new(length, true);
    let mut sent = Vec::new();
    while !input.0.is_empty() && !body.is_complete() {
        let chunk = input.chunk();
        let fits = sent.len() + chunk.len() <= length;
        assert_eq!(body.push(chunk).is_ok(), fits);
        if !fits {
            return;
        }
        sent.extend_from_slice(chunk);
        assert_eq!(body.is_complete(), sent.len() == length);
    }
    if body.is_complete() {
        let (whole, digest) = body.finish();
        assert_eq!(whole, sent);
        assert_eq!(digest, Some(BlockDigest::of(&sent)));
    }
}

/// Reads spans of `base`, up to its end.
pub(crate) fn reader(base: Bytes) -> impl Fn(Range<u64>) -> Option<Bytes> {
    move |span| {
        let within = |at| base.len().min(usize::try_from(at).unwrap_or(usize::MAX));
        Some(base.slice(within(span.start)..within(span.end)))
    }
}

/// Checks that a request for a delta has one encoding, that a genuine delta gives its block, and that any other gives
/// nothing, or bytes of the announced length with their own digest.
pub fn deltas(bytes: &[u8]) {
    if let Some(request) = DeltaRequest::decode(bytes) {
        assert_eq!(request.encode(), bytes);
    }
    let mut input = Input(bytes);
    let [repeats, at, flips] = input.array();
    let (old, edits) = (input.chunk().repeat(repeats.into()), input.chunk());
    let block = [edits, old.get(edits.len()..).unwrap_or_default(), edits].concat();
    let base = Base {
        task: TaskId::from_bytes([1; 32]),
        version: VersionId::from_bytes([2; 32]),
    };
    let (offset, length) = (u64::from(at), block.len());
    let (old_length, read) = (old.len() as u64, reader(old.into()));
    let old = BaseReader {
        length: old_length,
        read: &read,
        is_late: &|| false,
    };
    let found = MatchFinder::new(offset + length as u64).find(&block, offset, &old);
    let in_place = (0, vec![Segment { length, from: 0 }]);
    // Random bytes are hardly ever a zstd frame.
    let frame = zstd::bulk::compress(input.0, 1).expect("it has room");
    let mut others = vec![input.0.to_vec(), [&b"dfd2"[..], &[0; 64], &frame].concat()];
    for (offset, segments) in found.map(|it| (offset, it)).into_iter().chain([in_place]) {
        let mut old = Vec::new();
        for segment in &segments {
            let end = old.len() + segment.length;
            old.extend(read(segment.span()).unwrap_or_default());
            old.resize(end, 0);
        }
        let Some(made) = delta::make(base, offset, &block, &segments, &old) else {
            continue;
        };
        assert!(made.len() < block.len());
        assert_eq!(Base::of_delta(&made), Some(base));
        assert!(delta::apply(&made, offset, length, &read).is_some_and(|(got, _)| got == block));
        let mut altered = made.to_vec();
        altered[usize::from(at) % made.len()] ^= flips;
        others.push(altered);
    }
    for other in others {
        if let Some((got, digest)) = delta::apply(&other, 0, length, &read) {
            assert_eq!((got.len(), digest), (block.len(), BlockDigest::of(&got)));
        }
    }
}

/// Checks that admission fails without the key or with one bit flipped.
pub fn admission(bytes: &[u8]) {
    const SESSION: [u8; 32] = [5; 32];
    let mut input = Input(bytes);
    let [at, bit, which] = input.array();
    let (one, other) = (
        ClusterKeys::new(token(1)),
        ClusterKeys::new(token(2)).with_previous(token(1)),
    );
    let (keys, theirs) = if which % 2 == 0 {
        (&one, &other)
    } else {
        (&other, &one)
    };
    let side = |name: u8, keys| LocalPeer {
        peer: PeerId::from_bytes([name; 32]),
        start: [name; 8],
        keys,
    };
    let (alice, bob) = (side(1, keys), side(2, theirs));
    let strange: [u8; HELLO_BYTES] = input.array();
    assert!(check_hello(bob, &SESSION, alice.peer, &strange).is_err());
    let strange: [u8; ANSWER_BYTES] = input.array();
    assert!(check_answer(alice, &SESSION, bob.peer, &strange).is_err());

    let first = hello(alice, &SESSION, bob.peer);
    let (start, answer) = check_hello(bob, &SESSION, alice.peer, &first).expect("a member");
    assert_eq!(start, alice.start);
    assert_eq!(
        check_answer(alice, &SESSION, bob.peer, &answer).ok(),
        Some(bob.start)
    );
    let mut altered = answer;
    altered[usize::from(at) % ANSWER_BYTES] ^= 1 << (bit % 8);
    assert!(check_answer(alice, &SESSION, bob.peer, &altered).is_err());
    let mut altered = first;
    // Alter only the header, because the acceptor may ignore one of the two proofs.
    altered[usize::from(at) % 9] ^= 1 << (bit % 8);
    assert!(check_hello(bob, &SESSION, alice.peer, &altered).is_err());
}

#[test]
fn the_corpora_pass() {
    dfnode_testkit::corpus::replay(&[
        ("node_seal", seal),
        ("node_replay", replay),
        ("node_demux", demux),
        ("node_block", block),
        ("node_lane", lane),
        ("node_deltas", deltas),
        ("node_admission", admission),
    ]);
}

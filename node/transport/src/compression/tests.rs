//! When blocks are compressed, and what a decoder accepts.

use std::future::ready;

use dfnode_gossip::Now;
use dfnode_tracker::{BlockIndex, VersionId, wire};

use super::BaseSearchScope::{Anywhere, InPlace};
use super::*;
use crate::fuzzing::reader;

const TASK: TaskId = TaskId::from_bytes([1; 32]);
const LENGTH: usize = 64 * 1024;
const BASE: Base = Base {
    task: TaskId::from_bytes([2; 32]),
    version: VersionId::from_bytes([3; 32]),
};
const FIRST: DeltaKey = DeltaKey {
    task: TASK,
    base: BASE,
    offset: 0,
};
const UNREADABLE: Option<InMemory> = None;

/// A version of one block, and its base.
#[derive(Clone)]
struct InMemory {
    new: Bytes,
    old: Bytes,
    is_intact: bool,
}

impl InMemory {
    fn new(new: &Bytes, old: &Bytes) -> Self {
        Self {
            new: new.clone(),
            old: old.clone(),
            is_intact: true,
        }
    }

    async fn delta(
        self,
        node: &Compression,
        of: DeltaKey,
        reach: BaseSearchScope,
    ) -> Result<Bytes, NoDelta> {
        let (digest, length) = (BlockDigest::of(&self.new), self.new.len());
        node.delta_for(of, reach, digest, length, Some(self)).await
    }
}

impl BlockAndBaseReader for InMemory {
    fn length(&self) -> u64 {
        self.new.len() as u64
    }

    fn base_length(&self) -> u64 {
        self.old.len() as u64
    }

    fn read_block(&self) -> impl Future<Output = Option<Bytes>> {
        ready(Some(self.new.clone()))
    }

    fn read_base(&self, span: Range<u64>) -> impl Future<Output = Option<Bytes>> {
        ready(self.peek_at_base(span).filter(|_| self.is_intact))
    }

    fn peek(&self, span: Range<u64>) -> Option<Bytes> {
        reader(self.new.clone())(span)
    }

    fn peek_at_base(&self, span: Range<u64>) -> Option<Bytes> {
        reader(self.old.clone())(span)
    }
}

fn text(seed: u8) -> Bytes {
    noise(seed).iter().map(|byte| b'a' + byte % 16).collect()
}

fn noise(seed: u8) -> Bytes {
    let mut bytes = vec![0; LENGTH];
    blake3::Hasher::new()
        .update(&[seed])
        .finalize_xof()
        .fill(&mut bytes);
    bytes.into()
}

/// Sends 100 blocks of 1 MB at `mbit`, with long pauses between them.
fn measure(link: &mut LinkSpeed, mbit: u64) {
    for second in 0..100 {
        link.begin(Now::from_micros(second * 1_000_000));
        link.end(
            Now::from_micros(second * 1_000_000 + 8_000_000 / mbit),
            1_000_000,
        );
    }
}

fn node_at(mbit: u64, is_enabled: bool) -> Compression {
    let node = Compression::new(move || is_enabled);
    measure(&mut node.lock().link, mbit);
    node
}

async fn frame(node: &Compression, block: &Bytes) -> Option<Bytes> {
    node.frame_for(TASK, BlockDigest::of(block), block).await
}

#[tokio::test]
async fn only_slow_links_get_compressed_blocks() {
    let node = Compression::new(|| true);
    for (seed, mbit, is_compressed) in [(1, 100, true), (2, 10_000, false), (3, 1000, true)] {
        measure(&mut node.lock().link, mbit);
        assert_eq!(
            frame(&node, &text(seed)).await.is_some(),
            is_compressed,
            "{mbit}"
        );
    }
    assert_eq!(frame(&node_at(100, false), &text(1)).await, None);
}

#[tokio::test]
async fn a_frame_is_made_once_and_passed_on() {
    let (first, relay, block) = (node_at(100, true), node_at(100, true), text(1));
    let (made, again) = tokio::join!(frame(&first, &block), frame(&first, &block));
    let made = made.unwrap();
    assert_eq!(again.unwrap().as_ptr(), made.as_ptr());
    let decoded = relay.decode(TASK, made.clone(), LENGTH).await;
    assert_eq!(decoded, Some((block.clone(), BlockDigest::of(&block))));
    assert_eq!(frame(&relay, &block).await.unwrap().as_ptr(), made.as_ptr());
}

#[tokio::test]
async fn noise_is_only_sampled_until_text_follows() {
    let node = node_at(100, true);
    for seed in 0..10 {
        assert_eq!(frame(&node, &noise(seed)).await, None);
    }
    let mut compressed = Vec::new();
    for seed in 0..30 {
        compressed.push(frame(&node, &text(seed)).await.is_some());
    }
    assert!(
        !compressed[0] && compressed[24] && compressed.is_sorted(),
        "{compressed:?}"
    );
}

#[tokio::test]
async fn no_frame_is_kept_under_another_digest() {
    let other = BlockDigest::of(&text(2));
    assert_eq!(
        node_at(100, true).frame_for(TASK, other, &text(1)).await,
        None
    );
}

#[test]
fn a_frame_must_fill_its_block_exactly() {
    let zeros = |length| zstd::bulk::compress(&vec![0; length], LEVEL).unwrap();
    assert!(decompress(&zeros(LENGTH), LENGTH).is_some());
    for length in [0, LENGTH - 1, LENGTH + 1, 1000 * LENGTH] {
        assert_eq!(decompress(&zeros(length), LENGTH), None, "{length}");
    }
    assert_eq!(decompress(&noise(1), LENGTH), None);
}

#[test]
fn old_and_idle_frames_are_dropped() {
    let mut frames = Frames::default();
    let keys = [1, 2, 3].map(|byte| Key::Compressed(TASK, [byte; 32]));
    for key in keys {
        frames.add(key, frame_cache::MAX_KEPT_BYTES / 2);
    }
    frames.release_idle();
    assert_eq!(
        keys.map(|key| frames.get(key).is_some()),
        [false, true, true]
    );
    frames.release_idle();
    frames.release_idle();
    assert!(frames.get(keys[2]).is_none());
}

/// `old` with one bit changed in every hundred bytes.
fn edited(old: &[u8]) -> Bytes {
    let edit = |(at, byte): (usize, &u8)| byte ^ u8::from(at % 100 == 0);
    old.iter().enumerate().map(edit).collect()
}

async fn delta_of(node: &Compression, new: &Bytes, old: &Bytes) -> Result<Bytes, NoDelta> {
    InMemory::new(new, old).delta(node, FIRST, Anywhere).await
}

fn in_place(new: &[u8], old: &[u8]) -> Option<Bytes> {
    let (length, from) = (new.len(), 0);
    delta::make(BASE, from, new, &[Segment { length, from }], old)
}

/// `old` with its parts swapped, and new bytes between them.
fn moved(old: &[u8]) -> Bytes {
    edited(&[&old[30_000..], &[7; 3000], &old[..27_000]].concat())
}

#[tokio::test]
async fn a_delta_is_made_once_and_passed_on() {
    let (first, relay, old) = (node_at(10_000, true), node_at(100, true), noise(1));
    let new = edited(&old);
    let (made, again) = tokio::join!(delta_of(&first, &new, &old), delta_of(&first, &new, &old));
    let (made, digest) = (made.unwrap(), BlockDigest::of(&new));
    assert_eq!(again.unwrap().as_ptr(), made.as_ptr());
    assert_eq!(Base::of_delta(&made), Some(BASE));
    let decoded = relay.decode_delta(FIRST, made.clone(), LENGTH, reader(old));
    assert_eq!(decoded.await, Some((new, digest)));
    let passed_on = relay
        .delta_for(FIRST, Anywhere, digest, LENGTH, UNREADABLE)
        .await;
    assert_eq!(passed_on.unwrap().as_ptr(), made.as_ptr());
    let elsewhere = DeltaKey { offset: 1, ..FIRST };
    let of_an_equal_block = relay
        .delta_for(elsewhere, Anywhere, digest, LENGTH, UNREADABLE)
        .await;
    assert_eq!(of_an_equal_block, Err(NoDelta::NoBase));
}

#[tokio::test]
async fn a_delta_that_failed_is_not_passed_on() {
    let (relay, new) = (node_at(100, true), edited(&noise(1)));
    let made = in_place(&new, &noise(1)).unwrap();
    relay
        .decode_delta(FIRST, made, LENGTH, reader(noise(2)))
        .await;
    let passed_on = relay.delta_for(FIRST, Anywhere, BlockDigest::of(&new), LENGTH, UNREADABLE);
    assert_eq!(passed_on.await, Err(NoDelta::NoBase));
}

#[test]
fn a_delta_must_beat_the_compressed_block() {
    assert!(in_place(&noise(1), &noise(1)).unwrap().len() < 100);
    assert_eq!(in_place(&noise(1), &noise(2)), None);
    assert_eq!(in_place(&text(1), &text(2)), None);
    let (longer, old) = (noise(1), noise(1).slice(..LENGTH / 2 + 3));
    let made = in_place(&longer, &old).unwrap();
    assert_eq!(
        delta::apply(&made, 0, LENGTH, reader(old)).unwrap().0,
        longer
    );
}

#[test]
fn a_delta_changes_only_bytes_of_its_block() {
    let head = in_place(&noise(1), &noise(1)).unwrap().slice(..68);
    let applied = |changes: &[u8]| {
        let frame = zstd::bulk::compress(changes, LEVEL).unwrap();
        let block = delta::apply(
            &[&head[..], &frame].concat(),
            0,
            4,
            reader(vec![1, 2, 3].into()),
        );
        block.map(|(block, _)| block.to_vec())
    };
    assert_eq!(applied(&[]), Some(vec![1, 2, 3, 0]));
    assert_eq!(applied(&[1, 1, 0x10, 7]), Some(vec![1, 0x12, 3, 7]));
    for wrong in [&[4, 1][..], &[0, 0, 1], &[0; 10]] {
        assert_eq!(applied(wrong), None, "{wrong:?}");
    }
}

#[tokio::test]
async fn unrelated_versions_are_only_sampled() {
    let node = node_at(100, true);
    for seed in 1..10 {
        let made = delta_of(&node, &noise(seed), &noise(0)).await;
        assert_eq!(made, Err(NoDelta::NoGain));
    }
    let mut made = Vec::new();
    for seed in 10..40 {
        // Only a search finds these bytes, because each version moves them by another distance.
        let old = noise(seed);
        let mut new = old.to_vec();
        new.rotate_left(seed.into());
        made.push(delta_of(&node, &new.into(), &old).await.is_ok());
    }
    assert!(!made[0] && made[24] && made.is_sorted(), "{made:?}");
    assert!(frame(&node, &text(1)).await.is_some());
}

#[tokio::test]
async fn large_deltas_are_made_only_for_slow_links() {
    // No processor is so fast or so slow that it would change the outcome.
    for (micros, bytes, expected) in [(1, 16_000_000, 6), (1_000_000, 1, 10)] {
        let (node, old, mut made) = (Compression::new(|| true), noise(0), 0);
        node.lock().link.begin(Now::from_micros(0));
        node.lock().link.end(Now::from_micros(micros), bytes);
        for seed in 1..=10 {
            let mut new = noise(seed).to_vec();
            for (byte, kept) in new.iter_mut().zip(&old).step_by(2) {
                *byte = *kept;
            }
            made += usize::from(delta_of(&node, &new.into(), &old).await.is_ok());
        }
        assert_eq!(made, expected);
        assert!(delta_of(&node, &edited(&old), &old).await.is_ok());
    }
}

#[test]
fn the_tracker_skips_a_request_for_a_delta() {
    for (reach, kind) in [(InPlace, "29"), (Anywhere, "2a")] {
        let request = DeltaRequest {
            task: TASK,
            block: BlockIndex(0x0a0b),
            base: BASE,
            reach,
        };
        let (bytes, ids) = (request.encode(), ["01", "02", "03"].map(|id| id.repeat(32)));
        let expected = format!("01{kind}64000000{}0b0a0000{}{}", ids[0], ids[1], ids[2]);
        assert_eq!(hex::encode(&bytes), expected);
        assert_eq!(DeltaRequest::decode(&bytes), Some(request));
        assert!(matches!(wire::decode(&bytes), Ok(None)));
    }
}

#[tokio::test]
async fn only_receivers_that_ask_get_moved_bytes() {
    let (first, relay, old) = (node_at(100, true), node_at(100, true), noise(1));
    for (new, is_in_place) in [(moved(&old), false), (edited(&old), true)] {
        let (made, digest) = (
            delta_of(&first, &new, &old).await.unwrap(),
            BlockDigest::of(&new),
        );
        assert!(made.len() < LENGTH / 50, "{}", made.len());
        let decoded = relay.decode_delta(FIRST, made.clone(), LENGTH, reader(old.clone()));
        assert_eq!(decoded.await, Some((new, digest)));
        for node in [&first, &relay] {
            let kept = |reach| node.delta_for(FIRST, reach, digest, LENGTH, UNREADABLE);
            assert_eq!(kept(Anywhere).await.as_ref(), Ok(&made));
            assert_eq!(kept(InPlace).await.is_ok(), is_in_place);
        }
    }
}

#[tokio::test]
async fn misses_of_another_kind_stop_no_search() {
    let node = node_at(100, true);
    let appended = DeltaKey {
        offset: LENGTH as u64,
        ..FIRST
    };
    for seed in 1..10 {
        for (of, reach) in [(FIRST, InPlace), (appended, Anywhere)] {
            let made = InMemory::new(&noise(seed), &noise(0)).delta(&node, of, reach);
            assert_eq!(made.await, Err(NoDelta::NoGain));
        }
    }
    assert!(delta_of(&node, &moved(&noise(0)), &noise(0)).await.is_ok());
}

#[tokio::test]
async fn no_delta_is_made_of_unverified_bytes() {
    let mut versions = InMemory::new(&moved(&noise(1)), &noise(1));
    versions.is_intact = false;
    let made = versions.delta(&node_at(100, true), FIRST, Anywhere).await;
    assert_eq!(made, Err(NoDelta::NoBase));
}

#[test]
fn segments_must_cover_their_block_exactly() {
    let applied = |count: u32, segments: &[(u32, u64)]| {
        let mut body = count.to_le_bytes().to_vec();
        for (length, from) in segments {
            body.extend(length.to_le_bytes());
            body.extend(from.to_le_bytes());
        }
        body.extend([3, 0x10]);
        let frame = zstd::bulk::compress(&body, LEVEL).unwrap();
        let delta = [&b"dfd2"[..], &[0; 64], &frame].concat();
        let block = delta::apply(&delta, 100, 4, reader(vec![1, 2, 3].into()));
        block.map(|(block, _)| block.to_vec())
    };
    assert_eq!(applied(2, &[(2, 2), (2, 0)]), Some(vec![3, 0, 1, 0x12]));
    assert_eq!(applied(1, &[(4, u64::MAX)]), Some(vec![0, 0, 0, 0x10]));
    for (count, length) in [(0, 4), (2, 4), (u32::MAX, 4), (1, 3), (1, 5), (1, u32::MAX)] {
        assert_eq!(applied(count, &[(length, 0)]), None, "{count}, {length}");
    }
}

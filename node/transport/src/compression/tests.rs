//! When blocks are compressed, and what a decoder accepts.

use std::future::{Ready, ready};

use dfnode_gossip::Now;
use dfnode_tracker::{BlockIndex, VersionId, wire};

use super::*;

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
const UNREADABLE: Option<Ready<Option<(Bytes, Bytes)>>> = None;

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
        frames.add(key, frames::MAX_KEPT_BYTES / 2);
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
    let versions = Some(ready(Some((new.clone(), old.clone()))));
    node.delta_for(FIRST, BlockDigest::of(new), new.len(), versions)
        .await
}

#[tokio::test]
async fn a_delta_is_made_once_and_passed_on() {
    let (first, relay, old) = (node_at(10_000, true), node_at(100, true), noise(1));
    let new = edited(&old);
    let (made, again) = tokio::join!(delta_of(&first, &new, &old), delta_of(&first, &new, &old));
    let (made, digest) = (made.unwrap(), BlockDigest::of(&new));
    assert_eq!(again.unwrap().as_ptr(), made.as_ptr());
    assert_eq!(Base::of_delta(&made), Some(BASE));
    let decoded = relay.decode_delta(FIRST, made.clone(), LENGTH, || Some(old));
    assert_eq!(decoded.await, Some((new, digest)));
    let passed_on = relay.delta_for(FIRST, digest, LENGTH, UNREADABLE).await;
    assert_eq!(passed_on.unwrap().as_ptr(), made.as_ptr());
    let elsewhere = DeltaKey { offset: 1, ..FIRST };
    let of_an_equal_block = relay.delta_for(elsewhere, digest, LENGTH, UNREADABLE).await;
    assert_eq!(of_an_equal_block, Err(NoDelta::NoBase));
}

#[tokio::test]
async fn a_delta_that_failed_is_not_passed_on() {
    let (relay, new) = (node_at(100, true), edited(&noise(1)));
    let made = delta::make(BASE, &new, &noise(1)).unwrap();
    relay
        .decode_delta(FIRST, made, LENGTH, || Some(noise(2)))
        .await;
    let passed_on = relay.delta_for(FIRST, BlockDigest::of(&new), LENGTH, UNREADABLE);
    assert_eq!(passed_on.await, Err(NoDelta::NoBase));
}

#[test]
fn a_delta_must_beat_the_compressed_block() {
    assert!(delta::make(BASE, &noise(1), &noise(1)).unwrap().len() < 100);
    assert_eq!(delta::make(BASE, &noise(1), &noise(2)), None);
    assert_eq!(delta::make(BASE, &text(1), &text(2)), None);
    let (longer, old) = (noise(1), noise(1).slice(..LENGTH / 2 + 3));
    let made = delta::make(BASE, &longer, &old).unwrap();
    assert_eq!(delta::apply(&made, LENGTH, &old).unwrap().0, longer);
}

#[test]
fn a_delta_changes_only_bytes_of_its_block() {
    let head = delta::make(BASE, &noise(1), &noise(1)).unwrap().slice(..68);
    let applied = |changes: &[u8]| {
        let frame = zstd::bulk::compress(changes, LEVEL).unwrap();
        let block = delta::apply(&[&head[..], &frame].concat(), 4, &[1, 2, 3]);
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
        made.push(delta_of(&node, &noise(seed), &noise(seed)).await.is_ok());
    }
    assert!(!made[0] && made[24] && made.is_sorted(), "{made:?}");
    assert!(frame(&node, &text(1)).await.is_some());
}

#[test]
fn the_tracker_skips_a_request_for_a_delta() {
    let request = DeltaRequest {
        task: TASK,
        block: BlockIndex(0x0a0b),
        base: BASE,
    };
    let (bytes, ids) = (request.encode(), ["01", "02", "03"].map(|id| id.repeat(32)));
    let expected = format!("012964000000{}0b0a0000{}{}", ids[0], ids[1], ids[2]);
    assert_eq!(hex::encode(&bytes), expected);
    assert_eq!(DeltaRequest::decode(&bytes), Some(request));
    assert!(matches!(wire::decode(&bytes), Ok(None)));
}

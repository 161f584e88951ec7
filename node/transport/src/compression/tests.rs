//! When blocks are compressed, and what a decoder accepts.

use dfnode_gossip::Now;

use super::*;

const TASK: TaskId = TaskId::from_bytes([1; 32]);
const LENGTH: usize = 64 * 1024;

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
    let digests = [1, 2, 3].map(|byte| BlockDigest([byte; 32]));
    for digest in digests {
        frames.add(TASK, digest, frames::MAX_KEPT_BYTES / 2);
    }
    frames.release_idle();
    assert_eq!(
        digests.map(|digest| frames.get(TASK, digest).is_some()),
        [false, true, true]
    );
    frames.release_idle();
    frames.release_idle();
    assert!(frames.get(TASK, digests[2]).is_none());
}

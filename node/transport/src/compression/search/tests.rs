//! Which moves the search finds, and what it reads.

use std::cell::Cell;

use super::*;

const BLOCK: usize = 32 * 1024;
const LENGTH: usize = 32 * BLOCK;

fn noise(seed: u8, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    blake3::Hasher::new()
        .update(&[seed])
        .finalize_xof()
        .fill(&mut bytes);
    bytes
}

/// 16-bit floats with few exponents, so that unrelated ones have equal bytes too.
fn weights(seed: u8, length: usize) -> Vec<u8> {
    let mut bytes = noise(seed, length);
    for [_, high] in bytes.as_chunks_mut().0 {
        *high = *high & 0x81 | 0x3c;
    }
    bytes
}

/// Changes all bytes of 2 % of the values, at random.
fn retrained(old: &[u8], width: usize) -> Vec<u8> {
    let mut new = old.to_vec();
    let values = new.chunks_mut(width).zip(noise(99, old.len()));
    for byte in values
        .filter(|(_, lot)| *lot < 5)
        .flat_map(|(value, _)| value)
    {
        *byte ^= 0x11;
    }
    new
}

struct Outcome {
    /// The share of the bytes that a delta would have to carry.
    wrong_permille: usize,
    bytes_read: usize,
    reads: usize,
}

/// Searches all blocks out of order. The search is always late on a slow disk.
fn search(old: &[u8], new: &[u8], is_slow: bool) -> Outcome {
    let slice = |span: Range<u64>| {
        let within = |at| old.len().min(usize::try_from(at).unwrap());
        &old[within(span.start)..within(span.end)]
    };
    let (bytes_read, reads) = (Cell::new(0), Cell::new(0));
    let base = BaseReader {
        length: old.len() as u64,
        read: &|span| {
            let bytes = slice(span);
            bytes_read.set(bytes_read.get() + bytes.len());
            reads.set(reads.get() + 1);
            Some(Bytes::copy_from_slice(bytes))
        },
        is_late: &|| is_slow,
    };
    let (finder, mut wrong) = (MatchFinder::new(new.len() as u64), 0);
    let mut blocks: Vec<_> = new.chunks(BLOCK).enumerate().collect();
    blocks.sort_by_key(|(number, _)| number.reverse_bits());
    for (number, mut block) in blocks {
        let Some(segments) = finder.find(block, (number * BLOCK) as u64, &base) else {
            wrong += block.len();
            continue;
        };
        for segment in segments {
            let part = block.split_off(..segment.length).unwrap();
            wrong += differences(part, slice(segment.span()));
        }
        assert!(block.is_empty());
    }
    Outcome {
        wrong_permille: wrong * 1000 / new.len(),
        bytes_read: bytes_read.get(),
        reads: reads.get(),
    }
}

#[track_caller]
fn check(old: &[u8], new: &[u8], most_permille: usize) {
    let wrong = search(old, new, false).wrong_permille;
    assert!(wrong <= most_permille, "{wrong} of 1000 bytes differ");
}

#[test]
fn headers_grow_and_shrink_by_any_length() {
    let old = weights(1, LENGTH);
    for (width, header) in [(1, 1), (2, 8), (4, 64), (2, 5001), (2, 300_000)] {
        // Because of the trailer, the lengths do not tell the shift.
        let new = [noise(2, header), retrained(&old, width), noise(3, header)].concat();
        check(&old, &new, 25 + 2 * header * 1000 / new.len());
        check(&new, &old, 22);
    }
}

#[test]
fn each_tensor_has_its_own_shift() {
    let old = weights(1, LENGTH);
    for tensor in [1000, 9000, 100_000] {
        let new = retrained(&old, 2)
            .chunks(tensor)
            .collect::<Vec<_>>()
            .join(&0);
        check(&old, &new, 23);
        check(&new, &old, 23);
    }
}

#[test]
fn tensors_change_their_order() {
    let old = weights(1, LENGTH);
    let new = retrained(&old, 2)
        .rchunks(200_000)
        .collect::<Vec<_>>()
        .concat();
    check(&old, &new, 40);
}

#[test]
fn zeros_do_not_hide_a_shift() {
    let pruned = weights(1, LENGTH).into_iter().zip(noise(2, LENGTH));
    let old: Vec<_> = pruned
        .map(|(byte, lot)| byte * u8::from(lot < 25))
        .collect();
    check(&old, &[&[1; 8], &old[..], &[1; 100]].concat(), 2);
}

#[test]
fn lines_of_text_come_and_go() {
    let text = |without: usize| {
        let rows = (1..15_000_usize).filter(|row| row % without != 0);
        let line = |row| {
            format!(
                r#"{{"id": {row}, "split": "train", "value": {}}}"#,
                row * row * 7919
            )
        };
        rows.map(line).collect::<Vec<_>>().join("\n").into_bytes()
    };
    check(&text(501), &text(203), 10);
}

#[test]
fn values_that_all_changed_keep_their_high_bytes() {
    let old = weights(1, LENGTH);
    let mut new = old.clone();
    for [low, _] in new.as_chunks_mut().0 {
        *low ^= 1;
    }
    check(&old, &new, 500);
    check(&old, &[&[0; 8], &new[..]].concat(), 520);
}

#[test]
fn unrelated_blocks_read_little_of_the_base() {
    let (old, new) = (weights(1, 4 * LENGTH), weights(2, BLOCK));
    let outcome = search(&old, &new, false);
    assert_eq!(outcome.wrong_permille, 1000);
    assert!(outcome.bytes_read < 5 * BLOCK, "{}", outcome.bytes_read);
    assert_eq!(search(&old, &new, true).reads, 2 * (1 + PROBES));
}

#[test]
fn a_known_shift_takes_one_read() {
    let old = weights(1, LENGTH);
    let outcome = search(&old, &retrained(&old[8..], 2), false);
    assert_eq!(outcome.reads, LENGTH / BLOCK);
}

#[test]
fn a_block_has_a_bounded_number_of_segments() {
    let old = Bytes::from(noise(1, 2 * LENGTH));
    let new = old.chunks(300).collect::<Vec<_>>().join(&0);
    let within = |at| old.len().min(usize::try_from(at).unwrap());
    let base = BaseReader {
        length: old.len() as u64,
        read: &|span| Some(old.slice(within(span.start)..within(span.end))),
        is_late: &|| false,
    };
    let segments = MatchFinder::new(new.len() as u64)
        .find(&new, 0, &base)
        .unwrap();
    assert_eq!(segments.len(), MAX_SEGMENTS);
    assert_eq!(
        segments.iter().map(|it| it.length).sum::<usize>(),
        new.len()
    );
}

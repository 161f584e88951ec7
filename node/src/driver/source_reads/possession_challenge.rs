//! Checks that an authority holds the bytes that are cached under a digest.
//!
//! Anyone who knows a digest could run a server that authorizes every request. Bytes read from one authority are
//! therefore served to callers of another only after it has returned a few random samples of them. That shows
//! only that its callers may read the content; whether the bytes are right is for the digest to show.
//!
//! Content of only one block is compared whole. The blocks from which the samples come follow from the cluster key, the
//! digest, the authority and the hour, so that all hosts can fetch those blocks first. The node does not know from
//! which registry a layer of containerd came, so every authority needs a proof for it.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use dfnode_api::access::AuthorizationAnswer;
use dfnode_api::get::ContentName;
use dfnode_base::ambient;
use dfnode_source::ReadRequest;
use dfnode_store::ReadError;
use dfnode_tracker::{BlockIndex, Meta, SourceFailure, TaskId};
use tokio::time::timeout;

use crate::driver::context::SharedHandles;

/// Number of samples that are compared.
const SAMPLES: usize = 3;
/// Maximum length of a sample of several blocks.
const SAMPLE_BYTES: u64 = 4096;

/// How long to wait for the local copy of a sample. Equals the time that a download continues without its client.
const SAMPLE_TIMEOUT: Duration = Duration::from_mins(10);

/// How long the hosts of a cluster take their samples from the same blocks.
const DRAW_PERIOD_MS: u64 = 3_600_000;

/// A range within a block.
type Sample = (BlockIndex, Range<u64>);

/// Draws the samples for the authority of `content`, which cannot predict them without the cluster's `key`.
///
/// No caller gets a byte before these blocks have arrived. All hosts draw the same ones, so that a crowd spreads them
/// first.
pub(super) fn samples(key: &[u8; 32], content: &ContentName, meta: &Meta) -> Vec<Sample> {
    let period = ambient::unix_millis() / DRAW_PERIOD_MS;
    let mut draws = blake3::Hasher::new_keyed(&blake3::derive_key("dfnode 1 content proof", key))
        .update(content.version().as_bytes())
        .update(&period.to_le_bytes())
        .finalize_xof();
    let sample = |_| {
        let mut draw = [0; 8];
        draws.fill(&mut draw);
        pick(meta, u64::from_le_bytes(draw), ambient::seed())
    };
    // Registries count requests for manifests, so small content is compared in one. Empty content discloses nothing.
    let count = if is_small(meta) { 1 } else { SAMPLES };
    (0..count).filter_map(sample).collect()
}

/// Compares `samples` from the source of `request` with the local copy.
pub(super) async fn ask(
    context: &SharedHandles,
    task: TaskId,
    meta: &Meta,
    samples: Vec<Sample>,
    request: ReadRequest,
) -> AuthorizationAnswer {
    // Without a length there are no samples.
    if meta.layout.length().is_none() {
        return AuthorizationAnswer::Other;
    }
    for (block, range) in samples {
        let ours = match local_sample(context, task, meta, block, &range).await {
            Ok(ours) => ours,
            Err(what) => return AuthorizationAnswer::Failed(SourceFailure::Transient { what }),
        };
        match context.source.fetch_sample(&request, range).await {
            Ok(theirs) if theirs == ours => {}
            Ok(_) => return AuthorizationAnswer::Other,
            Err(failure) => return AuthorizationAnswer::Failed(failure),
        }
    }
    AuthorizationAnswer::Same
}

fn is_small(meta: &Meta) -> bool {
    meta.layout.blocks() == Some(1)
}

/// Picks a block by one random number and a range within it by the other, or all of small content.
fn pick(meta: &Meta, for_block: u64, for_range: u64) -> Option<Sample> {
    let length = meta.layout.length().filter(|length| *length > 0)?;
    if is_small(meta) {
        return Some((BlockIndex(0), 0..length));
    }
    let last_start = length.saturating_sub(SAMPLE_BYTES);
    let block = meta.layout.block_at(for_block % (last_start + 1))?;
    let whole = meta.layout.range_of(block);
    let slack = (whole.end - whole.start).saturating_sub(SAMPLE_BYTES);
    let start = whole.start + for_range % (slack + 1);
    Some((block, start..whole.end.min(start + SAMPLE_BYTES)))
}

/// Reads a sample, waiting until its block is downloaded.
async fn local_sample(
    context: &SharedHandles,
    task: TaskId,
    meta: &Meta,
    block: BlockIndex,
    range: &Range<u64>,
) -> Result<Bytes, String> {
    let blocks = block.0..block.0 + 1;
    let mut cursor = context.windows.cursor(&context.store, task, meta, blocks);
    let here = async {
        loop {
            match cursor.read(block).await {
                Err(ReadError::Absent) => cursor.changed().await,
                read => return read,
            }
        }
    };
    let bytes = timeout(SAMPLE_TIMEOUT, here)
        .await
        .map_err(|_elapsed| "timed out waiting for the block to compare".to_owned())?;
    let bytes = bytes.map_err(|error| error.to_string())?;
    let base = meta.layout.range_of(block).start;
    let at = |offset: u64| usize::try_from(offset - base).unwrap_or(usize::MAX);
    if at(range.end) > bytes.len() {
        return Err("a block is shorter than it should be".to_owned());
    }
    Ok(bytes.slice(at(range.start)..at(range.end)))
}

#[cfg(test)]
mod tests {
    use dfnode_tracker::{Digest, SourceHead, Validators};
    use proptest::prelude::*;

    use super::*;

    fn meta(length: u64) -> Meta {
        let head = SourceHead {
            length: Some(length),
            validators: Validators::default(),
            ranges: true,
            digest: Some(Digest::Sha256([1; 32])),
            authority: Some("https://h:443".to_owned()),
            public: true,
            ..SourceHead::default()
        };
        Meta::of(&head, [0; 32]).unwrap()
    }

    #[test]
    fn empty_content_has_no_sample() {
        assert_eq!(pick(&meta(0), 7, 7), None);
    }

    #[test]
    fn one_block_is_compared_whole() {
        assert_eq!(pick(&meta(20_000), 7, 7), Some((BlockIndex(0), 0..20_000)));
    }

    #[test]
    fn only_hosts_of_one_cluster_draw_alike() {
        let blocks = |key, url: &str| {
            let content = ContentName::new(Digest::Sha256([1; 32]), &url.parse().unwrap());
            let drawn = samples(&[key; 32], &content, &meta(1 << 30));
            drawn.into_iter().map(|one| one.0).collect::<Vec<_>>()
        };
        // The period may end between two draws, but not twice.
        assert!((0..2).any(|_| blocks(1, "https://a") == blocks(1, "https://a")));
        assert_ne!(blocks(1, "https://a"), blocks(2, "https://a"));
        assert_ne!(blocks(1, "https://a"), blocks(1, "https://b"));
    }

    proptest! {
        #[test]
        fn a_sample_stays_within_its_block(length in 100_000_u64..3_000_000_000, one: u64, other: u64) {
            let meta = meta(length);
            let (block, range) = pick(&meta, one, other).unwrap();
            let whole = meta.layout.range_of(block);
            prop_assert!(whole.start <= range.start && range.end <= whole.end);
            prop_assert!(range.end - range.start == SAMPLE_BYTES);
        }
    }
}

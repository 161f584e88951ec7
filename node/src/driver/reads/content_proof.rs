//! Checks that an authority holds the bytes that are cached under a digest.
//!
//! Anyone who knows a digest could run a server that authorizes every request. Bytes read from one authority are
//! therefore served to callers of another only after it has returned a few random samples of them.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use dfnode_api::access::Answer;
use dfnode_base::ambient;
use dfnode_source::ReadRequest;
use dfnode_tracker::{BlockIndex, Meta, SourceFailure, TaskId};
use tokio::time::timeout;

use crate::driver::context::DriverContext;

/// Number of samples that are compared.
const SAMPLES: usize = 3;
/// Maximum length of a sample of several blocks.
const SAMPLE_BYTES: u64 = 4096;

/// How long to wait for the local copy of a sample. Equals the time that a download continues without its client.
const SAMPLE_TIMEOUT: Duration = Duration::from_mins(10);

/// How often to look for a sample in an outside file.
const OUTSIDE_POLL: Duration = Duration::from_millis(100);

/// Compares random samples from the source of `request` with the local copy.
pub(super) async fn ask(
    context: &DriverContext,
    task: TaskId,
    meta: &Meta,
    request: ReadRequest,
) -> Answer {
    // Registries count requests for manifests, so small content is compared in one.
    let samples = if is_small(meta) { 1 } else { SAMPLES };
    for _ in 0..samples {
        let Some((block, range)) = pick(meta, ambient::seed()) else {
            // Empty content discloses nothing.
            return Answer::Same;
        };
        let ours = match local_sample(context, task, meta, block, &range).await {
            Ok(ours) => ours,
            Err(what) => return Answer::Failed(SourceFailure::Transient { what }),
        };
        match context.source.fetch_sample(&request, range).await {
            Ok(theirs) if theirs == ours => {}
            Ok(_) => return Answer::Other,
            Err(failure) => return Answer::Failed(failure),
        }
    }
    Answer::Same
}

fn is_small(meta: &Meta) -> bool {
    meta.layout.blocks() == Some(1)
}

/// Picks a random range within one block, or all of small content.
fn pick(meta: &Meta, seed: u64) -> Option<(BlockIndex, Range<u64>)> {
    let length = meta.layout.length().filter(|length| *length > 0)?;
    if is_small(meta) {
        return Some((BlockIndex(0), 0..length));
    }
    let last_start = length.saturating_sub(SAMPLE_BYTES);
    let start = seed % (last_start + 1);
    let block = meta.layout.block_at(start)?;
    let end = (start + SAMPLE_BYTES).min(meta.layout.range_of(block).end);
    Some((block, start..end))
}

/// Reads a sample from the store, waiting until its block is downloaded.
async fn local_sample(
    context: &DriverContext,
    task: TaskId,
    meta: &Meta,
    block: BlockIndex,
    range: &Range<u64>,
) -> Result<Bytes, String> {
    let removed = || "the task was removed meanwhile".to_owned();
    let mut progress = context.store.progress(task).ok_or_else(removed)?;
    let here = async {
        // The block may lie in an outside file, which the progress does not show.
        while !context
            .store
            .held(task)
            .filter(|held| !held.gone)?
            .written
            .contains(block)
        {
            timeout(OUTSIDE_POLL, progress.changed())
                .await
                .unwrap_or(Ok(()))
                .ok()?;
        }
        Some(())
    };
    timeout(SAMPLE_TIMEOUT, here)
        .await
        .map_err(|_elapsed| "timed out waiting for the block to compare".to_owned())?
        .ok_or_else(removed)?;
    let bytes = context.store.read(task, meta.version, block).await;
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
        assert_eq!(pick(&meta(0), 7), None);
    }

    #[test]
    fn one_block_is_compared_whole() {
        assert_eq!(pick(&meta(20_000), 7), Some((BlockIndex(0), 0..20_000)));
    }

    proptest! {
        #[test]
        fn a_sample_stays_within_its_block(length in 100_000_u64..3_000_000_000, seed: u64) {
            let meta = meta(length);
            let (block, range) = pick(&meta, seed).unwrap();
            let whole = meta.layout.range_of(block);
            prop_assert!(whole.start <= range.start && range.end <= whole.end);
            prop_assert!(!range.is_empty() && range.end - range.start <= SAMPLE_BYTES);
        }
    }
}

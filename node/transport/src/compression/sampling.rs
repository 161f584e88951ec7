//! Stops compressing a file whose frames do not pay, except for samples.

use std::collections::BTreeMap;

use dfnode_tracker::TaskId;

use super::{Base, BaseSearchScope};

/// After this many blocks in a row whose frames did not pay, a file is only sampled.
const MAX_MISSES: u32 = 6;
/// One block in this many is a sample.
const SAMPLE_EVERY: u32 = 24;
/// The limit on remembered files. Forgetting one costs a few samples.
const MAX_FILES: usize = 256;

/// A task, and which of its frames are meant.
type File = (TaskId, FrameKind);

/// The frames that are sampled together. Misses of one kind say nothing about another.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FrameKind {
    Compressed,
    Delta(Base, BaseSearchScope),
    /// Deltas of the blocks beyond the end of the base, which are often all new.
    Appended(Base),
}

/// The files whose last frame did not pay.
#[derive(Default)]
pub(super) struct Sampling(BTreeMap<File, MissStreak>);

#[derive(Default)]
struct MissStreak {
    misses: u32,
    skipped: u32,
}

impl Sampling {
    /// Whether to try the file's next block.
    pub(super) fn is_due(&mut self, file: File) -> bool {
        let streak = self.0.get_mut(&file);
        streak
            .filter(|streak| streak.misses >= MAX_MISSES)
            .is_none_or(|streak| {
                streak.skipped = (streak.skipped + 1) % SAMPLE_EVERY;
                streak.skipped == 0
            })
    }

    pub(super) fn note(&mut self, file: File, has_paid: bool) {
        if has_paid {
            self.0.remove(&file);
            return;
        }
        if self.0.len() >= MAX_FILES {
            self.0.clear();
        }
        let streak = self.0.entry(file).or_default();
        streak.misses = streak.misses.saturating_add(1);
    }
}

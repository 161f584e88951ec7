//! Counts the packs whose files had to come one by one.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The packs of one command that have failed.
#[derive(Debug, Default)]
pub(in crate::get) struct FailedPacks {
    count: AtomicUsize,
    first_reason: OnceLock<String>,
}

impl FailedPacks {
    pub(in crate::get) fn add(&self, why: String) {
        tracing::debug!(%why, "a pack has failed; asking for its files");
        self.count.fetch_add(1, Ordering::Relaxed);
        self.first_reason.get_or_init(|| why);
    }

    /// Logs how many there were, if any, and why the first has failed.
    pub(in crate::get) fn log(&self) {
        if let Some(why) = self.first_reason.get() {
            let packs = self.count.load(Ordering::Relaxed);
            tracing::warn!(packs, %why, "packs of small files failed, so their files were asked for one by one");
        }
    }
}

//! Keeps the reads that only race slow peers from deciding anything about callers.
//!
//! The callers are authorized already, and the peers go on sending. Whatever the source answers, the download must
//! end as it would have without the race.

use dfnode_gossip::Now;
use dfnode_tracker::{LocalTracker, SourceFailure};
use tracing::debug;

use super::SourceReads;
use super::requests::{ReadKey, Report};

impl SourceReads {
    /// Handles the head, the failures and the end of a race. Returns any other report.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the caller handles all other reports"
    )]
    pub(super) fn handle_race_report(
        &mut self,
        now: Now,
        tracker: &mut LocalTracker,
        report: Report,
    ) -> Option<Report> {
        let is_race = |key: ReadKey| self.running.get(&key).is_some_and(|read| read.is_race);
        let (key, end) = match report {
            Report::Head { key, head, plan } if is_race(key) => {
                // The read may have been cancelled.
                let _ = plan.send(tracker.handle_source_head(now, &key.task, key.lease, &head));
                return None;
            }
            Report::Resumes { key, .. } if is_race(key) => return None,
            Report::IsLocal { key } | Report::Varies { key, .. } if is_race(key) => {
                (key, Err(SourceFailure::Changed))
            }
            Report::End { key, end } if is_race(key) => (key, end),
            other => return Some(other),
        };
        self.running.remove(&key);
        let ReadKey { task, lease } = key;
        debug!(task = %task.short(), lease, ?end, "a read beside slow peers ended");
        self.context
            .traces
            .note_end(now, task, lease, end.as_ref().err());
        tracker.handle_source_end(now, &task, lease, end);
        None
    }
}

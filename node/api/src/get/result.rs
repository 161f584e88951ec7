//! What is known about a download when it ends.

use std::fmt;
use std::time::Duration;

use dfnode_base::ambient::Clock;
use dfnode_gossip::Now;
use dfnode_tracker::TaskId;

use super::{GetError, GetEvent, GetProgress, GetSummary};

/// How a download ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The caller can read every byte.
    Done,
    /// The caller left first.
    Abandoned,
    /// The caller got this error.
    Failed(GetError),
}

impl Outcome {
    /// A word for metrics.
    pub const fn label(&self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Abandoned => "abandoned",
            Self::Failed(_) => "failed",
        }
    }
}

/// The facts of a download that has ended.
#[derive(Debug, Clone)]
pub struct DownloadResult {
    /// Its last task. `None` if the node refused the request.
    pub task: Option<TaskId>,
    /// When the caller asked.
    pub began: Now,
    /// How long it took.
    pub duration: Duration,
    /// How long the caller waited for readable bytes, and where those came from: `cache`, `peers` or `source`.
    pub first_byte: Option<(Duration, &'static str)>,
    /// The bytes that the caller could read in the end, by origin. The time and the digest are set only if it is done.
    pub summary: GetSummary,
    /// Of its bytes from the source, those that a parent cluster has supplied.
    pub from_parent: u64,
    /// The number of requested bytes, if known.
    pub length: Option<u64>,
    /// How it ended.
    pub outcome: Outcome,
}

/// Follows the events of a download, and hands its [`DownloadResult`] to a recorder.
pub(super) struct ResultCollector {
    ending: DownloadResult,
    record: Box<dyn FnOnce(DownloadResult) + Send>,
}

impl ResultCollector {
    pub(super) fn new(record: impl FnOnce(DownloadResult) + Send + 'static) -> Self {
        let ending = DownloadResult {
            task: None,
            began: Clock::now(),
            duration: Duration::ZERO,
            first_byte: None,
            summary: GetSummary::default(),
            from_parent: 0,
            length: None,
            outcome: Outcome::Abandoned,
        };
        let record = Box::new(record);
        Self { ending, record }
    }

    pub(super) const fn so_far(&self) -> &DownloadResult {
        &self.ending
    }

    pub(super) const fn set_task(&mut self, task: TaskId) {
        self.ending.task = Some(task);
    }

    pub(super) const fn set_parent_bytes(&mut self, bytes: u64) {
        self.ending.from_parent = bytes;
    }

    pub(super) fn progress(&mut self, progress: &GetProgress) {
        let ending = &mut self.ending;
        if ending.first_byte.is_none() && progress.done_bytes > 0 {
            let origin = match (progress.from_cache, progress.from_peers) {
                (1.., _) => "cache",
                (0, 1..) => "peers",
                (0, 0) => "source",
            };
            ending.first_byte = Some((Clock::now() - ending.began, origin));
        }
        ending.length = progress.length;
        ending.summary = GetSummary {
            bytes: progress.done_bytes,
            from_peers: progress.from_peers,
            from_source: progress.from_source,
            from_cache: progress.from_cache,
            peers: progress.peers,
            ..GetSummary::default()
        };
    }

    pub(super) fn end(self, last: &Result<GetEvent, GetError>, has_left: bool) {
        let mut ending = self.ending;
        ending.duration = Clock::now() - ending.began;
        match last {
            Ok(GetEvent::Done(summary)) => {
                (ending.summary, ending.outcome) = (summary.clone(), Outcome::Done);
                ending.length = Some(summary.bytes);
            }
            Err(error) if !has_left => ending.outcome = Outcome::Failed(error.clone()),
            Ok(_) | Err(_) => {}
        }
        (self.record)(ending);
    }
}

impl fmt::Debug for ResultCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.ending.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;
    use crate::get::Download;

    #[test]
    fn each_download_is_recorded_once() {
        let (record, recorded) = mpsc::channel();
        let [done, failed, left] = [(); 3].map(|()| {
            let ((sender, download), record) = (Download::channel(), record.clone());
            download.on_end(move |ending| record.send(ending).unwrap());
            (sender, download)
        });
        done.0.send(GetEvent::Done(GetSummary::default())).unwrap();
        for (from_peers, from_cache) in [(5, 0), (5, 2)] {
            let progress = GetProgress {
                done_bytes: from_peers + from_cache,
                from_peers,
                from_cache,
                ..GetProgress::default()
            };
            failed.0.send(GetEvent::Progress(progress)).unwrap();
        }
        failed.0.fail(GetError::NotFound);
        drop((done, failed, left.1, left.0));
        let facts =
            |it: DownloadResult| (it.outcome, it.summary.bytes, it.first_byte.map(|it| it.1));
        let expected = [
            (Outcome::Done, 0, None),
            (Outcome::Failed(GetError::NotFound), 7, Some("peers")),
            (Outcome::Abandoned, 0, None),
        ];
        assert_eq!(recorded.try_iter().map(facts).collect::<Vec<_>>(), expected);
    }
}

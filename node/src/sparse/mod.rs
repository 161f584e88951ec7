//! Decides which ranges go past the cluster, because sharing them would cost the source more than it saves.
//!
//! The cluster reads whole blocks, and the proxy needs a further request to authorize its client. A range therefore comes
//! straight from the source if its reader skips through the file (`pattern`), and no member has those bytes or is fetching
//! the whole file. The task's coordinator knows that. If it does not tell, the range is shared.

mod pattern;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use dfnode_gossip::Member;
use dfnode_http::ExpiringMap;
use dfnode_tracker::TaskId;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use self::pattern::Pattern;

/// A reader that pauses for this long begins anew.
const PATTERN_TTL: Duration = Duration::from_mins(1);
/// How long a coordinator's answer is used, counted from the question.
const ANSWER_TTL: Duration = Duration::from_secs(3);
/// The limit on files whose readers and answers are remembered.
const MAX_FILES: usize = 1024;

/// The ranges that a coordinator has named, or `None` if it has not answered.
type Answer = Arc<OnceCell<Option<Vec<Range<u64>>>>>;

/// A range that a caller asks for.
#[derive(Debug, Clone)]
pub struct AskedRange {
    /// Its bytes. The end of a file of unknown length counts as `u64::MAX`.
    pub bytes: Range<u64>,
    /// The file's length, if the caller knows it.
    pub length: Option<u64>,
    /// Whether other hosts, if there are any, are likely to ask for the same bytes.
    pub is_popular: bool,
}

/// What the driver knows of a file's copies.
#[derive(Debug)]
pub(crate) struct ClusterCopies {
    /// The ranges that members have or are fetching.
    pub(crate) ranges: Vec<Range<u64>>,
    /// The member that may know more.
    pub(crate) coordinator: Option<Member>,
    pub(crate) has_peers: bool,
}

/// What a node remembers of the files that are read in ranges.
#[derive(Debug)]
pub(crate) struct RangeReadHistory {
    patterns: Mutex<ExpiringMap<TaskId, Pattern>>,
    answers: Mutex<ExpiringMap<TaskId, Answer>>,
}

impl Default for RangeReadHistory {
    fn default() -> Self {
        Self {
            patterns: Mutex::new(ExpiringMap::with_limit(PATTERN_TTL, MAX_FILES)),
            answers: Mutex::new(ExpiringMap::with_limit(ANSWER_TTL, MAX_FILES)),
        }
    }
}

impl RangeReadHistory {
    /// Notes a request, and returns whether it is a sparse reader's.
    pub(crate) fn add(&self, task: TaskId, range: &Range<u64>, length: Option<u64>) -> bool {
        let patterns = self.patterns.lock();
        let mut pattern = patterns.take(&task).unwrap_or_default();
        let is_sparse = pattern.add(range, length);
        patterns.insert(task, pattern);
        is_sparse
    }

    /// The place of the coordinator's answer, which concurrent requests share.
    pub(crate) fn answer(&self, task: TaskId) -> Answer {
        let answers = self.answers.lock();
        answers.get(&task).unwrap_or_else(|| {
            let answer = Answer::default();
            answers.insert(task, Arc::clone(&answer));
            answer
        })
    }
}
